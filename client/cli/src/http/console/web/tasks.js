// The progress of repairs, drains and rebalances.
/** @import {Bookie, Child, Task} from './types' */
import {html} from './dom.js';
import {bytes, counted, DOT, duration, percent} from './format.js';
import {bookieLink, link, MISPLACED_LEDGERS, UNDER_REPLICATED_LEDGERS} from './links.js';
import {bar, note} from './widgets.js';

/**
 * @param {Task} task
 * @param {Bookie[]} bookies
 */
export function progress(task, bookies) {
  const {remaining_ledgers: ledgers, seconds_left: seconds, waits} = task;
  const left = [task.remaining_bytes > 0 && bytes(task.remaining_bytes), ledgers !== null && counted(ledgers, 'ledger')];
  const idle = task.progress > 0 ? 'no estimate yet' : 'no progress yet';
  const estimate = seconds === null ? idle : `about ${duration(Math.ceil(seconds) * 1000)} left`;
  const waiting = waits.for_source + waits.for_spare + waits.for_delay;
  const isWaiting = waiting === ledgers;
  return html('div', {class: 'card task'},
    html('strong', {}, ...title(task, bookies, isWaiting)),
    html('span', {class: 'quiet'}, `${left.filter(Boolean).join(' in ')} to go`, waiting === 0 && `${DOT}${estimate}`),
    !isWaiting && html('span', {role: 'progressbar', 'aria-label': task.kind, 'aria-valuenow': Math.floor(task.progress * 100)},
      bar(task.progress, task.kind === 'repair' ? 'warn' : 'info'), percent(task.progress)),
    waitNote(waits.for_source, 'a bookie with a replica to return: all are down.'),
    waitNote(waits.for_spare, `a spare bookie: ${task.kind === 'repair' ? 'restart those that are down, or add one' : 'add one'}.`),
    waitNote(waits.for_delay, `the repair delay: a bookie that is down has ${duration(waits.delay_ms)} to return.`));
}

/** @type {(ledgers: number, awaited: string) => Child} */
const waitNote = (ledgers, awaited) => ledgers > 0 && note(`${counted(ledgers, 'ledger')} ${ledgers === 1 ? 'waits' : 'wait'} for ${awaited}`);

/**
 * @param {Task} task
 * @param {Bookie[]} bookies
 * @param {boolean} isWaiting
 * @returns {Child[]}
 */
function title({kind, bookie}, bookies, isWaiting) {
  switch (kind) {
    case 'repair': return [isWaiting ? 'Waiting to repair ' : 'Repairing ', link(UNDER_REPLICATED_LEDGERS, 'under-replicated ledgers')];
    case 'drain': return [isWaiting ? 'Waiting to drain bookie ' : 'Draining bookie ', bookieLink(bookies, bookie ?? '')];
    case 'placement': return ['Moving ', link(MISPLACED_LEDGERS, 'misplaced ledgers')];
    case 'rebalance': return ['Rebalancing the bookies'];
  }
}
