// The list of all ledgers. The daemon filters and pages it.
/** @import {Page} from './types' */
import {read} from './api.js';
import {html, update} from './dom.js';
import {counted, DOT} from './format.js';
import {ledgerTable} from './ledger-table.js';
import {changed, link, numberInRoute, route} from './links.js';
import {button, buttonGroup, note, pager, searchBox} from './widgets.js';

/** @type {{label: string, only: string | null, meaning: string}[]} */
const FILTERS = [
  {label: 'All', only: null, meaning: 'A ledger is an append-only sequence of entries with one writer. Each segment of a log is a ledger.'},
  {label: 'Plain', only: 'plain', meaning: 'A plain ledger is not a segment of a log.'},
  {label: 'Open', only: 'open', meaning: 'The writer of an open ledger can still append to it.'},
  {label: 'Abandoned', only: 'abandoned', meaning: 'An abandoned ledger is open, but its writer is gone.'},
  {label: 'Unwritable', only: 'unwritable', meaning: 'An unwritable ledger is open, but has no ack quorum, even with spare bookies.'},
  {label: 'Unreadable', only: 'unreadable', meaning: 'An unreadable ledger has entries without a complete replica on a running bookie.'},
  {label: 'Incomplete', only: 'incomplete', meaning: 'A running bookie is missing entries of an incomplete ledger.'},
  {label: 'Under-replicated', only: 'under-replicated', meaning: 'An under-replicated ledger has a replica that is unavailable or incomplete.'},
  {label: 'Misplaced', only: 'misplaced', meaning: 'A misplaced ledger has replicas in the wrong racks or group.'},
];

/** @returns {Page} */
export function ledgersPage() {
  const find = searchBox('Ledger id, namespace or log');
  const count = html('span', {class: 'quiet'});
  const filters = html('span', {class: 'filters'});
  const list = html('div', {class: 'card'});
  /** The request whose result is shown. It changes only with a new check of the cluster. */
  let shown = '';
  return {
    title: 'Ledgers',
    element: html('div', {class: 'stack'},
      html('div', {class: 'title'}, html('h1', {}, 'Ledgers'), count), html('div', {class: 'controls'}, find.element, filters), list),
    async refresh({surveyed_at_ms: scannedAt, checked_at_ms: checkedAt}, signal) {
      const text = find.refresh();
      const only = route().get('only') || null;
      const namespace = route().get('namespace');
      const from = numberInRoute('from') ?? 0;
      update(filters, buttonGroup('Filter', ...FILTERS.map((it) => button(it.label, {only: it.only, from: null}, it.only === only))));

      const request = `${scannedAt} ${checkedAt} ${location.hash}`;
      if (request === shown) return;
      const found = await read('ledgers', {find: text, namespace, only, from}, signal);
      shown = request;
      update(count, counted(found.count, 'ledger'), namespace !== null && ` in the namespace ${namespace}`, `${DOT}newest first`,
        namespace !== null && DOT, namespace !== null && link(changed({namespace: null, from: null}), 'All namespaces'));
      update(list,
        note(FILTERS.find((it) => it.only === only)?.meaning ?? null, only === 'abandoned' && found.count > 0 && recoveryAdvice()),
        found.count > 0 ? ledgerTable(found.ledgers) : note('No ledger matches.'),
        pager(from, found.count));
    },
  };
}

const recoveryAdvice = () => html('span', {}, ' To recover them, run ', html('code', {}, 'inkfast ledger recover --abandoned'), '.');
