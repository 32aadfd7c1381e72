// The cursors of all logs, with the largest lag first. The daemon filters and pages them.
/** @import {Page} from './types' */
import {read} from './api.js';
import {html, update} from './dom.js';
import {counted, whole} from './format.js';
import {changed, logLink, numberInRoute, route} from './links.js';
import {note, pager, table} from './widgets.js';

/** @returns {Page} */
export function consumersPage() {
  const label = 'Log or cursor contains';
  const find = html('input', {type: 'search', placeholder: label, 'aria-label': label, autocomplete: 'off'});
  find.oninput = () => location.replace(changed({find: find.value || null, from: null}));
  const [count, list] = [html('span', {class: 'quiet'}), html('div', {class: 'card'})];
  /** The request whose result is shown. It changes only with a new survey. */
  let shown = '';
  return {
    title: 'Consumers',
    element: html('div', {class: 'stack'},
      html('div', {class: 'title'}, html('h1', {}, 'Consumers'), count), html('div', {class: 'controls'}, find), list),
    async refresh({surveyed_at_ms: surveyedAt}, signal) {
      const [text, from] = [route().get('find') ?? '', numberInRoute('from') ?? 0];
      if (document.activeElement !== find) find.value = text;
      const request = `${surveyedAt} ${location.hash}`;
      if (request === shown) return;
      const found = await read('cursors', {find: text, from}, signal);
      shown = request;
      update(count, counted(found.count, 'cursor'));
      update(list, found.count === 0 ? note(text ? 'No cursor matches.' : 'No consumer has stored a position.') : table('Consumers', [
        {head: 'Cursor', kind: 'name', cell: (it) => it.cursor},
        {head: 'Log', kind: 'name', cell: (it) => logLink(it.log)},
        {head: 'Position', kind: 'wide number', cell: (it) => whole(it.position)},
        {head: 'Lag', kind: 'number', cell: (it) => whole(it.records_behind)},
      ], found.cursors), pager(from, found.count));
    },
  };
}
