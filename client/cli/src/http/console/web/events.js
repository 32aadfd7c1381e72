// The list of recent changes in the cluster.
/** @import {Child, ClusterEvent, NamedBookie, Tone} from './types' */
import {html} from './dom.js';
import {clock, dateTime} from './format.js';
import {bookieAddress, ledgerLink, link, logLink, memberAddress} from './links.js';
import {note} from './widgets.js';

/** @param {ClusterEvent[]} events */
export function eventList(events) {
  if (events.length === 0) return note('Nothing has changed since this daemon began to record.');
  return html('ol', {class: 'events'}, ...events.map((event) => {
    const [tone, ...text] = describe(event);
    return html('li', {class: tone}, html('time', {title: dateTime(event.time_ms)}, clock(event.time_ms)), html('span', {}, ...text));
  }));
}

/**
 * @param {ClusterEvent} event
 * @returns {[Tone, ...Child[]]}
 */
function describe(event) {
  switch (event.kind) {
    case 'bookie': {
      const [isDown, bookie] = [event.state === 'away', link(bookieAddress(event.id), event.name)];
      return [isDown ? 'bad' : event.state === 'running' ? 'good' : 'warn', 'Bookie ', bookie, ` is ${isDown ? 'unavailable' : event.state}`];
    }
    case 'member':
      return [event.reachable ? 'good' : 'bad', 'Metastore member ', link(memberAddress(event.address), event.address),
        event.reachable ? ' is reachable' : ' is unreachable'];
    case 'election':
      return ['info', 'Metastore member ', link(memberAddress(event.address), event.address), ` leads in term ${event.term}`];
    case 'takeover': return ['info', 'A new writer took over ', logLink(event.log), ` in epoch ${event.epoch}`];
    case 'ensemble_change':
      return ['info', 'Ledger ', ledgerLink(event.ledger), ' changed its ensemble, and replaced ', ...bookieLinks(event.removed),
        ' with ', ...bookieLinks(event.added)];
    case 'availability': return event.available ? ['good', 'The metastore is available again'] : ['bad', 'The metastore is unavailable'];
    case 'rebalance': return ['info', `A rebalance has ${event.running ? 'begun' : 'ended'}`];
    case 'recovered': return ['warn', 'The metastore was recovered or restored'];
    case 'repaired': return ['good', 'All ledgers are fully replicated'];
  }
}

/**
 * @param {NamedBookie[]} bookies
 * @returns {Child[]}
 */
const bookieLinks = (bookies) => bookies.flatMap(({id, name}, index) => [index > 0 && ', ', link(bookieAddress(id), name)]);
