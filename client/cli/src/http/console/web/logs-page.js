// The list of all logs. The daemon filters, sorts and pages it.
/** @import {Page} from './types' */
import {read} from './api.js';
import {html, update} from './dom.js';
import {counted, whole} from './format.js';
import {numberInRoute, route} from './links.js';
import {logTable} from './log-table.js';
import {button, buttonGroup, note, pager, searchBox} from './widgets.js';

/** @returns {Page} */
export function logsPage() {
  const find = searchBox('Name contains');
  const [count, filters, list] = [html('span', {class: 'quiet'}), html('span'), html('div', {class: 'card'})];
  /** The request whose result is shown. It changes only with a new scan. */
  let shown = '';
  return {
    title: 'Logs',
    element: html('div', {class: 'stack'},
      html('div', {class: 'title'}, html('h1', {}, 'Logs'), count), html('div', {class: 'controls'}, find.element, filters), list),
    async refresh({totals, surveyed_at_ms: scannedAt}, signal) {
      const [text, only, from] = [find.refresh(), route().get('only'), numberInRoute('from') ?? 0];
      const sort = route().get('sort') ?? 'name';
      /** @type {(label: string, name: string | null, matches: number | undefined) => HTMLElement} */
      const filter = (label, name, matches) => button(`${label} ${whole(matches)}`, {only: name, from: null}, only === name);
      update(filters, buttonGroup('Filter', filter('All', null, totals?.logs),
        filter('Under-replicated', 'under-replicated', totals?.under_replicated_logs),
        filter('Misplaced', 'misplaced', totals?.misplaced_logs)));
      const request = `${scannedAt} ${location.hash}`;
      if (request === shown) return;
      const found = await read('log-stats', {find: text, only, sort, from}, signal);
      shown = request;
      update(count, counted(found.count, 'log'));
      update(list, found.count > 0 ? logTable(found.logs, sort) : note('No log matches.'), pager(from, found.count));
    },
  };
}
