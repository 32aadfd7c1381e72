// The page of one bookie.
/** @import {ChartOptions} from './chart.js' */
/** @import {Bookie, BookieDetails, Page, Replica} from './types' */
import {read} from './api.js';
import {chartRow, latencyChart} from './charts.js';
import {html, update} from './dom.js';
import {byteRate, bytes, dateTime, DOT, duration, latency, short, UNKNOWN, whole} from './format.js';
import {bookieName, ledgerLink, logLink, numberInRoute} from './links.js';
import {bookieStates} from './racks.js';
import {progress} from './tasks.js';
import {card, diskUsage, facts, figures, note, pager, table, tag} from './widgets.js';

/** @type {ChartOptions[]} */
const CHARTS = [
  {title: 'Entries written/s', format: short, lines: [{series: 'entries_per_second', color: 'first'}]},
  {title: 'Bytes/s', format: byteRate, isBytes: true, lines: [
    {series: 'bytes_per_second', label: 'in', color: 'second'}, {series: 'read_bytes_per_second', label: 'out', color: 'first'}]},
  latencyChart('Write latency', 'write'),
  latencyChart('Journal write and fsync', 'journal'),
];

/**
 * @param {string} id
 * @returns {Page}
 */
export function bookiePage(id) {
  const charts = chartRow('Load', CHARTS, id);
  const [top, rest] = [html('div', {class: 'stack'}), html('div', {class: 'stack'})];
  return {
    title: 'Bookie',
    element: html('div', {class: 'stack'}, top, charts.element, rest),
    async refresh(overview, signal) {
      const from = numberInRoute('from') ?? 0;
      const details = await read('bookie', {id, from}, signal);
      const bookie = overview.bookies.find((it) => it.id === id);
      if (!bookie) throw new Error(`bookie ${id} was replaced by another one at its address`);
      update(top,
        html('div', {class: 'title'}, html('h1', {}, `Bookie ${bookieName(bookie)}`), tag(...bookieStates(overview.bookies)(bookie)),
          html('span', {class: 'quiet'}, bookie.reason)),
        summary(bookie, details, overview.now_ms),
        ...overview.tasks.filter((task) => task.bookie === id).map((task) => progress(task, overview.bookies)));
      update(rest, disks(details),
        html('div', {class: 'columns'}, ledgers(details, from), html('div', {class: 'stack'}, identity(bookie, details), clients(details))));
      await charts.refresh(overview, signal);
    },
  };
}

/**
 * @param {Bookie} bookie
 * @param {BookieDetails} details
 * @param {number} now
 */
function summary(bookie, {load, certificate_renew_at_ms: renewAt}, now) {
  const endsAt = bookie.certificate_ends_at_ms;
  const left = endsAt === null ? UNKNOWN : endsAt <= now ? 'expired' : duration(endsAt - now);
  const isDue = endsAt !== null && (renewAt ?? endsAt) <= now;
  const disk = diskUsage(bookie);
  return figures([
    ['Disk usage', disk.short, bookie.free_bytes !== null && `${bytes(bookie.free_bytes)} free of ${bytes(bookie.capacity_bytes)}`],
    ['Ledgers', whole(bookie.ledgers), `${bytes(bookie.stored_bytes)}${bookie.incomplete_ledgers ? `${DOT}${whole(bookie.incomplete_ledgers)} incomplete` : ''}`],
    ['Response time', latency(load?.response_ms), 'from this console'],
    ['Certificate expires in', html('span', {class: isDue && 'due'}, left), endsAt !== null && `${dateTime(endsAt)} UTC`],
  ]);
}

const unreported = () => note('The bookie has not responded.');

/** @param {BookieDetails} details */
function disks(details) {
  const directories = details.load?.directories;
  return card('Disks', null, !directories ? unreported() : table('Disks', [
    {head: 'Data directory', kind: 'name', cell: (it) => [it.path, !it.writable && tag('bad', 'not writable')]},
    {head: 'Usage', kind: 'wide gauge', cell: (it) => diskUsage(it).bar},
    {head: 'Used', kind: 'number', cell: (it) => diskUsage(it).text},
    {head: 'Free', kind: 'wide number', cell: (it) => bytes(it.free_bytes)},
    {head: 'Journal p50', kind: 'wide number', cell: (it) => latency(it.journal_latency.p50_ms)},
    {head: 'Journal p99', kind: 'number', cell: (it) => latency(it.journal_latency.p99_ms)},
  ], directories));
}

/**
 * @param {BookieDetails} details
 * @param {number} from
 */
function ledgers({ledgers: rows, ledger_count: count}, from) {
  return card('Ledgers', 'newest first', count === 0 ? note('The bookie stores no ledger.') : table('Ledgers', [
    {head: 'Ledger', cell: (it) => ledgerLink(it.ledger)},
    {head: 'Log', kind: 'name', cell: (it) => [it.log !== null && logLink(it.log), ...replicaTags(it)]},
    {head: 'State', kind: 'quiet', cell: (it) => (it.open ? 'open' : 'closed')},
    {head: 'Size', kind: 'number', cell: (it) => bytes(it.bytes)},
  ], rows), pager(from, count));
}

/** @param {Replica} replica */
const replicaTags = (replica) => [
  replica.under_replicated && tag('bad', replica.missing ? 'missing here' : 'under-replicated'),
  replica.misplaced && tag('warn', 'misplaced'),
];

/**
 * @param {Bookie} bookie
 * @param {BookieDetails} details
 */
const identity = (bookie, {certificate}) => card('Identity', null, facts([
  ['Id', html('code', {}, bookie.id)],
  ['Rack', bookie.rack ?? 'none'],
  ['Group', bookie.group ?? 'none'],
  ['Version', bookie.version ?? UNKNOWN],
  ['Certificate', certificate ?? UNKNOWN],
]));

/** @param {BookieDetails} details */
function clients(details) {
  const names = details.load?.clients;
  if (!names) return card('Connected clients', null, unreported());
  return card('Connected clients', 'by certificate name', names.length === 0 ? note('No client is connected.')
    : html('ul', {class: 'chips'}, ...names.map((name) => html('li', {}, name))));
}
