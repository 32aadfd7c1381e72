// The writers of a log on a timeline.
/** @import {Takeover} from './types' */
import {html} from './dom.js';
import {dateTime, duration, UNKNOWN, whole} from './format.js';
import {changed} from './links.js';
import {card, table} from './widgets.js';

/** How many of the latest takeovers are shown. */
const SHOWN_MAX = 50;

/**
 * @param {Takeover[]} all The oldest first.
 * @param {number} now
 * @param {'leading' | 'closed' | 'gone'} lastWriter
 */
export function takeoverCard(all, now, lastWriter) {
  const terms = all.map((it, index) => ({
    ...it,
    lasted: Math.max(0, (all[index + 1]?.time_ms ?? now) - it.time_ms),
    color: index % 2 ? 'second' : 'first',
  })).slice(-SHOWN_MAX);
  const spans = terms.map((it) => html('span', {class: it.color, style: `flex-grow: ${it.lasted + 1};`, title: `epoch ${it.epoch}, ${began(it)} UTC`},
    html('span', {}, `epoch ${it.epoch}`)));
  return card('Takeovers', all.length > SHOWN_MAX ? `the last ${SHOWN_MAX} of ${whole(all.length)}` : 'in the retained segments',
    html('div', {class: 'timeline', 'aria-hidden': 'true'}, ...spans),
    html('div', {class: 'axis quiet'}, html('span', {}, `${dateTime(terms[0]?.time_ms)} UTC`), html('span', {}, 'now')),
    html('div', {class: 'few'}, table('Takeovers', [
      {head: 'Epoch', cell: (it) => String(it.epoch)},
      {head: 'Time (UTC)', cell: began},
      {head: 'Client', kind: 'wide name', cell: (it) => it.writer ?? UNKNOWN},
      {head: 'Until the next', kind: 'wide number', cell: (it) => (it === terms.at(-1) && lastWriter !== 'leading' ? lastWriter : duration(it.lasted))},
      {head: 'From position', kind: 'number', cell: (it) =>
        html('a', {href: changed({at: it.position, time: null, follow: null})}, whole(it.position))},
    ], terms.toReversed())));
}

/** @param {Takeover} takeover */
const began = ({trimmed, time_ms: time}) => `${trimmed ? 'before ' : ''}${dateTime(time)}`;
