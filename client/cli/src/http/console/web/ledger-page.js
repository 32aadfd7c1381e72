// The page of one ledger.
/** @import {Child, LedgerDetails, Page, ShownLedger} from './types' */
import {read} from './api.js';
import {html, update} from './dom.js';
import {bytes, dateTime, UNKNOWN, whole} from './format.js';
import {ledgerTags, quorums} from './ledger-table.js';
import {logLink, namespaceLink} from './links.js';
import {fragmentCard} from './stripes.js';
import {card, facts, figures, note, notice, table, tag} from './widgets.js';

const WRITER_DETAILS = {
  connected: 'a bookie has a session with the writer',
  none: 'the writer has crashed or exited',
  unknown: 'the bookies cannot tell',
};

/**
 * @param {string} id
 * @returns {Page}
 */
export function ledgerPage(id) {
  const element = html('div', {class: 'stack'});
  /** @type {{details: LedgerDetails, checkedAt: number | null} | null} */
  let known = null;
  return {
    title: `Ledger ${id}`,
    element,
    async refresh(overview, signal) {
      // The daemon reads the ledger for each request, so the page asks no more often than the cluster is checked.
      if (!known || known.checkedAt !== overview.checked_at_ms) {
        known = {details: await read('ledger', {id}, signal), checkedAt: overview.checked_at_ms};
      }
      const {details} = known;
      const {ledger} = details;
      update(element,
        title(details),
        recoveryNotice(ledger),
        details.unwritable && notice('bad', 'This ledger has no ack quorum, even with spare bookies. Restart the bookies that are down, or add one.'),
        forcedEndNotice(ledger),
        summary(ledger),
        lostEntries(ledger),
        fragmentCard(details, overview.bookies),
        metadata(ledger));
    },
  };
}

/** @param {LedgerDetails} details */
function title({ledger, missing_on: missingOn, unwritable, unreadable}) {
  const tags = ledgerTags({writer: ledger.writer ?? null, unwritable, unreadable, under_replicated: missingOn.length > 0, misplaced: ledger.misplaced});
  return html('div', {class: 'title'},
    html('h1', {}, `Ledger ${ledger.ledger}`),
    tag(ledger.state === 'closed' ? 'plain' : 'info', ledger.state),
    ...tags,
    ledger.log !== null && html('span', {class: 'quiet segment-of'}, 'A segment of the log ', logLink(ledger.log)));
}

/**
 * Says when and how to recover the ledger. Both reasons have the same remedy, so they share one notice.
 * @param {ShownLedger} ledger
 */
function recoveryNotice({ledger: id, writer, last_confirmed: lastConfirmed, may_be_incomplete: mayBeIncomplete}) {
  const command = html('code', {}, `inkfast ledger recover ${id}`);
  const noWriter = writer === 'none' && 'This ledger is open, but has no writer. ';
  if (mayBeIncomplete) {
    const entries = lastConfirmed === undefined ? 'The end is unknown, and entries' : `Entries after ${whole(lastConfirmed)}`;
    return notice(writer === 'connected' ? 'info' : 'warn', noWriter, html('strong', {}, `${entries} may be confirmed.`),
      ' If the writer has crashed, ', command, ' recovers them and closes the ledger.');
  }
  return noWriter && notice('warn', noWriter, 'To close it, run ', command, '.');
}

/** @param {ShownLedger} ledger */
function forcedEndNotice({forced_end: end}) {
  if (!end) return null;
  return notice('bad', html('strong', {}, 'Entries after the end may be lost.'),
    ` This ledger was force-closed by ${end.by} at ${dateTime(end.at_ms)} UTC, without a recovery.`, html('pre', {}, end.doubt));
}

/** @param {ShownLedger} ledger */
function lostEntries({lost_entries: ranges}) {
  if (!ranges) return null;
  return card('Lost entries', null, note('An admin has accepted the loss of these entries.'),
    html('div', {class: 'few'}, table('Lost entries', [
      {head: 'Range', cell: (it) => `${whole(it.first_entry)} to ${whole(it.last_entry)}`},
      {head: 'Lost entries', kind: 'number', cell: (it) => html('span', {class: 'due'}, whole(it.count))},
    ], ranges)));
}

/** @param {ShownLedger} ledger */
function summary(ledger) {
  return figures([
    ['Writer', ...writerFigure(ledger)],
    ['Entries', ...entryFigure(ledger)],
    ['Size', bytes(ledger.length_bytes), ledger.length_bytes === null ? 'known once the ledger is closed' : 'without replication'],
    ['Quorums', quorums(ledger), `ensemble ${ledger.ensemble}, write quorum ${ledger.write_quorum}, ack quorum ${ledger.ack_quorum}`],
  ]);
}

/**
 * @param {ShownLedger} ledger
 * @returns {[Child, Child]}
 */
function writerFigure({state, writer}) {
  if (writer) return [writer, WRITER_DETAILS[writer]];
  return [UNKNOWN, `the ledger is ${state}`];
}

/**
 * @param {ShownLedger} ledger
 * @returns {[Child, Child]}
 */
function entryFigure({state, last_entry: last, last_confirmed: lastConfirmed, may_be_incomplete: mayBeIncomplete}) {
  if (state === 'closed') return last === null ? ['0', 'the ledger is empty'] : [whole(last + 1), `entries 0 to ${whole(last)}`];
  if (lastConfirmed === undefined) return [mayBeIncomplete ? UNKNOWN : '0', 'no entry is known to be confirmed'];
  return [`${whole(lastConfirmed + 1)}${mayBeIncomplete ? '+' : ''}`, `confirmed up to entry ${whole(lastConfirmed)}`];
}

/** @param {ShownLedger} ledger */
function metadata(ledger) {
  const rules = [ledger.strict_racks && 'strict racks', ledger.survive_rack_loss && 'survives the loss of a rack', ledger.group && `group ${ledger.group}`];
  return card('Metadata', null, facts([
    ['Namespace', namespaceLink(ledger.namespace)],
    ['Owner', ledger.owner],
    ['Created', `${dateTime(ledger.created_at_ms)} UTC`],
    ['Placement', rules.filter(Boolean).join(', ') || 'across racks where possible'],
  ]));
}
