// The page of one log.
/** @import {LogDetails, Page} from './types' */
import {read} from './api.js';
import {html, update} from './dom.js';
import {byteRate, bytes, counted, cursorName, DOT, duration, isArchiver, shellWord, short, whole} from './format.js';
import {replicaTags} from './log-table.js';
import {recordBrowser} from './records.js';
import {segmentCard} from './segments.js';
import {takeoverCard} from './takeovers.js';
import {bar, card, facts, figures, missedTag, note, notice, table, tag} from './widgets.js';

/**
 * @param {string} name
 * @returns {Page}
 */
export function logPage(name) {
  const [top, records] = [html('div', {class: 'stack'}), recordBrowser(name)];
  /** @type {{details: LogDetails, checkedAt: number | null} | null} */
  let known = null;
  return {
    title: name,
    element: html('div', {class: 'stack'}, top, records.element),
    async refresh(overview, signal) {
      // The daemon reads the log for each request, so the page asks no more often than the cluster is checked.
      if (!known || known.checkedAt !== overview.checked_at_ms || records.isFollowing()) {
        known = {details: await read('log', {name}, signal), checkedAt: overview.checked_at_ms};
      }
      const {details} = known;
      update(top,
        html('div', {class: 'title'}, html('h1', {}, name), details.log.sealed && tag('plain', 'sealed'), ...replicaTags(details.stats)),
        details.stats?.takeover_obstacle ? note(`This log cannot be taken over: ${details.stats.takeover_obstacle}`) : null,
        endNotice(details.log),
        restoreNote(details.log),
        gapNote(details.log),
        details.log.error ? note(`The end and the size are unknown: ${details.log.error}`) : null,
        summary(details),
        html('div', {class: 'columns'}, cursors(details), policy(details)),
        takeoverCard(details.takeovers, overview.now_ms, writerState(details)),
        segmentCard(details, overview.bookies));
      await records.refresh(details, signal);
    },
  };
}

/** @param {LogDetails['log']} log */
function endNotice({log: name, may_be_incomplete: mayBeIncomplete}) {
  if (!mayBeIncomplete) return null;
  return notice('warn', html('strong', {}, 'Later records may be confirmed.'),
    ' If the writer has crashed, the next takeover or ', html('code', {}, `inkfast log roll ${shellWord(name)}`), ' recovers them.');
}

/** @param {LogDetails['log']} log */
function restoreNote({restore}) {
  if (!restore) return null;
  const takeover = restore.locked ? 'fails until it has finished' : 'ends it, and leaves a gap';
  return note(`The restore from the archive has copied ${whole(restore.copied)} of ${whole(restore.records)} records. A takeover ${takeover}.`);
}

/** @param {LogDetails['log']} log */
function gapNote({gaps, gap_at_takeover: isDue, restore}) {
  const sentences = gaps.map(({from, to}) => `The log has a gap from position ${whole(from)}, and continues at ${whole(to)}.`);
  if (isDue && !restore) sentences.push('The log was restored: its next takeover leaves a gap, and retention waits until then.');
  return sentences.length > 0 ? note(sentences.join(' ')) : null;
}

/** @param {LogDetails} details */
function writerState({log, segments}) {
  if (segments.at(-1)?.abandoned) return 'gone';
  return log.open ? 'leading' : 'closed';
}

/** @param {LogDetails} details */
function summary(details) {
  const {log, stats} = details;
  const hasLeader = writerState(details) === 'leading';
  const leader = hasLeader ? log.announcement || log.writer : 'none';
  const writer = `${hasLeader ? '' : 'last '}written by ${log.writer}`;
  return figures([
    ['Leader', leader, `epoch ${log.epoch}${DOT}${writer}`],
    log.next === null ? ['Records', whole(null), `from position ${whole(log.first)}`]
      : ['Records', whole(log.records), log.next > log.first && `positions ${whole(log.first)} to ${whole(log.next - 1)}`],
    ['Size', bytes(log.bytes), counted(log.segments, 'segment')],
    ['Records written/s', short(stats?.records_per_second), byteRate(stats?.bytes_per_second)],
  ]);
}

/** @param {LogDetails} details */
function cursors({cursors: all, log}) {
  if (all.length === 0) return card('Cursors', null, note('No consumer has stored a position.'));
  const sorted = all.toSorted((one, other) => Number(isArchiver(one.cursor)) - Number(isArchiver(other.cursor)) || one.position - other.position);
  return card('Cursors', 'slowest consumer first', table('Cursors', [
    {head: 'Cursor', kind: 'name', cell: (it) => [html('span', {title: it.cursor}, cursorName(it.cursor)),
      missedTag(it.missed), it.holds_retention && tag('warn', 'holds retention')]},
    {head: 'Owner', kind: 'wide quiet clipped', cell: (it) => it.owner},
    {head: 'Consumed', kind: 'wide gauge', cell: (it) => log.records !== null && bar(1 - (it.records_behind ?? 0) / log.records)},
    {head: 'Position', kind: 'number', cell: (it) => whole(it.position)},
    {head: 'Lag', kind: 'number', cell: (it) => whole(it.records_behind)},
  ], sorted));
}

/** @param {LogDetails} details */
function policy({log: {retention}, options, stats}) {
  const limits = retention && [
    retention.age_ms !== null && `for ${duration(retention.age_ms)}`,
    retention.bytes !== null && `up to ${bytes(retention.bytes)}`,
  ].filter(Boolean).join(' and ');
  const rackLoss = `survives the loss of a rack${options.last_segment_survives_rack_loss ? '' : ' from the next takeover on'}`;
  const rules = [options.strict_racks && 'strict racks', options.survive_rack_loss && rackLoss,
    options.group && `group ${options.group}`];
  const archive = [
    stats && stats.archived_before !== null ? `before position ${whole(stats.archived_before)}, ${whole(stats.unarchived_records)} records behind` : 'none',
    retention?.archived_by && `retention waits for ${retention.archived_by}`];
  return card('Policy', null, facts([
    ['Retention', limits ? `${limits}, ${retention?.ignores_cursors ? 'ignores cursors' : 'waits for cursors'}` : 'forever'],
    ['Archive', archive.filter(Boolean).join('; ')],
    ['Replication', `ensemble ${options.ensemble}, write quorum ${options.write_quorum}, ack quorum ${options.ack_quorum}`],
    ['Placement', rules.filter(Boolean).join(', ') || 'across racks where possible'],
    ['Segments', `up to ${bytes(options.segment_bytes)} or ${duration(options.segment_age_ms)}`],
  ]));
}
