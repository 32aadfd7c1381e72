// Browses the records of a log, by position or by time.
/** @import {LogDetails, LogRecord} from './types' */
import {describe, read} from './api.js';
import {html, update} from './dom.js';
import {bytes, DOT, timestamp, whole} from './format.js';
import {formatJson} from './json.js';
import {changed, numberInRoute, route} from './links.js';
import {button, buttonGroup, card, note} from './widgets.js';

/** How many records are shown. */
const PAGE = 20;
/** Removes the parameters that select records. */
const NEWEST = {at: null, time: null, follow: null};

/** @param {string} name */
export function recordBrowser(name) {
  const [buttons, list] = [html('span', {class: 'controls'}), html('div', {}, note('Loading the records.'))];
  const forms = [
    jumpForm('Position', {type: 'number', min: 0, max: Number.MAX_SAFE_INTEGER}, (input) => ({at: input.valueAsNumber})),
    // The number of such an input takes its time as UTC.
    jumpForm('Time (UTC)', {type: 'datetime-local', step: 1, min: '1970-01-01T00:00'}, (input) => ({time: input.valueAsNumber})),
  ];
  const element = card('Records', null, html('div', {class: 'controls spread'}, buttons, html('span', {class: 'controls'}, ...forms)), list);
  element.hidden = true;
  const isFollowing = () => route().has('follow');
  /** @type {{id: number, selection: string, version: string, records: LogRecord[]} | null} */
  let shown = null;

  /**
   * @param {LogDetails} details
   * @param {AbortSignal} signal
   */
  async function refresh({id, log: known, stats}, signal) {
    element.hidden = known.next === null;
    if (known.next === null) return;
    const log = {first: known.first, next: known.next};
    // A position that was chosen in a deleted log means nothing in its successor.
    if (shown !== null && shown.id !== id) history.replaceState(null, '', changed({at: null, time: null}));
    const [at, time] = [numberInRoute('at'), numberInRoute('time')];
    const selection = `${at} ${time}`;
    const hasMoved = shown !== null && shown.selection !== selection;
    // A full page changes only if its records are deleted: with the log, with their segment, or by a trim.
    const version = JSON.stringify([id, known.gaps]);
    const isDeleted = shown !== null && (shown.version !== version || shown.records.some(({position}) => position < log.first));
    const canGrow = shown !== null && shown.records.length < PAGE && (shown.records.at(-1)?.position ?? -1) + 1 < log.next;
    try {
      if (!shown || hasMoved || isDeleted || canGrow || isFollowing()) {
        const from = Math.max(log.first, at ?? log.next - PAGE);
        shown = {id, selection, version, records: await read('records', {name, from, time_ms: time, limit: PAGE}, signal)};
      }
    } catch (error) {
      signal.throwIfAborted();
      const isUnavailable = Boolean(stats?.unavailable_segments);
      update(buttons, ...navigation(log, []));
      update(list, note(`Records are not shown: ${describe(error)}`), isUnavailable && note('All bookies of a segment are down. Restart one of them.'));
      return;
    }
    const {records} = shown;
    update(buttons, ...navigation(log, records));
    update(list, at !== null && at < log.first && note(`The records before position ${whole(log.first)} were trimmed.`),
      records.length === 0 ? note(`No records here. The log ends before position ${whole(log.next)}.`)
        : html('ol', {class: 'records', tabindex: 0, 'aria-label': 'Records'}, ...records.map(recordItem)));
    const scrolled = list.querySelector('ol');
    if (scrolled && (hasMoved || isFollowing())) scrolled.scrollTop = isFollowing() ? scrolled.scrollHeight : 0;
  }

  return {element, refresh, isFollowing};
}

/**
 * @param {string} label
 * @param {Record<string, string | number>} attributes
 * @param {(input: HTMLInputElement) => Record<string, number>} target
 */
function jumpForm(label, attributes, target) {
  const input = html('input', {...attributes, required: true});
  const form = html('form', {}, html('label', {}, label, input), html('button', {class: 'button', 'aria-label': `Go to ${label}`}, 'Go'));
  form.onsubmit = (event) => {
    event.preventDefault();
    location.assign(changed({...NEWEST, ...target(input)}));
  };
  return form;
}

/**
 * @param {{first: number, next: number}} log
 * @param {LogRecord[]} records
 */
function navigation(log, records) {
  const [first, end] = [records[0]?.position ?? log.next, (records.at(-1)?.position ?? log.next) + 1];
  const go = (/** @type {number} */ at) => ({...NEWEST, at: Math.max(log.first, at)});
  const [isFollowing, isCompact] = [route().has('follow'), route().has('compact')];
  return [
    buttonGroup('Records', button('Oldest', go(log.first)), button('Previous', first > log.first ? go(first - PAGE) : null),
      button('Next', end < log.next ? go(end) : null), button('Newest', go(log.next - PAGE))),
    button('Follow', isFollowing ? go(first) : {...NEWEST, follow: ''}, isFollowing),
    button('Indent JSON', {compact: isCompact ? null : ''}, !isCompact),
  ];
}

/** @param {LogRecord} record */
function recordItem({position, time_ms: time, epoch, text, base64, bytes: size, truncated}) {
  const json = text === undefined ? null : formatJson(text, !route().has('compact'));
  const payload = json?.map((piece) => html('span', {class: piece.kind}, piece.text)) ?? [text?.replace(/\n$/, '') ?? base64 ?? ''];
  const details = [`epoch ${epoch}`, bytes(size), base64 !== undefined && 'base64', truncated && 'truncated'];
  return html('li', {},
    html('div', {}, html('strong', {}, whole(position)), html('time', {}, timestamp(time)), html('span', {}, details.filter(Boolean).join(DOT))),
    html('pre', {}, ...payload));
}
