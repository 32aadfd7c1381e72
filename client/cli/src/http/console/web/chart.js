// A line chart with axes. The pointer and the arrow keys show the values at a time.
/** @import {Point} from './types' */
import {html, svg, update} from './dom.js';
import {clock} from './format.js';
import {runs, thinned, timeTicks, valueTicks} from './series.js';

/**
 * @typedef {object} ChartOptions
 * @property {string} title
 * @property {(value: number | null | undefined) => string} format
 * @property {{series: string, label?: string, color: string, keepsPeaks?: boolean}[]} lines
 * @property {boolean} [isBytes]
 */

const MARGIN = {top: 8, right: 6, bottom: 20};
const LABEL_CHARACTER_PX = 6.3;
const POINT_PX = 2;
/** The space for a label of the time axis. Short ranges have labels with seconds. */
const timeLabelPx = (/** @type {number} */ rangeMs) => (rangeMs < 240_000 ? 64 : 44);

export class Chart {
  #options;
  #caption = html('figcaption');
  #drawing = svg('svg', {'aria-hidden': 'true'});
  #tooltip = html('div', {class: 'tooltip', role: 'status'});
  #plot;
  /** @type {{series: Record<string, Point[]>, from: number, to: number}} */
  #data = {series: {}, from: 0, to: 1};
  /** @type {Point[][]} The points of each line, as drawn. */
  #points = [];
  /** @type {number | null} The time whose values are shown. */
  #cursor = null;
  #left = 0;

