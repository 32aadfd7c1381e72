// Searches and pages of the lists.
import assert from 'node:assert/strict';
import {after, afterEach, before, test} from 'node:test';

import {open, showsTexts, startBrowser, startCluster} from './harness.js';

const LONG_NAME = 'a-namespace-whose-name-is-too-long-for-its-column';

let cluster, browser, page;

before(async () => {
  [cluster, browser] = await Promise.all([startCluster('start', 'cluster'), startBrowser()]);
  // These are the ledgers 0 to 4.
  for (const namespace of ['prod', 'prod-eu', LONG_NAME, 'shard-1']) cluster.run(['ledger', 'write', '--namespace', namespace], 'entry\n');
  cluster.run(['log', 'write', 'products'], 'record\n');
});
afterEach(async () => {
  assert.deepEqual(page.errors, []);
  await page.close();
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const lists = (ids) => showsTexts(page, '[aria-label=Ledgers] td:first-child', ids.map(String));

/** Opens a page, and changes the responses of one endpoint. */
async function openChanged(fragment, path, change) {
  page = await open(browser, 'about:blank');
  await page.route((url) => url.pathname === path, async (route) => {
    const url = new URL(route.request().url());
    const from = Number(url.searchParams.get('from'));
    url.searchParams.delete('from');
    const json = await (await fetch(url)).json();
    change(json, from);
    await route.fulfill({json});
  });
  await page.goto(`${cluster.url}/${fragment}`);
}

test('a search for an id lists that ledger before those whose names match', async () => {
  page = await open(browser, `${cluster.url}/#ledgers`);
  await page.getByRole('searchbox').fill('2');
  await lists([2]);
  await page.getByRole('searchbox').fill('1');
  await lists([1, 3]);
});

test('the link of a namespace lists it alone', async () => {
  page = await open(browser, `${cluster.url}/#ledgers`);
  await page.getByRole('searchbox').fill('prod');
  await lists([4, 1, 0]);
  await page.getByRole('link', {name: 'prod', exact: true}).click();
  await lists([0]);
  await page.getByText('1 ledger in the namespace prod').waitFor();
  await page.getByRole('link', {name: 'All namespaces'}).click();
  await lists([4, 3, 2, 1, 0]);
});

test('the filters of the ledgers fit into a narrow window', async () => {
  page = await open(browser, `${cluster.url}/#ledgers`, {viewport: {width: 700, height: 900}});
  await lists([4, 3, 2, 1, 0]);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 700);
});

for (const list of ['ledgers', 'logs', 'consumers']) {
  test(`the search box of the ${list} follows the history while it has the focus`, async () => {
    page = await open(browser, `${cluster.url}/#${list}&find=first`);
    const box = page.getByRole('searchbox');
    const holds = (text) => page.waitForFunction((wanted) => document.activeElement.value === wanted, text);
    await box.focus();
    await holds('first');
    await page.goto(`${cluster.url}/#${list}`);
    await holds('');
    await box.pressSequentially('second');
    await holds('second');
    await page.goBack();
    await holds('first');
  });
}

test('Next shows the first row of the new page', async () => {
  await openChanged('#ledgers', '/ledgers', (json, from) => {
    json.count = 150;
    json.ledgers = Array.from({length: 50}, (_, index) => ({...json.ledgers[0], ledger: 149 - from - index}));
  });
  await page.getByRole('link', {name: 'Next'}).click();
  await page.getByText('51 to 100 of 150').waitFor();
  const {y: top} = await page.getByRole('link', {name: '99', exact: true}).boundingBox();
  assert(top >= 0 && top < 900, `the first row is at ${top}`);
});

test('Next shows the first row of a table that scrolls by itself', async () => {
  const {bookies} = await (await fetch(`${cluster.url}/overview`)).json();
  await openChanged(`#bookie=${bookies[0].id}`, '/bookie', (json, from) => {
    json.ledger_count = 150;
    json.ledgers = Array.from({length: 50}, (_, index) => ({ledger: 149 - from - index, log: null, bytes: 1}));
  });
  await page.getByRole('link', {name: '100', exact: true}).scrollIntoViewIfNeeded();
  await page.getByRole('link', {name: 'Next'}).click();
  await page.getByText('51 to 100 of 150').waitFor();
  assert.equal(await page.getByRole('region', {name: 'Ledgers'}).evaluate((table) => table.scrollTop), 0);
});

test('a name that is cut off has a tooltip', async () => {
  const cutOff = () => page.evaluate(() => [...document.querySelectorAll('main *')]
    .filter((it) => getComputedStyle(it).textOverflow === 'ellipsis' && it.scrollWidth > it.clientWidth).map((it) => it.title));
  await openChanged('#ledgers', '/log', ({log}) => Object.assign(log, {open: true, announcement: LONG_NAME}));
  await page.setViewportSize({width: 800, height: 900});
  await lists([4, 3, 2, 1, 0]);
  assert.deepEqual(await cutOff(), [LONG_NAME]);
  await page.getByRole('link', {name: 'products'}).click();
  await page.locator('.figures').waitFor();
  assert.deepEqual(await cutOff(), [LONG_NAME]);
});

test('the ledgers that bookies are missing entries of have a list of their own', async () => {
  const text = 'bookies are missing entries of 2 ledgers (ledger 0, ledger 1): wait until they have caught up';
  await openChanged('', '/overview', (json) => {
    json.findings = [{code: 'replicas_incomplete', severity: 'unhealthy', text, logs: []}];
  });
  assert.equal(await page.locator('#problems').getByRole('link', {name: '2 ledgers'}).getAttribute('href'), '#ledgers&only=incomplete');
});
