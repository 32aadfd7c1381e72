// The daemon's findings, with links to the bookies, members, logs and ledgers that they name.
/** @import {Child, Finding, Overview, Tone} from './types' */
import {html} from './dom.js';
import {clock, counted} from './format.js';
import {
  bookieAddress, bookieName, INCOMPLETE_LEDGERS, ledgerLink, link, logLink, memberAddress, MISPLACED_LEDGERS,
  UNDER_REPLICATED_LEDGERS, UNREADABLE_LEDGERS,
} from './links.js';

/** How late a check may be before its result no longer counts as healthy. */
const OUTDATED_MS = 10_000;
/** How much older than the health a scan may be before the page gives its time. */
const OLD_SCAN_MS = 30_000;
/** The list of the ledgers that a finding counts, by its code. The other findings count under-replicated ledgers. */
const LEDGER_LISTS = new Map([
  ['ledger_unreadable', UNREADABLE_LEDGERS],
  ['replicas_incomplete', INCOMPLETE_LEDGERS],
  ['placement_violated', MISPLACED_LEDGERS],
  ['placement_improvable', MISPLACED_LEDGERS],
]);

/**
 * Sums up the findings. The page adds no judgement of its own.
 * @param {Overview} overview
 * @returns {[Tone, string]}
 */
export function health({findings, error, checked_at_ms: checkedAt, now_ms: now, check_interval_ms: interval, restoring_logs: restoring}) {
  const problems = findings.filter(({severity}) => severity === 'unhealthy').length;
  if (error !== null) return ['bad', 'Unavailable'];
  if (checkedAt === null) return ['plain', 'Loading'];
  if (problems > 0) return ['bad', counted(problems, 'problem')];
  if (now - checkedAt > 2 * interval + OUTDATED_MS) return ['warn', 'Outdated'];
  if (restoring > 0) return ['warn', 'Restore unfinished'];
  return findings.length > 0 ? ['warn', `Healthy, ${counted(findings.length, 'warning')}`] : ['good', 'Healthy'];
}

/**
 * @param {Tone} tone
 * @param {Child[]} text
 */
export const problem = (tone, ...text) => html('li', {class: tone}, ...text);

/** @param {Overview} overview */
export function problems({findings, error, scan_error: scanError, surveyed_at_ms: scannedAt, checked_at_ms: checkedAt, bookies, metastore}) {
  const daemons = new Map([
    ...(metastore?.members ?? []).map(({address}) => pair(address, memberAddress(address))),
    ...bookies.flatMap((it) => [pair(it.id, bookieAddress(it.id)), pair(bookieName(it), bookieAddress(it.id))]),
  ]);
  const stale = scannedAt === null ? '' : `. Bookies and logs are shown as of ${clock(scannedAt)} UTC.`;
  const isOld = scannedAt !== null && checkedAt !== null && checkedAt - scannedAt > OLD_SCAN_MS;
  return [
    ...findings.map((it) => problem(it.severity === 'unhealthy' ? 'bad' : 'warn', ...summarized(it, daemons))),
    error === null && scanError && problem('warn', `Cannot scan the ledgers: ${scanError}`),
    error === null && !scanError && scannedAt === null && problem('info', 'The first scan of the cluster is running.'),
    error === null && isOld && problem('info', `Sizes, lists and progress are shown as of ${clock(scannedAt)} UTC.`),
    error !== null && problem('bad', `Cannot read the state of the cluster: ${error}${stale}`),
  ];
}

/**
 * Folds the advice that follows the statement of a finding.
 * @param {Finding} finding
 * @param {Map<string, string>} daemons
 */
function summarized(finding, daemons) {
  // Fewer words before the colon are only the subject.
  const [, statement = finding.text, advice] = finding.text.match(/^((?:\S*[^\s:] ){4,}?\S+?)(?<!\([^)]*): (.+)$/) ?? [];
  return [
    ...linked({...finding, text: statement}, daemons),
    advice !== undefined && html('details', {}, html('summary', {}, 'What to do'), html('p', {}, ...linked({...finding, text: advice}, daemons))),
  ];
}

/** @type {(name: string, href: string) => [string, string]} */
const pair = (name, href) => [name, href];

/**
 * @param {Finding} finding
 * @param {Map<string, string>} daemons The pages of daemons, by their names.
 * @returns {Child[]}
 */
function linked({code, text, logs}, daemons) {
  const names = logs.toSorted((one, other) => other.length - one.length).map((it) => it.replace(/[\\^$.*+?()[\]{}|/]/g, '\\$&'));
  const parts = [
    ...(names.length > 0 ? [`(?<=\\blog )(?:${names.join('|')})`] : []),
    '`[^`]+`',
    '\\d+ under-replicated ledgers?',
    '(?<=entries of |violated for |exists for )\\d+ ledgers?',
    '(?<=\\bledger )\\d+\\b',
    // An address or an id, without the punctuation after it.
    '[\\w[][\\w.:\\]-]*\\w',
  ];
  const pieces = text.split(new RegExp(`(${parts.join('|')})`));
  return pieces.map((part, index) => {
    const before = pieces.slice(Math.max(0, index - 2), index).join('');
    const href = daemons.get(part);
    if (logs.includes(part) && before.endsWith('log ')) return logLink(part);
    if (href) return link(href, part);
    if (/^\d+$/.test(part) && before.endsWith('ledger ')) return ledgerLink(part);
    if (/^`.+`$/.test(part)) return html('code', {}, part.slice(1, -1));
    if (/^\d+ .*ledgers?$/.test(part)) return link(LEDGER_LISTS.get(code) ?? UNDER_REPLICATED_LEDGERS, part);
    return index <= 1 && !before ? part.charAt(0).toUpperCase() + part.slice(1) : part;
  });
}