  /** @param {ChartOptions} options */
  constructor(options) {
    this.#options = options;
    const label = `Chart of ${options.title}. The arrow keys show its values.`;
    const plot = html('div', {class: 'plot', tabindex: 0, role: 'group', 'aria-label': label}, this.#drawing, this.#tooltip);
    this.#plot = plot;
    this.element = html('figure', {class: 'card'}, this.#caption, plot);
    plot.onpointermove = plot.onpointerdown = (event) => this.#onPointer(event);
    plot.onpointerleave = (event) => event.pointerType === 'touch' || this.#moveCursor(null);
    plot.onblur = () => this.#moveCursor(null);
    plot.onkeydown = (event) => this.#onKey(event);
    new ResizeObserver(() => this.#draw()).observe(plot);
  }

  /**
   * @param {Record<string, Point[]>} series
   * @param {number} from
   * @param {number} to
   */
  show(series, from, to) {
    this.#data = {series, from, to};
    const {title, lines, format} = this.#options;
    const latest = lines.map((line) => html('span', {class: line.color},
      line.label ? html('small', {}, line.label) : null, format(series[line.series]?.at(-1)?.[1])));
    update(this.#caption, html('span', {}, title), html('span', {class: 'value'}, ...latest));
    this.#draw();
  }

  /** @param {PointerEvent} event */
  #onPointer({clientX}) {
    const {left, width} = this.#plot.getBoundingClientRect();
    const {from, to} = this.#data;
    this.#moveCursor(from + ((clientX - left - this.#left) / (width - this.#left - MARGIN.right)) * (to - from));
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const points = this.#points[0] ?? [];
    const [at, last] = [this.#cursorIndex(), points.length - 1];
    /** @type {Record<string, number>} */
    const moves = {ArrowLeft: at < 0 ? last : Math.max(0, at - 1), ArrowRight: at < 0 ? last : Math.min(at + 1, last), Home: 0, End: last, Escape: -1};
    if (!(event.key in moves)) return;
    event.preventDefault();
    this.#moveCursor(points[moves[event.key]]?.[0] ?? null);
  }

  /** @param {number | null} time */
  #moveCursor(time) {
    this.#cursor = time;
    this.#draw();
  }

  /** Returns the index of the point that is nearest to the cursor, or -1. */
  #cursorIndex() {
    const cursor = this.#cursor;
    const distances = cursor === null ? [] : (this.#points[0] ?? []).map(([time]) => Math.abs(time - cursor));
    return distances.indexOf(Math.min(...distances));
  }

  #draw() {
    const {clientWidth: width, clientHeight: height} = this.#plot;
    const {series, from, to} = this.#data;
    if (width === 0 || from === 0) return;
    const {lines, format, isBytes} = this.#options;
    this.#points = lines.map((line) => thinned((series[line.series] ?? []).filter(([time]) => time >= from),
      ((to - from) * POINT_PX) / width, line.keepsPeaks ?? false));
    const most = Math.max(0, ...this.#points.flat().map(([, value]) => value ?? 0));
    const ticks = valueTicks(isBytes ? Math.max(most, 2) : most, isBytes ? 1024 : 1000);
    const labels = ticks.map((tick) => (tick === 0 ? '0' : format(tick).replace('/s', '')));
    const left = (this.#left = 8 + Math.max(...labels.map(({length}) => length)) * LABEL_CHARACTER_PX);
    const [right, bottom] = [width - MARGIN.right, height - MARGIN.bottom];
    const x = (/** @type {number} */ time) => round(left + ((time - from) / (to - from)) * (right - left));
    const y = (/** @type {number} */ value) => round(bottom - (value / ticks[ticks.length - 1]) * (bottom - MARGIN.top));
    const labelPx = timeLabelPx(to - from);
    // A label is centred on its time, and must not be cut off by either edge.
    const times = timeTicks(from, to, (right - left) / labelPx).filter((time) => labelPx / 2 <= x(time) && x(time) <= width - labelPx / 2);
    const hasSeconds = times.some((time) => time % 60_000 !== 0);
    const at = this.#cursorIndex();
    const marked = at < 0 ? [] : this.#points.map((points) => points[at]);
    update(this.#drawing,
      ...ticks.flatMap((tick, index) => [
        svg('line', {class: 'grid', x1: left, x2: right, y1: y(tick), y2: y(tick)}),
        svg('text', {x: left - 6, y: y(tick) + 4, 'text-anchor': 'end'}, labels[index])]),
      ...times.map((time) =>
        svg('text', {x: x(time), y: height - 3, 'text-anchor': 'middle'}, clock(time).slice(0, hasSeconds ? 8 : 5))),
      ...lines.map(({color}, index) => curve(color, runs(this.#points[index]).map((run) => run.map(([time, value]) => [x(time), y(value)])), bottom)),
      at >= 0 && svg('line', {class: 'cursor', x1: x(marked[0][0]), x2: x(marked[0][0]), y1: MARGIN.top, y2: bottom}),
      ...marked.map(([time, value], index) => value !== null && svg('circle', {class: lines[index].color, cx: x(time), cy: y(value), r: 3.5})));
    this.#showValues(marked, at >= 0 && x(marked[0][0]) > width / 2);
  }

  /**
   * @param {Point[]} marked
   * @param {boolean} isLeft
   */
  #showValues(marked, isLeft) {
    const {lines, format} = this.#options;
    this.#tooltip.classList.toggle('left', isLeft);
    update(this.#tooltip,
      marked.length > 0 && html('div', {class: 'quiet'}, `${clock(marked[0][0])} UTC`),
      ...marked.map(([, value], index) =>
        html('div', {}, `${lines[index].label ?? ''} ${value === null ? 'no data' : format(value)}`.trim())));
  }
}

/** @param {number} pixels */
const round = (pixels) => Math.round(pixels * 10) / 10;

/**
 * @param {string} color
 * @param {number[][][]} parts Runs of coordinates.
 * @param {number} bottom
 */
function curve(color, parts, bottom) {
  const area = parts.map((run) => `M${run[0][0]},${bottom}L${run.join('L')}V${bottom}Z`);
  // A line of no length shows a single point.
  const line = parts.map((run) => `M${run.join('L')}h0`);
  return svg('g', {class: color}, svg('path', {class: 'area', d: area.join('')}), svg('path', {class: 'line', d: line.join('')}));
}
