// The fragments of a ledger as a picture: which bookies store which entries.
/** @import {Bookie, LedgerDetails, Replication, ShownLedger} from './types' */
import {html} from './dom.js';
import {counted, DOT, whole} from './format.js';
import {bookieLink, bookieName, numberInRoute} from './links.js';
import {button, buttonGroup, card, note, tag, withTooltip} from './widgets.js';

/** How many entries of a fragment are drawn. A larger ensemble gets one for each bookie, so that its whole pattern shows. */
const ENTRIES_DRAWN = 15;
/** One page has at most this many fragments, and about this many rows of bookies. */
const FRAGMENTS_MAX = 4;
const ROWS_MAX = 32;

/** The kinds of cells, by their classes in the style sheet. */
const MEANINGS = {
  stored: 'stored',
  replacement: 'stored on a replacement bookie',
  incomplete: 'may be missing: the replica is incomplete',
  down: 'unavailable: the bookie is down',
  unconfirmed: 'not known to be confirmed',
  lost: 'in a range with lost entries',
};
/** @typedef {keyof typeof MEANINGS} Kind */

/**
 * A place of a fragment's ensemble.
 * @typedef {object} Row
 * @property {string} id The bookie in this place.
 * @property {string | null} replaced The bookie that had this place in the previous fragment, if it was another.
 * @property {'down' | 'incomplete' | null} fault
 * @property {(Kind | null)[]} cells One for each drawn entry. Null if the entry is not written to this place.
 */

/**
 * @typedef {object} Grid
 * @property {number} index
 * @property {number} first
 * @property {number | null} end The entry after the last one. Null for the last fragment of a ledger that is not closed.
 * @property {(number | null)[]} entries The drawn entries. Null stands for those that are left out.
 * @property {Row[]} rows
 */

/**
 * Returns whether an entry is written to a place. With an ensemble of 5 and a write quorum of 3, entry 8 starts at
 * place 8 mod 5 = 3, so it is on the places 3, 4 and 0.
 * @param {Replication} replication
 * @param {number} entry
 * @param {number} place
 */
function isInWriteSet({ensemble, write_quorum: writeQuorum}, entry, place) {
  const distance = (place - (entry % ensemble) + ensemble) % ensemble;
  return distance < writeQuorum;
}

/**
 * Returns the first entries of a fragment, and its last one if that is known.
 * @param {number} first
 * @param {number | null} end
 * @param {number} limit
 * @returns {(number | null)[]}
 */
function drawnEntries(first, end, limit) {
  const run = (/** @type {number} */ length) => Array.from({length}, (_, offset) => first + offset);
  if (end === null) return [...run(limit), null];
  // The gap and the last entry would take two columns as well.
  if (end - first <= limit + 2) return run(end - first);
  return [...run(limit), null, end - 1];
}

/**
 * @param {ShownLedger} ledger
 * @param {number} index
 */
function fragmentEnd({state, fragments, last_entry: last}, index) {
  const next = fragments[index + 1]?.first_entry ?? null;
  if (state !== 'closed') return next;
  // A ledger can be closed before the start of its last fragments, which are empty then.
  const entryCount = last === null ? 0 : last + 1;
  return Math.max(fragments[index].first_entry, Math.min(next ?? entryCount, entryCount));
}

/**
 * Computes what is drawn of a fragment.
 * @param {LedgerDetails} details
 * @param {number} index
 * @param {Bookie[]} bookies
 * @returns {Grid}
 */
function gridOf({ledger, missing_on: missingOn}, index, bookies) {
  const {first_entry: first, bookies: ensemble} = ledger.fragments[index];
  const end = fragmentEnd(ledger, index);
  const entries = drawnEntries(first, end, Math.max(ENTRIES_DRAWN, ledger.ensemble));

  const rows = ensemble.map((id, place) => {
    const previous = ledger.fragments[index - 1]?.bookies[place] ?? id;
    const replaced = previous === id ? null : previous;
    /** @type {Row['fault']} */
    let fault = null;
    if (ledger.addresses[id] === null || bookies.some((it) => it.id === id && it.down)) fault = 'down';
    else if (missingOn.includes(id)) fault = 'incomplete';

    /** @type {(entry: number | null) => Kind | null} */
    const cell = (entry) => {
      if (entry === null || !isInWriteSet(ledger, entry, place)) return null;
      if (ledger.lost_entries?.some((range) => range.first_entry <= entry && entry <= range.last_entry)) return 'lost';
      if (end === null && entry > (ledger.last_confirmed ?? -1)) return 'unconfirmed';
      return fault ?? (replaced === null ? 'stored' : 'replacement');
    };
    return {id, replaced, fault, cells: entries.map(cell)};
  });
  return {index, first, end, entries, rows};
}

/**
 * Draws a page of the fragments, by default the newest ones. The parameter `fragment` is the number of the first one.
 * @param {LedgerDetails} details
 * @param {Bookie[]} bookies
 */
