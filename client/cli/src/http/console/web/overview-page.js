// The front page: open ledgers that need attention, charts, running tasks, racks, the newest ledgers, the busiest logs,
// recent events and backups.
/** @import {ChartOptions} from './chart.js' */
/** @import {LedgerRow, Overview, Page, Totals} from './types' */
import {read} from './api.js';
import {chartRow, latencyChart} from './charts.js';
import {html, update} from './dom.js';
import {eventList} from './events.js';
import {byteRate, bytes, counted, duration, short} from './format.js';
import {plainLedgerTable} from './ledger-table.js';
import {ABANDONED_LEDGERS, link, route, UNWRITABLE_LEDGERS} from './links.js';
import {logTable} from './log-table.js';
import {racks} from './racks.js';
import {progress} from './tasks.js';
import {card, facts, note, notice} from './widgets.js';

/** @type {ChartOptions[]} */
const CHARTS = [
  {title: 'Records written/s', format: short, lines: [{series: 'records_per_second', color: 'first'}]},
  {title: 'Bytes written/s', format: byteRate, isBytes: true, lines: [{series: 'bytes_per_second', color: 'second'}]},
  latencyChart('Bookie write latency', 'write'),
  {title: 'Under-replicated', format: bytes, isBytes: true, lines: [{series: 'under_replicated_bytes', color: 'alert', keepsPeaks: true}]},
];

/** How many ledgers the page lists. */
const LEDGERS_MAX = 5;

/** @returns {Page} */
export function overviewPage() {
  const charts = chartRow('Activity', CHARTS, null);
  const [tasks, picture] = [html('div', {class: 'tasks'}), html('section')];
  const [contents, history] = [html('div', {class: 'stack'}), html('div', {class: 'stack'})];
  const lists = html('div', {class: 'columns'}, contents, history);
  const notices = html('div', {class: 'stack'});
  /** @type {string | null} The member that the page has scrolled to. */
  let shownMember = null;
  /** @type {{check: string, ledgers: LedgerRow[]} | null} The plain ledgers change only with a new check of the cluster. */
  let newest = null;
  return {
    title: 'Cluster',
    element: html('div', {class: 'stack'}, html('h1', {class: 'unseen'}, 'Cluster'), notices, charts.element, tasks, picture, lists),
    async refresh(overview, signal) {
      const {totals, bookies} = overview;
      update(tasks, ...overview.tasks.map((task) => progress(task, bookies)));
      update(picture, ...racks(overview));
      update(history, card('Recent events', 'UTC', eventList(overview.events)), overview.backups && backupCard(overview.backups));
      if (route().get('member') !== shownMember) picture.querySelector('[aria-current]')?.scrollIntoView({block: 'center'});
      shownMember = route().get('member');
      await charts.refresh(overview, signal);
      update(notices, ...openLedgerNotices(overview));

      const check = `${overview.surveyed_at_ms} ${overview.checked_at_ms}`;
      if (totals && newest?.check !== check) newest = {check, ledgers: (await read('ledgers', {only: 'plain'}, signal)).ledgers};
      update(contents, totals && newest && ledgerCard(totals, newest.ledgers), totals && logCard(totals));
    },
  };
}

/**
 * @param {Totals} totals
 * @param {LedgerRow[]} plainLedgers The newest first.
 */
function ledgerCard({ledgers: count}, plainLedgers) {
  const all = count > 0 && link('#ledgers', count > 1 ? `All ${counted(count, 'ledger')}` : 'All ledgers');
  const none = note(count > 0 ? 'All ledgers are segments of logs.' : 'No ledgers yet.',
    ' Create a plain ledger with ', html('code', {}, 'inkfast ledger write'), '.');
  return card('Newest plain ledgers', all, plainLedgers.length > 0 ? plainLedgerTable(plainLedgers.slice(0, LEDGERS_MAX)) : none);
}

/** @param {Totals} totals */
function logCard({logs, ledgers, busiest_logs: busiest}) {
  if (logs > 0) return card('Busiest logs', link('#logs', logs > 1 ? `All ${counted(logs, 'log')}` : 'All logs'), logTable(busiest, null));
  // A cluster that has only plain ledgers needs no advice about logs.
  return ledgers === 0 && card('Busiest logs', null, note('No logs yet. Create one with ', html('code', {}, 'inkfast log write NAME'), '.'));
}

/** @param {Overview} overview */
function openLedgerNotices({unwritable_ledgers: unwritable, abandoned_ledgers: abandoned}) {
  return [
    unwritable > 0 && notice('bad', link(UNWRITABLE_LEDGERS, counted(unwritable, 'unwritable ledger')),
      ': open without an ack quorum. Restart the bookies that are down, or add one.'),
    abandoned > 0 && notice('warn', link(ABANDONED_LEDGERS, counted(abandoned, 'abandoned ledger')),
      ': open without a writer. Run ', html('code', {}, 'inkfast ledger recover --abandoned'), '.'),
  ];
}

/** @param {NonNullable<Overview['backups']>} backups */
function backupCard({archived_logs: logs, behind_logs: behind, archive_lag_ms: lag, backup_age_ms: age}) {
  // No time of a pass is stored, but the last complete one began before the oldest record that is not archived.
  const lastPass = lag === null ? 'new records wait for the next pass' : `last complete pass at least ${duration(lag)} ago`;
  const state = behind === 0 ? 'up to date' : lastPass;
  return card('Backups', null, facts([
    ['Archive', logs === 0 ? 'no log is archived' : `${counted(logs, 'log')}, ${state}`],
    ['Metastore', age === null ? 'no scheduled backup' : `backed up ${duration(age)} ago`],
  ]));
}
