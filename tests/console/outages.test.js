// An open page while daemons hang, restart, join and stop. Each test has a cluster of its own.
import assert from 'node:assert/strict';
import {once} from 'node:events';
import {mkdtempSync, rmSync} from 'node:fs';
import {createServer} from 'node:net';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {after, afterEach, before, test} from 'node:test';

import {open, showsTexts, startBrowser, startCluster} from './harness.js';

let cluster, browser, page;

before(async () => {
  browser = await startBrowser();
});
afterEach(async () => {
  cluster.thaw();
  await Promise.all([page.close(), cluster.stop()]);
  assert.deepEqual(page.errors, []);
});
const directory = mkdtempSync(join(tmpdir(), 'inkfast-console-'));
after(async () => {
  await browser?.close();
  rmSync(directory, {recursive: true});
});

const shows = (selector, texts) => showsTexts(page, selector, texts);
const colorFilter = () => page.locator('#page').evaluate((element) => getComputedStyle(element).filter);
const untilCurrent = () => page.locator('body:has(#health.good) #page:not(.stale) a.daemon.good').first().waitFor();

test('a hung daemon turns a scrolled page stale within five seconds', async () => {
  cluster = await startCluster('start', 'cluster');
  page = await open(browser, cluster.url, {viewport: {width: 1360, height: 400}});
  await untilCurrent();
  await page.getByText('Busiest logs').scrollIntoViewIfNeeded();
  assert(await page.evaluate(() => scrollY > 200));

  cluster.freeze();
  const warning = page.getByText(/^This page is out of date: the daemon at \S+ has not responded within 3 s\. Check whether it hangs/);
  await warning.waitFor({timeout: 5000});
  const {y: top} = await warning.boundingBox();
  assert(top >= 0 && top < 100, `the warning is at ${top}`);
  assert.equal(await colorFilter(), 'grayscale(1)');
  assert.equal(await page.locator('#health').innerText(), 'No connection');

  cluster.thaw();
  await untilCurrent();
  assert.equal(await colorFilter(), 'none');
});

test('a page continues after a restart, and a port that is taken is replaced', async (context) => {
  const start = () => startCluster('start', 'cluster', '--dir', directory);
  cluster = await start();
  const {url} = cluster;
  page = await open(browser, url);
  await untilCurrent();
  await cluster.stop();
  await page.getByText(/^This page is out of date: cannot connect to the daemon at \S+ Check that it is running/).waitFor();
  assert.equal(await colorFilter(), 'grayscale(1)');

  cluster = await start();
  assert.equal(cluster.url, url);
  cluster.run(['log', 'write', 'after the restart'], 'record\n');
  await page.getByRole('link', {name: 'after the restart'}).waitFor();
  await untilCurrent();

  await page.goto('about:blank');
  await cluster.stop();
  const occupant = createServer().listen(Number(new URL(url).port), '127.0.0.1');
  context.after(() => occupant.close());
  await once(occupant, 'listening');
  cluster = await start();
  assert.notEqual(cluster.url, url);
});

test('a page is gray while its daemon cannot read the cluster', async () => {
  cluster = await startCluster('start', 'cluster');
  page = await open(browser, cluster.url);
  await untilCurrent();
  await page.route((url) => url.pathname === '/overview', async (route) => {
    await route.fulfill({json: {...await (await route.fetch()).json(), error: 'no quorum'}});
  });
  await page.locator('#page.stale').waitFor();
  await page.unrouteAll({behavior: 'wait'});
  await untilCurrent();
});

test('a new bookie is never reported as unavailable', async () => {
  cluster = await startCluster('start', 'cluster', '--controlled');
  page = await open(browser, cluster.url);
  await untilCurrent();
  // A bookie registers within a moment, so it takes several for a sample to fall into one.
  const added = 12;
  for (let count = 0; count < added; count++) assert.match(await cluster.control('add'), /^ok/);
  await page.locator('.events li', {hasText: 'is running'}).nth(added - 1).waitFor();
  assert.deepEqual(await page.locator('.events li.bad').allInnerTexts(), []);
});

test('short-lived writers cause no report of missing entries', async () => {
  cluster = await startCluster('start', 'cluster');
  page = await open(browser, cluster.url);
  await untilCurrent();
  const codes = new Set();
  await page.route((url) => url.pathname === '/overview', async (route) => {
    const json = await (await route.fetch()).json();
    for (const {code} of json.findings) codes.add(code);
    await route.fulfill({json});
  });

  for (let count = 0; count < 30; count++) {
    const writer = cluster.start(['ledger', 'write']);
    writer.stdin.end('entry\n');
    assert.deepEqual(await once(writer, 'exit'), [0, null]);
  }
  // The page shows this ledger only after a sample of all the others.
  cluster.run(['ledger', 'write', '--leave-open'], 'entry\n');
  await page.locator('body:has(#health.good)').getByRole('link', {name: '1 abandoned ledger'}).waitFor();
  await page.unrouteAll({behavior: 'wait'});
  assert(!codes.has('replicas_incomplete'), [...codes].join());
});

test('a problem leads to just the ledgers that cannot be read', async () => {
  cluster = await startCluster('start', 'cluster', '--controlled');
  cluster.run(['bookie', 'repairs', '--delay', '1h']);
  cluster.run(['ledger', 'write'], 'entry\n');
  cluster.run(['ledger', 'write', '--ensemble', '1', '--write-quorum', '1', '--ack-quorum', '1'], 'entry\n');
  cluster.run(['status', '--wait', '2m']);
  const [bookie] = JSON.parse(cluster.run(['ledger', 'show', '1', '-o', 'json'])).fragments[0].bookies;
  const [, index] = (await cluster.control(`index ${bookie}`)).split(' ');
  assert.equal(await cluster.control(`stop ${index}`), 'ok');

  page = await open(browser, `${cluster.url}/#ledgers`);
  await shows('td .tag', ['unreadable', 'under-replicated', 'under-replicated']);
  await page.locator('#problems li', {hasText: 'cannot be read'}).getByRole('link', {name: '1 ledger', exact: true}).click();
  await shows('td:first-child', ['1']);
  await page.getByRole('link', {name: 'Incomplete'}).click();
  await page.getByText('No ledger matches').waitFor();
  await page.goto(`${cluster.url}/#ledger=1`);
  await shows('h1 ~ .tag', ['closed', 'unreadable', 'under-replicated']);
});
