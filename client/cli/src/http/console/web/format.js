// Formats numbers and times. Times are in UTC, as in the command and in the logs.

/** Stands for a figure that is unknown. */
export const UNKNOWN = '\u2013';
/** Separates facts on one line. */
export const DOT = ' \u00b7 ';

const WHOLE = new Intl.NumberFormat('en-US', {maximumFractionDigits: 0});
const SHORT = new Intl.NumberFormat('en-US', {notation: 'compact', maximumSignificantDigits: 3});
const THREE_DIGITS = new Intl.NumberFormat('en-US', {maximumSignificantDigits: 3});
const BYTE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
/** @type {[number, string][]} */
const TIME_UNITS = [[86_400, 'd'], [3600, 'h'], [60, 'min'], [1, 's']];

/**
 * Extends a format to unknown figures.
 * @param {(value: number) => string} format
 * @returns {(value: number | null | undefined) => string}
 */
const orUnknown = (format) => (value) => (value === null || value === undefined ? UNKNOWN : format(value));

export const whole = orUnknown((value) => WHOLE.format(value));
export const short = orUnknown((value) => SHORT.format(Math.round(value * 100) / 100));
export const percent = orUnknown((share) => `${Math.floor(share * 100)}%`);
export const latency = orUnknown((ms) =>
  (ms < 1000 ? `${THREE_DIGITS.format(ms)} ms` : `${THREE_DIGITS.format(ms / 1000)} s`));

export const bytes = orUnknown((count) => {
  const unit = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), BYTE_UNITS.length - 1);
  const value = count / 1024 ** unit;
  return `${unit === 0 || value >= 100 ? Math.round(value) : THREE_DIGITS.format(value)} ${BYTE_UNITS[unit]}`;
});

export const byteRate = orUnknown((count) => `${bytes(count)}/s`);

/** Formats milliseconds in the two largest units. */
export const duration = orUnknown((ms) => {
  const seconds = Math.round(ms / 1000);
  const index = TIME_UNITS.findIndex(([size]) => seconds >= size);
  if (index < 0) return ms > 0 ? `${Math.ceil(ms)} ms` : '0 s';
  const [[size, unit], smaller] = TIME_UNITS.slice(index);
  const rest = smaller ? Math.floor((seconds % size) / smaller[0]) : 0;
  return `${whole(Math.floor(seconds / size))} ${unit}${rest ? ` ${rest} ${smaller[1]}` : ''}`;
});

/** Formats a Unix time with its milliseconds. A writer's clock may be beyond the range of dates. */
export const timestamp = orUnknown((ms) => new Date(ms).toJSON()?.slice(0, -1).replace('T', ' ') ?? `${ms} ms`);
export const dateTime = orUnknown((ms) => timestamp(ms).replace(/\.\d+$/, ''));
export const clock = orUnknown((ms) => dateTime(ms).slice(-8));

/**
 * @param {number} count
 * @param {string} noun With a regular plural.
 */
export const counted = (count, noun) => `${whole(count)} ${noun}${count === 1 ? '' : 's'}`;

/**
 * Quotes an argument of a command for the shell, if it needs that.
 * @param {string} text
 */
export const shellWord = (text) => (/^[\w./:@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** @param {string} cursor */
export const isArchiver = (cursor) => /^archive-[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/.test(cursor);

/**
 * Names a cursor. That of an archiver keeps the start of the archive's id, because a log can have several archives.
 * @param {string} cursor
 */
export const cursorName = (cursor) => (isArchiver(cursor) ? `Archiver (${cursor.split('-')[1]})` : cursor);
