// The segments of a log, and the replicas of one of them.
/** @import {Bookie, Ledger, LogDetails, Segment} from './types' */
import {html} from './dom.js';
import {bytes, dateTime, DOT, whole} from './format.js';
import {bookieLink, changed, ledgerLink, numberInRoute} from './links.js';
import {card, note, table} from './widgets.js';

/**
 * @param {LogDetails} details
 * @param {Bookie[]} bookies
 */
export function segmentCard({log, segments, earlier_segments: earlier}, bookies) {
  const selected = segments.find(({first}) => first === numberInRoute('segment')) ?? segments[segments.length - 1];
  const links = segments.map((segment) => {
    const [tone, state] = stateOf(segment);
    const attributes = {
      class: tone,
      href: changed({segment: segment.first, at: segment.first, time: null, follow: null}),
      'aria-current': segment === selected && 'true',
    };
    return html('a', attributes, html('strong', {}, whole(segment.first)), html('span', {}, state));
  });
  return card('Segments', `newest first, by first position${earlier ? `${DOT}${whole(earlier)} older ones are not shown` : ''}`,
    html('div', {class: 'segments'}, ...links.reverse()),
    ...(selected.ledger ? replicas(selected, selected.ledger, bookies) : [note(`The records of this segment of ${log.log} are lost: its ledger was deleted.`)]));
}

/** @param {Segment} segment */
function stateOf({ledger, missing_on: missingOn, misplaced, abandoned}) {
  if (!ledger) return ['bad', 'lost'];
  if (missingOn.length > 0) return ['bad', 'under-replicated'];
  if (abandoned) return ['warn', 'abandoned'];
  if (misplaced) return ['warn', 'misplaced'];
  return ledger.state === 'closed' ? ['plain', bytes(ledger.length_bytes)] : ['good', ledger.state];
}

/**
 * Returns the grid of bookies and fragments.
 * @param {Segment} segment
 * @param {Ledger} ledger
 * @param {Bookie[]} bookies
 */
function replicas(segment, ledger, bookies) {
  const share = ledger.ensemble > ledger.write_quorum ? `${ledger.write_quorum} of ${ledger.ensemble}` : 'all';
  const columns = ledger.fragments.map((fragment, index) => {
    const end = ledger.fragments[index + 1]?.first_entry ?? (ledger.state === 'closed' ? (ledger.last_entry ?? -1) + 1 : null);
    const [first, last] = [segment.first + fragment.first_entry, end === null ? 'now' : whole(segment.first + end - 1)];
    /** @param {string} id */
    const cell = (id) => fragment.bookies.includes(id) &&
      (segment.missing_on.includes(id) ? html('span', {class: 'copy bad'}, 'missing') : html('span', {class: 'copy'}, share));
    return {head: end === fragment.first_entry ? 'No records' : `${whole(first)} to ${last}`, kind: 'fragment', cell};
  });
  return [
    note('Ledger ', ledgerLink(ledger.ledger), `, created ${dateTime(segment.created_at_ms)} UTC: ${ledger.write_quorum} replicas of each record, ` +
      `confirmed when ${ledger.ack_quorum} are durable.`),
    table('Replicas', [
      {head: 'Bookie', cell: (id) => bookieLink(bookies, id)},
      {head: 'Rack', kind: 'wide quiet', cell: (id) => bookies.find((it) => it.id === id)?.rack ?? null},
      ...columns,
    ], [...new Set(ledger.fragments.flatMap((fragment) => fragment.bookies))]),
  ];
}
