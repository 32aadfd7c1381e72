// The arithmetic of charts.
/** @import {Point} from './types' */

const TIME_STEPS_MS = [10, 15, 20, 30, 60, 120, 300, 600, 900, 1200, 1800, 3600].map((seconds) => seconds * 1000);

/**
 * Returns three or four round values, from 0 to at least `most`.
 * @param {number} most
 * @param {number} base 1024 for bytes, otherwise 1000.
 */
export function valueTicks(most, base) {
  const least = (most || 2) / 3;
  const unit = base ** Math.max(0, Math.floor(Math.log(least * 3) / Math.log(base)));
  const power = unit * 10 ** Math.floor(Math.log10(least / unit));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((it) => it >= least) ?? least;
  return Array.from({length: Math.max(2, Math.ceil(most / step)) + 1}, (_, index) => index * step);
}

/**
 * Returns at most `count` round times.
 * @param {number} from
 * @param {number} to
 * @param {number} count
 */
export function timeTicks(from, to, count) {
  const step = TIME_STEPS_MS.find((it) => (to - from) / it <= count) ?? to - from;
  const ticks = [];
  for (let time = Math.ceil(from / step) * step; time <= to; time += step) ticks.push(time);
  return ticks;
}

/**
 * Merges the points within each interval. An interval without a known value stays a gap.
 * @param {Point[]} points
 * @param {number} intervalMs
 * @param {boolean} keepsPeaks Whether to take the maximum instead of the mean.
 * @returns {Point[]}
 */
export function thinned(points, intervalMs, keepsPeaks) {
  /** @type {Map<number, {time: number, values: number[]}>} */
  const groups = new Map();
  for (const [time, value] of points) {
    const key = Math.floor(time / intervalMs);
    const values = groups.get(key)?.values ?? [];
    if (value !== null) values.push(value);
    groups.set(key, {time, values});
  }
  return [...groups.values()].map(({time, values}) => {
    if (values.length === 0) return [time, null];
    return [time, keepsPeaks ? Math.max(...values) : values.reduce((sum, value) => sum + value) / values.length];
  });
}

/**
 * Splits points at the unknown values.
 * @param {Point[]} points
 */
export function runs(points) {
  /** @type {[number, number][][]} */
  const all = [[]];
  for (const [time, value] of points) {
    if (value === null) all.push([]);
    else all[all.length - 1].push([time, value]);
  }
  return all.filter((run) => run.length > 0);
}
