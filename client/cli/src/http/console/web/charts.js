// A row of charts over the history that the daemon has recorded.
/** @import {ChartOptions} from './chart.js' */
/** @import {Overview, Point} from './types' */
import {read} from './api.js';
import {Chart} from './chart.js';
import {html, update} from './dom.js';
import {latency} from './format.js';
import {numberInRoute} from './links.js';
import {button, buttonGroup, heading, note} from './widgets.js';

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;

/**
 * Returns the chart of two series `NAME_p50_ms` and `NAME_p99_ms`.
 * @param {string} title
 * @param {string} name
 * @returns {ChartOptions}
 */
export const latencyChart = (title, name) => ({title, format: latency, lines: [
  {series: `${name}_p50_ms`, label: 'p50', color: 'first'},
  {series: `${name}_p99_ms`, label: 'p99', color: 'third', keepsPeaks: true},
]});

/**
 * @param {string} title
 * @param {ChartOptions[]} options
 * @param {string | null} bookie Null for the whole cluster.
 */
export function chartRow(title, options, bookie) {
  const charts = options.map((it) => new Chart(it));
  const [head, foot] = [html('div'), html('div')];
  /** @type {Record<string, Point[]>} */
  const series = {};

  /**
   * @param {Overview} overview
   * @param {AbortSignal} signal
   */
  async function refresh({now_ms: now, continuous}, signal) {
    const ends = Object.values(series).map((points) => points.at(-1)?.[0] ?? 0);
    const added = await read('history', {bookie, since_ms: ends.length ? Math.min(...ends, now) : 0}, signal);
    for (const [name, points] of Object.entries(added)) {
      const end = points[0]?.[0] ?? Infinity;
      series[name] = [...(series[name] ?? []).filter(([time]) => time >= now - HOUR_MS && time < end), ...points];
    }
    const recorded = now - Math.min(now, ...Object.values(series).map((points) => points[0]?.[0] ?? now));
    const minutes = numberInRoute('minutes');
    const range = Math.min(Math.max(minutes ? minutes * MINUTE_MS : recorded, MINUTE_MS / 2), HOUR_MS);
    charts.forEach((chart) => chart.show(series, now - range, now));
    update(head, heading(title, buttonGroup('Time range',
      button('Auto', {minutes: null}, !minutes),
      ...[5, 15, 60].map((it) => button(it === 60 ? '1 h' : `${it} min`, {minutes: it}, minutes === it)))));
    update(foot, !continuous &&
      note('A bookie records only while its console is open. The console of a metastore member has the last hour.'));
  }

  const element = html('section', {}, head, html('div', {class: 'charts'}, ...charts.map((it) => it.element)), foot);
  return {element, refresh};
}