export function fragmentCard(details, bookies) {
  const {ledger} = details;
  const count = ledger.fragments.length;
  const pageSize = Math.max(1, Math.min(FRAGMENTS_MAX, Math.floor(ROWS_MAX / ledger.ensemble)));
  const newestPage = Math.max(0, count - pageSize);
  const wanted = (numberInRoute('fragment') ?? count) - 1;
  const from = Math.max(0, Math.min(wanted, newestPage));
  const grids = ledger.fragments.slice(from, from + pageSize).map((_, offset) => gridOf(details, from + offset, bookies));

  const pages = count > pageSize && buttonGroup('Fragments',
    button('Oldest', from > 0 ? {fragment: 1} : null),
    button('Older', from > 0 ? {fragment: Math.max(0, from - pageSize) + 1} : null),
    button('Newer', from < newestPage ? {fragment: from + pageSize + 1} : null),
    button('Newest', from < newestPage ? {fragment: null} : null));
  return card('Fragments and stripes', html('span', {class: 'controls'}, counted(count, 'fragment'), pages),
    note(explanation(ledger)),
    legend(grids),
    ...grids.map((grid) => fragment(grid, ledger, bookies)));
}

/** @param {Replication} replication */
function explanation({ensemble, write_quorum: writeQuorum, ack_quorum: ackQuorum}) {
  const confirmation = `and is confirmed when ${counted(ackQuorum, 'replica')} ${ackQuorum === 1 ? 'is' : 'are'} durable.`;
  const striping = ensemble > writeQuorum
    ? `Each entry is written to ${writeQuorum} of the ${ensemble} bookies of the ensemble, ${confirmation} ` +
      'The next entry starts one bookie further, so these stripes spread the load.'
    : `Each entry is written to every bookie of the ensemble, ${confirmation}`;
  return `${striping} A fragment is a range of entries with one ensemble. When the writer replaces a bookie, a new fragment begins.`;
}

/**
 * Explains the kinds of cells that the grids have.
 * @param {Grid[]} grids
 */
function legend(grids) {
  /** @type {Set<string | null>} */
  const drawn = new Set(grids.flatMap((grid) => grid.rows).flatMap((row) => row.cells));
  const kinds = Object.entries(MEANINGS).filter(([kind]) => drawn.has(kind));
  return html('ul', {class: 'legend', 'aria-label': 'Legend'},
    ...kinds.map(([kind, meaning]) => html('li', {}, html('span', {class: `replica ${kind}`}), meaning)));
}

/**
 * @param {Grid} grid
 * @param {ShownLedger} ledger
 * @param {Bookie[]} bookies
 */
function fragment(grid, ledger, bookies) {
  const name = `Fragment ${whole(grid.index + 1)}`;
  const heads = grid.entries.map((entry, column) => entryHead(entry, grid.entries[column - 1] ?? null));
  const rows = grid.rows.map((row) => html('tr', {},
    bookieHead(row, bookies),
    ...row.cells.map((kind) =>
      html('td', {}, kind !== null && html('span', {class: `replica ${kind}`, role: 'img', title: MEANINGS[kind]})))));
  return html('section', {class: 'stripes'},
    html('div', {class: 'title'}, html('h3', {}, name), html('span', {class: 'quiet'}, entryRange(grid, ledger))),
    html('div', {class: 'scroll', tabindex: 0, role: 'region', 'aria-label': name},
      html('table', {},
        html('thead', {}, html('tr', {}, html('th', {scope: 'col'}, 'Bookie', heads.length > 0 && html('span', {}, 'Entry')), ...heads)),
        html('tbody', {}, ...rows))));
}

/**
 * Labels a column. A long number that follows its predecessor shows only its last digits, which keeps the grid narrow.
 * @param {number | null} entry
 * @param {number | null} previous The entry of the column before.
 */
function entryHead(entry, previous) {
  if (entry === null) return html('th', {scope: 'col'}, '\u2026');
  const number = whole(entry);
  if (previous === null || entry < 10_000) return html('th', {scope: 'col'}, number);
  return html('th', {scope: 'col', title: number, 'aria-label': number}, `\u2026${number.slice(-3)}`);
}

/**
 * @param {Grid} grid
 * @param {ShownLedger} ledger
 */
function entryRange({first, end}, {last_confirmed: lastConfirmed = -1}) {
  if (end === first) return 'no entries';
  if (end !== null) return `entries ${whole(first)} to ${whole(end - 1)}`;
  return `from entry ${whole(first)} on${lastConfirmed >= first ? `${DOT}confirmed up to ${whole(lastConfirmed)}` : ''}`;
}

/**
 * @param {Row} row
 * @param {Bookie[]} bookies
 */
function bookieHead({id, replaced, fault}, bookies) {
  const rack = bookies.find((it) => it.id === id)?.rack ?? null;
  const predecessor = bookies.find((it) => it.id === replaced);
  return html('th', {scope: 'row'},
    html('div', {},
      withTooltip(html('span', {class: 'bookie'}, bookieLink(bookies, id))),
      rack !== null && html('span', {class: 'wide quiet'}, rack),
      fault !== null && tag(fault === 'down' ? 'bad' : 'warn', fault)),
    replaced !== null && withTooltip(html('small', {}, `replaces ${predecessor ? bookieName(predecessor) : replaced}`)));
}
