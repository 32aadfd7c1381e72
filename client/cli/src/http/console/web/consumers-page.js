// The consumers, or the logs of one, with the largest lag first. The daemon groups, filters and pages them.
/** @import {Child, Consumer, Page} from './types' */
import {read} from './api.js';
import {html, update} from './dom.js';
import {counted, cursorName, isArchiver, whole} from './format.js';
import {consumerAddress, link, logLink, numberInRoute, route} from './links.js';
import {card, missedTag, note, pager, searchBox, table} from './widgets.js';

/** @typedef {{name: string, count: string, cards: Child[]}} View */

/** @returns {Page} */
export function consumersPage() {
  const find = searchBox('Log or cursor contains');
  const [title, lists] = [html('div', {class: 'title'}, html('h1', {}, 'Consumers')), html('div', {class: 'stack'})];
  /** The request whose result is shown. It changes only with a new scan. */
  let shown = '';
  return {
    title: 'Consumers',
    element: html('div', {class: 'stack'}, title, html('div', {class: 'controls'}, find.element), lists),
    async refresh({surveyed_at_ms: scannedAt}, signal) {
      const [text, from] = [find.refresh(), numberInRoute('from') ?? 0];
      const request = `${scannedAt} ${location.hash}`;
      if (request === shown) return;
      const cursor = route().get('cursor');
      const view = await (cursor === null ? allConsumers(text, from, signal) : oneConsumer(cursor, text, from, signal));
      shown = request;
      update(title, html('h1', {}, view.name), html('span', {class: 'quiet'}, view.count));
      update(lists, ...view.cards);
    },
  };
}

/** @type {(find: string, from: number, signal: AbortSignal) => Promise<View>} */
async function allConsumers(find, from, signal) {
  const {count, consumers, archivers} = await read('consumers', {find, from}, signal);
  const list = count > 0 ? groupTable('Consumer', 'Lag', consumers) : note(find ? 'No consumer matches.' : 'No consumer has stored a position.');
  const cards = [
    html('div', {class: 'card'}, list, pager(from, count)),
    archivers.length > 0 && card('Archivers', 'new records wait for the next pass', groupTable('Archiver', 'Not archived', archivers)),
  ];
  return {name: 'Consumers', count: counted(count, 'consumer'), cards};
}

/** @type {(noun: string, lagHead: string, groups: Consumer[]) => HTMLElement} */
const groupTable = (noun, lagHead, groups) => table(`${noun}s`, [
  {head: noun, kind: 'name', cell: (it) => [link(consumerAddress(it.cursor), cursorName(it.cursor)), missedTag(it.missed)]},
  {head: 'Slowest log', kind: 'name', cell: (it) => logLink(it.slowest_log)},
  {head: 'Logs', kind: 'wide number', cell: (it) => whole(it.logs)},
  {head: lagHead, kind: 'number', cell: (it) => whole(it.records_behind)},
], groups);

/** @type {(cursor: string, find: string, from: number, signal: AbortSignal) => Promise<View>} */
async function oneConsumer(cursor, find, from, signal) {
  const {count, cursors} = await read('cursors', {cursor, find, from}, signal);
  const list = count === 0 ? note('No cursor matches.') : table('Cursors', [
    {head: 'Log', kind: 'name', cell: (it) => [logLink(it.log), missedTag(it.missed)]},
    {head: 'Position', kind: 'number', cell: (it) => whole(it.position)},
    {head: isArchiver(cursor) ? 'Not archived' : 'Lag', kind: 'number', cell: (it) => whole(it.records_behind)},
  ], cursors);
  return {name: cursorName(cursor), count: counted(count, 'log'), cards: [html('div', {class: 'card'}, list, pager(from, count))]};
}
