// The progress of repairs, drains and rebalances.
/** @import {Bookie, Child, Task} from './types' */
import {html} from './dom.js';
import {bytes, counted, DOT, duration, percent} from './format.js';
import {bookieLink, link, MISPLACED_LOGS, UNDER_REPLICATED_LOGS} from './links.js';
import {bar} from './widgets.js';

/**
 * @param {Task} task
 * @param {Bookie[]} bookies
 */
export function progress(task, bookies) {
  const {remaining_ledgers: ledgers, seconds_left: seconds} = task;
  const left = [task.remaining_bytes > 0 && bytes(task.remaining_bytes), ledgers !== null && counted(ledgers, 'ledger')];
  const idle = task.progress > 0 ? 'no estimate yet' : 'no progress yet';
  const estimate = seconds === null ? idle : `about ${duration(Math.ceil(seconds) * 1000)} left`;
  return html('div', {class: 'card task'},
    html('strong', {}, ...title(task, bookies)),
    html('span', {class: 'quiet'}, `${left.filter(Boolean).join(' in ')} to go${DOT}${estimate}`),
    html('span', {role: 'progressbar', 'aria-label': task.kind, 'aria-valuenow': Math.floor(task.progress * 100)},
      bar(task.progress, task.kind === 'repair' ? 'warn' : 'info'), percent(task.progress)));
}

/**
 * @param {Task} task
 * @param {Bookie[]} bookies
 * @returns {Child[]}
 */
function title({kind, bookie}, bookies) {
  switch (kind) {
    case 'repair': return ['Repairing ', link(UNDER_REPLICATED_LOGS, 'under-replicated logs')];
    case 'drain': return ['Draining bookie ', bookieLink(bookies, bookie ?? '')];
    case 'placement': return ['Moving ', link(MISPLACED_LOGS, 'misplaced logs')];
    case 'rebalance': return ['Rebalancing the bookies'];
  }
}
