// The table of logs.
/** @import {Column} from './widgets.js' */
/** @import {LogStats} from './types' */
import {html} from './dom.js';
import {byteRate, bytes, short, UNKNOWN, whole} from './format.js';
import {changed, logLink} from './links.js';
import {table, tag} from './widgets.js';

/** @param {LogStats | null} log */
export const replicaTags = (log) => [
  Boolean(log?.under_replicated_segments) && tag('bad', log?.unavailable_segments ? 'unavailable' : 'under-replicated'),
  Boolean(log?.takeover_obstacle) && tag('bad', 'no failover'),
  Boolean(log?.misplaced_segments) && tag('warn', 'misplaced'),
];

/**
 * @param {LogStats[]} logs
 * @param {string | null} sort The current order. Null for a short table that cannot be sorted.
 */
export function logTable(logs, sort) {
  /** @type {(text: string, order: string) => Pick<Column<LogStats>, 'head' | 'sorted'>} */
  const sortable = (text, order) => ({
    head: sort === null ? text : html('a', {href: changed({sort: order, from: null}), 'data-key': order}, text),
    sorted: sort !== order ? null : order === 'name' ? 'ascending' : 'descending',
  });
  /** @type {Column<LogStats>[]} */
  const columns = [
    {...sortable('Log', 'name'), kind: 'name', cell: (log) => [logLink(log.log), ...replicaTags(log)]},
    {head: 'Writer', kind: 'wide quiet clipped', cell: writer},
    {head: 'Records', kind: 'wide number', cell: (log) => whole(log.records)},
    {...sortable('Size', 'size'), kind: 'number', cell: (log) => bytes(log.bytes)},
    {...sortable('Records/s', 'rate'), kind: 'number', cell: (log) => short(log.records_per_second)},
    {head: 'Bytes/s', kind: 'wide number', cell: (log) => byteRate(log.bytes_per_second)},
    {...sortable('Lag', 'consumer-lag'), kind: 'number', cell: (log) => log.consumed_before !== null && whole(log.unconsumed_records)},
  ];
  if (logs.some((log) => log.archived_before !== null)) {
    columns.push({head: 'Not archived', kind: 'wide number', cell: (log) => log.archived_before !== null && whole(log.unarchived_records)});
  }
  return table('Logs', columns.filter(({kind}) => sort !== null || !kind?.includes('wide')), logs);
}

/** @param {LogStats} log */
function writer(log) {
  if (log.sealed) return 'sealed';
  const name = log.writer ?? UNKNOWN;
  if (log.abandoned) return `${name} (gone)`;
  return log.open ? name : `${name} (closed)`;
}
