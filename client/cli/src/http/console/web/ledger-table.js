// The table of ledgers.
/** @import {Column} from './widgets.js' */
/** @import {LedgerRow} from './types' */
import {html} from './dom.js';
import {bytes, whole} from './format.js';
import {ledgerLink, logLink, namespaceLink} from './links.js';
import {table, tag} from './widgets.js';

/** @param {Pick<LedgerRow, 'ensemble' | 'write_quorum' | 'ack_quorum'>} ledger */
export const quorums = (ledger) => `${ledger.ensemble}/${ledger.write_quorum}/${ledger.ack_quorum}`;

/** @param {Pick<LedgerRow, 'writer' | 'unwritable' | 'unreadable' | 'under_replicated' | 'misplaced'>} ledger */
export const ledgerTags = (ledger) => [
  ledger.writer === 'none' && tag('warn', 'abandoned'),
  ledger.unwritable && tag('bad', 'unwritable'),
  ledger.unreadable && tag('bad', 'unreadable'),
  ledger.under_replicated && tag('bad', 'under-replicated'),
  ledger.misplaced && tag('warn', 'misplaced'),
];

/** @returns {Column<LedgerRow>[]} */
const columns = () => [
  {head: 'Ledger', cell: (it) => ledgerLink(it.ledger)},
  {head: 'State', cell: (it) => [it.state, ...ledgerTags(it)]},
  {head: 'Log', kind: 'name', cell: (it) => it.log !== null && logLink(it.log)},
  {head: 'Namespace', kind: 'wide clipped', cell: (it) => namespaceLink(it.namespace)},
  {head: 'Owner', kind: 'wide quiet clipped', cell: (it) => it.owner},
  {head: html('abbr', {title: 'Ensemble / write quorum / ack quorum'}, 'Quorums'), kind: 'wide quiet', cell: quorums},
  {head: 'Entries', kind: 'wide number', cell: (it) => whole(it.entries)},
  {head: 'Size', kind: 'wide number', cell: (it) => bytes(it.bytes)},
];

/** @param {LedgerRow[]} ledgers */
export const ledgerTable = (ledgers) => table('Ledgers', columns(), ledgers);

/**
 * Returns a narrow table of ledgers that belong to no log.
 * @param {LedgerRow[]} ledgers
 */
export const plainLedgerTable = (ledgers) =>
  table('Plain ledgers', columns().filter(({head}) => head !== 'Log' && head !== 'Owner'), ledgers);
