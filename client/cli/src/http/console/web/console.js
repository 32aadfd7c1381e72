// The read-only web console. Chooses the page for the URL, and refreshes it while it is visible.
/** @import {Overview, Page, Tone} from './types' */
import {describe, NotFoundError, probe, read} from './api.js';
import {bookiePage} from './bookie-page.js';
import {consumersPage} from './consumers-page.js';
import {update} from './dom.js';
import {clock, DOT} from './format.js';
import {ledgerPage} from './ledger-page.js';
import {ledgersPage} from './ledgers-page.js';
import {route} from './links.js';
import {logPage} from './log-page.js';
import {logsPage} from './logs-page.js';
import {overviewPage} from './overview-page.js';
import {health, problem, problems} from './problems.js';

const INTERVAL_MIN_MS = 1000;
const INTERVAL_MAX_MS = 5000;
const PROBE_INTERVAL_MS = 1000;

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {{key: string, page: Page} | null} */
let current = null;
/** @type {Overview | null} */
let overview = null;
/** @type {string | null} Why the last refresh of the page has failed. */
let pageError = null;
/** @type {string | null} The parameter `from` of the rows that are shown. */
let shownFrom = null;
/** @type {string | undefined} The id of the cluster that the page shows. */
let cluster;
let refreshing = new AbortController();
let timer = 0;

/**
 * Returns what the URL names: a key that identifies the page, the id of its link in the navigation, and its constructor.
 * @returns {{key: string, section: string, create: () => Page}}
 */
function destination() {
  const [log, ledger, bookie] = ['log', 'ledger', 'bookie'].map((name) => route().get(name));
  if (log !== null) return {key: `log=${log}`, section: 'to-logs', create: () => logPage(log)};
  if (ledger !== null) return {key: `ledger=${ledger}`, section: 'to-ledgers', create: () => ledgerPage(ledger)};
  if (bookie !== null) return {key: `bookie=${bookie}`, section: 'to-cluster', create: () => bookiePage(bookie)};
  if (route().has('logs')) return {key: 'logs', section: 'to-logs', create: logsPage};
  if (route().has('ledgers')) return {key: 'ledgers', section: 'to-ledgers', create: ledgersPage};
  if (route().has('consumers')) return {key: 'consumers', section: 'to-consumers', create: consumersPage};
  return {key: 'cluster', section: 'to-cluster', create: overviewPage};
}

/** Returns the page for the URL. A change of its parameters keeps the page. */
function currentPage() {
  const {key, section, create} = destination();
  if (current?.key === key) return current.page;
  const page = create();
  byId('page').replaceChildren(page.element);
  byId('page').className = '';
  if (current) {
    byId('page').focus({preventScroll: true});
    scrollTo(0, 0);
  }
  document.title = `${page.title}${DOT}Inkfast`;
  for (const link of document.querySelectorAll('nav a')) link.ariaCurrent = link.id === section ? 'page' : null;
  [current, pageError] = [{key, page}, null];
  shownFrom = route().get('from');
  return page;
}

/** @type {(tone: Tone, text: string) => void} */
function showHealth(tone, text) {
  byId('health').className = `tag ${tone}`;
  update(byId('health'), text);
}

/** @param {Overview} known */
function showStatus(known) {
  showHealth(...health(known));
  byId('problems').classList.toggle('pinned', pageError !== null);
  update(byId('problems'), pageError !== null && problem('bad', `Cannot show this page: ${pageError}`), ...problems(known));
  update(byId('updated'), known.metastore && `Cluster ${known.metastore.cluster.slice(0, 8)}${DOT}`, `updated ${clock(known.checked_at_ms)} UTC`);
}

/** @param {unknown} error Why the daemon has sent no overview. */
function showDisconnected(error) {
  overview = null;
  showHealth('bad', 'No connection');
  byId('page').classList.add('stale');
  byId('problems').classList.add('pinned');
  update(byId('problems'), problem('bad', `This page is out of date: ${describe(error)}. The page retries automatically.`));
}

/** Shows the first row of a list after a change of its page. The links that change it are below the last row. */
function scrollToNewRows() {
  if (route().get('from') === shownFrom) return;
  shownFrom = route().get('from');
  const list = document.querySelector('.card:has(> .pager)');
  list?.querySelector('.scroll')?.scrollTo(0, 0);
  if (list && list.getBoundingClientRect().top < 0) list.scrollIntoView();
}

/**
 * @param {boolean} isNavigation Whether the last overview will do.
 * @param {AbortSignal} signal
 */
async function show(isNavigation, signal) {
  let page = currentPage();
  if (!overview || !isNavigation) overview = await read('overview', {}, signal);
  const previousCluster = cluster;
  cluster = overview.metastore?.cluster ?? cluster;
  if (previousCluster && cluster !== previousCluster) {
    // Another cluster has the same ids for other logs and ledgers.
    current = null;
    page = currentPage();
  }
  showStatus(overview);
  try {
    await page.refresh(overview, signal);
    signal.throwIfAborted();
    pageError = null;
    // While the daemon cannot read the cluster, it responds with its last scan.
    byId('page').className = overview.error === null ? '' : 'stale';
    scrollToNewRows();
  } catch (error) {
    signal.throwIfAborted();
    pageError = describe(error);
    // The page still has the result of its last refresh.
    byId('page').className = error instanceof NotFoundError ? 'gone' : 'stale';
  }
  showStatus(overview);
}

/** @param {boolean} isNavigation */
async function refresh(isNavigation) {
  clearTimeout(timer);
  refreshing.abort();
  refreshing = new AbortController();
  const {signal} = refreshing;
  try {
    await show(isNavigation, signal);
  } catch (error) {
    if (signal.aborted) return;
    showDisconnected(error);
  }
  const interval = Math.min(Math.max((overview?.check_interval_ms ?? 0) / 2, INTERVAL_MIN_MS), INTERVAL_MAX_MS);
  // A hidden page sends no requests, so the daemon slows down too.
  if (!document.hidden) timer = setTimeout(() => refresh(false), interval);
}

/** Notices a hung daemon. A refresh cannot do that in time, because the daemon may be waiting for the cluster. */
async function watchDaemon() {
  try {
    if (overview && !document.hidden) await probe();
  } catch (error) {
    showDisconnected(error);
    // This aborts the running refresh, which would show the last overview again. The new one waits for the daemon.
    refresh(false);
  }
  setTimeout(watchDaemon, PROBE_INTERVAL_MS);
}

addEventListener('hashchange', () => refresh(true));
document.addEventListener('visibilitychange', () => document.hidden || refresh(false));
refresh(false);
watchDaemon();
