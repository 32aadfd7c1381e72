// The parts that several pages have.
/** @import {Child, Tone} from './types' */
import {html} from './dom.js';
import {bytes, counted, percent, UNKNOWN, whole} from './format.js';
import {changed, route} from './links.js';

/** How many rows the daemon returns. */
const PAGE = 50;

/**
 * @param {Tone} tone
 * @param {string} text
 */
export const tag = (tone, text) => html('span', {class: `tag ${tone}`}, text);

/** @param {number | null} records How many were trimmed before a cursor has passed them, if that is known. */
export const missedTag = (records) => records === null ? tag('warn', 'may have missed records') : records > 0 && tag('bad', `missed ${counted(records, 'record')}`);

/**
 * Repeats the text of an element in its tooltip. Use it wherever the style sheet may cut text off.
 * @param {HTMLElement} element
 */
export function withTooltip(element) {
  if (element.textContent) element.title = element.textContent;
  return element;
}

/** @param {Child[]} children */
export const note = (...children) => html('p', {class: 'note'}, ...children);

/**
 * Returns a message that stands out from the page.
 * @param {Tone} tone
 * @param {Child[]} children
 */
export const notice = (tone, ...children) => html('div', {class: `notice ${tone}`}, ...children);

/**
 * @param {string} title
 * @param {Child} aside
 * @param {Child[]} children
 */
export const card = (title, aside, ...children) => html('section', {class: 'card'}, heading(title, aside), ...children);

/**
 * @param {string} title
 * @param {Child} aside
 */
export const heading = (title, aside) =>
  html('div', {class: 'heading'}, html('h2', {}, title), html('span', {class: 'quiet'}, aside));

/**
 * Returns a bar, which repeats a number next to it.
 * @param {number | null} share From 0 to 1.
 * @param {Tone} tone
 */
export const bar = (share, tone = 'info') => html('span', {class: `bar ${tone}`, 'aria-hidden': 'true'},
  html('span', {style: `width: ${(Math.min(share || 0, 1) * 100).toFixed(1)}%;`}));

/** @param {{capacity_bytes: number | null, free_bytes: number | null}} disk */
export function diskUsage({capacity_bytes: capacity, free_bytes: free}) {
  if (!capacity || free === null) return {bar: bar(null), short: UNKNOWN, text: UNKNOWN};
  const share = Math.max(0, 1 - free / capacity);
  const tone = share >= 0.95 ? 'bad' : share >= 0.85 ? 'warn' : 'plain';
  return {bar: bar(share, tone), short: percent(share), text: `${percent(share)} of ${bytes(capacity)}`};
}

/**
 * Returns large figures, each with a label and a detail.
 * @param {[string, Child, Child][]} all
 */
export const figures = (all) => html('dl', {class: 'figures'}, ...all.map(([label, value, detail]) =>
  html('div', {class: 'card'}, html('dt', {}, label),
    withTooltip(html('dd', {class: 'value'}, value)), withTooltip(html('dd', {class: 'quiet'}, detail)))));

/** @param {[string, Child][]} all */
export const facts = (all) =>
  html('dl', {class: 'facts'}, ...all.flatMap(([label, value]) => [html('dt', {}, label), html('dd', {}, value)]));

/**
 * @template Row
 * @typedef {object} Column
 * @property {Child} head
 * @property {(row: Row) => Child | Child[]} cell
 * @property {string} [kind] Classes: `number`, `name` for text of any length, `clipped` to cut long text off, `wide` to
 *   omit it on a phone.
 * @property {'ascending' | 'descending' | null} [sorted]
 */

/**
 * @template Row
 * @param {string} label
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 */
export function table(label, columns, rows) {
  const heads = columns.map(({head, kind = null, sorted = null}) =>
    html('th', {scope: 'col', class: kind, 'aria-sort': sorted}, head));
  const body = rows.map((row) => html('tr', {}, ...columns.map(({cell, kind = null}) => {
    const element = html('td', {class: kind}, ...[cell(row)].flat());
    return kind?.includes('clipped') ? withTooltip(element) : element;
  })));
  return html('div', {class: 'scroll', tabindex: 0, role: 'region', 'aria-label': label},
    html('table', {}, html('thead', {}, html('tr', {}, ...heads)), html('tbody', {}, ...body)));
}

/**
 * Returns the input of the parameter `find`.
 * @param {string} label
 */
export function searchBox(label) {
  const element = html('input', {type: 'search', placeholder: label, 'aria-label': label, autocomplete: 'off'});
  element.oninput = () => location.replace(changed({find: element.value || null, from: null}));
  return {
    element,
    /** Shows the text in the URL, and returns it. Typing changes the URL at once, so no input is lost. */
    refresh() {
      const text = route().get('find') ?? '';
      if (element.value !== text) element.value = text;
      return text;
    },
  };
}

/**
 * Returns a link that changes the current page, and looks like a button.
 * @param {string} text
 * @param {Record<string, string | number | null> | null} changes Null disables it.
 * @param {boolean} isCurrent
 */
export const button = (text, changes, isCurrent = false) => html('a', {
  class: 'button',
  href: changes && changed(changes),
  role: !changes && 'link',
  'aria-disabled': !changes && 'true',
  'aria-current': isCurrent && 'true',
  'data-key': text,
}, text);

/**
 * @param {string} label
 * @param {Child[]} buttons
 */
export const buttonGroup = (label, ...buttons) =>
  html('span', {class: 'group', role: 'group', 'aria-label': label}, ...buttons);

/**
 * Returns the links to the previous and the next rows, if there are any.
 * @param {number} from
 * @param {number} count
 */
export const pager = (from, count) => (count > PAGE || from > 0) && html('div', {class: 'controls pager'},
  html('span', {class: 'quiet'}, from < count && `${whole(from + 1)} to ${whole(Math.min(from + PAGE, count))} of ${whole(count)}`),
  buttonGroup('Pages',
    button('Previous', from > 0 ? {from: Math.max(0, Math.min(from, count) - PAGE)} : null),
    button('Next', from + PAGE < count ? {from: from + PAGE} : null)));
