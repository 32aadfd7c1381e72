// The pages of ledgers. The tests share a cluster, and the last one stops bookies.
import assert from 'node:assert/strict';
import {after, afterEach, before, test} from 'node:test';

import {open, startBrowser, startCluster} from './harness.js';

let cluster, browser, page;

before(async () => {
  [cluster, browser] = await Promise.all([startCluster('start', 'cluster', '--http-records', '--bookies', '6', '--controlled'), startBrowser()]);
  cluster.run(['bookie', 'repairs', '--delay', '1h']);
  // These are the ledgers 0, 1 and 2.
  cluster.run(['ledger', 'write'], 'entry\n');
  cluster.run(['ledger', 'write', '--leave-open', '--namespace', 'billing'], 'entry\n');
  cluster.run(['log', 'write', 'new orders'], 'record\n');
});
afterEach(async () => {
  assert.deepEqual(page.errors, []);
  await page.close();
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

/** Waits until the list has these ledgers, in this order. */
const lists = (ids) => page.waitForFunction((wanted) =>
  [...document.querySelectorAll('[aria-label=Ledgers] td:first-child')].map((cell) => cell.textContent).join() === wanted, ids.join());

/** Returns the rows of a fragment's grid, with `#` for a replica. */
const drawing = (name) => page.getByRole('region', {name}).locator('tbody tr').evaluateAll((rows) =>
  rows.map((row) => [...row.querySelectorAll('td')].map((cell) => (cell.querySelector('.replica') ? '#' : '.')).join('')));

/** Opens a page, and changes the responses of one endpoint. */
async function openChanged(fragment, path, change) {
  page = await open(browser, 'about:blank');
  const json = await (await fetch(`${cluster.url}${path}`)).json();
  change(json);
  await page.route((url) => url.pathname === path.split('?')[0], (route) => route.fulfill({json}));
  await page.goto(`${cluster.url}/${fragment}`);
}

test('ledgers are listed newest first, filtered and found', async () => {
  page = await open(browser, cluster.url);
  await page.getByRole('link', {name: 'Ledgers', exact: true}).click();
  await lists([2, 1, 0]);
  await page.getByRole('link', {name: 'Plain'}).press('Enter');
  await lists([1, 0]);
  await page.getByRole('searchbox').fill('bill');
  await lists([1]);
  assert.equal(new URL(page.url()).hash, '#ledgers&only=plain&find=bill');
});

test('the front page lists the plain ledgers before the logs', async () => {
  page = await open(browser, cluster.url);
  const rows = page.getByRole('region', {name: 'Plain ledgers'}).locator('tbody tr');
  await rows.filter({hasText: 'billing'}).waitFor();
  assert.deepEqual(await rows.getByRole('link').allInnerTexts(), ['1', 'billing', '0', 'default']);
  assert.deepEqual((await page.locator('.columns h2').allTextContents()).slice(0, 2), ['Newest plain ledgers', 'Busiest logs']);
  await page.getByRole('link', {name: 'All 3 ledgers'}).click();
  await lists([2, 1, 0]);
});

test('the front page of a cluster with only plain ledgers does not ask for a log', async () => {
  await openChanged('', '/overview', ({totals}) => Object.assign(totals, {logs: 0, busiest_logs: []}));
  await page.getByRole('region', {name: 'Plain ledgers'}).waitFor();
  assert.equal(await page.getByText('Busiest logs').count(), 0);
});

test('the front page leads to an abandoned ledger and its remedy', async () => {
  page = await open(browser, cluster.url);
  await page.getByRole('link', {name: '1 abandoned ledger'}).click();
  await lists([1]);
  await page.getByRole('link', {name: '1', exact: true}).click();
  await page.locator('.notice', {hasText: 'has no writer'}).getByText('inkfast ledger recover 1').waitFor();
});

test('a log says if later records may be confirmed, and it and its ledger link to each other', async () => {
  await openChanged('#ledger=2', '/log?name=new+orders', ({log}) => Object.assign(log, {may_be_incomplete: true}));
  await page.getByRole('link', {name: 'new orders'}).click();
  await page.locator('.notice', {hasText: 'Later records may be confirmed'}).getByText("inkfast log roll 'new orders'").waitFor();
  await page.locator('.note a[href="#ledger=2"]').waitFor();
});

test('a ledger says if later entries may be confirmed', async () => {
  await openChanged('#ledger=1', '/ledger?id=1', ({ledger}) => Object.assign(ledger, {may_be_incomplete: true, writer: 'unknown'}));
  await page.locator('.notice', {hasText: 'Entries after 0 may be confirmed'}).getByText('inkfast ledger recover 1').waitFor();
});

test('a ledger shows its lost entries and its forced end', async () => {
  await openChanged('#ledger=0', '/ledger?id=0', ({ledger}) => Object.assign(ledger, {
    lost_entries: [{first_entry: 0, last_entry: 0, count: 1}],
    forced_end: {by: 'alice', at_ms: 0, doubt: 'two bookies are lost'},
  }));
  await page.getByText(/force-closed by alice.*two bookies are lost/).waitFor();
  await page.getByRole('region', {name: 'Lost entries'}).getByText('0 to 0').waitFor();
  assert.equal(await page.locator('td .replica.lost').count(), 3);
});

test('of 1,000 fragments, a page is drawn', async () => {
  await openChanged('#ledger=0', '/ledger?id=0', ({ledger}) => {
    ledger.fragments = Array.from({length: 1000}, (_, index) => ({...ledger.fragments[0], first_entry: index * 1_000_000}));
    ledger.last_entry = 999_999_999;
  });
  await page.getByText('entries 999,000,000 to 999,999,999').waitFor();
  assert.equal(await page.locator('.stripes').count(), 4);
  await page.getByRole('link', {name: 'Oldest'}).click();
  await page.getByText('entries 0 to 999,999', {exact: true}).waitFor();
});

test('an event and a problem lead to a plain ledger, whose stripes show the replaced bookie', async (context) => {
  // The ledger is written to the first five bookies, so the sixth is the spare.
  page = await open(browser, cluster.url);
  cluster.control('stop 5');
  await page.locator('.daemon .tag:text-is("down")').waitFor();
  const writer = cluster.start(['ledger', 'write', '--ensemble', '5']);
  context.after(() => writer.kill());
  writer.stdin.write('entry\n'.repeat(7));
  await page.goto(`${cluster.url}/#ledger=3`);
  await page.getByText('confirmed up to entry 6').waitFor();
  await page.getByText('connected', {exact: true}).waitFor();

  await page.goto(`${cluster.url}/#`);
  cluster.control('start 5');
  await page.getByText('Bookies: 6 of 6 writable').waitFor();
  await page.getByRole('region', {name: 'Plain ledgers'}).getByRole('link', {name: '3', exact: true}).waitFor();
  cluster.control('stop 0');
  await page.locator('.daemon .tag:text-is("down")').waitFor();
  writer.stdin.write('entry\n'.repeat(7));
  const event = page.locator('.events li', {hasText: 'Ledger 3 changed its ensemble'});
  await event.waitFor();
  const eventLinks = await event.getByRole('link').evaluateAll((links) => links.map((link) => link.getAttribute('href')));

  await page.locator('#problems').getByRole('link', {name: /under-replicated ledger/}).first().click();
  await page.getByRole('region', {name: 'Ledgers', exact: true}).getByRole('link', {name: '3', exact: true}).click();
  await page.getByRole('region', {name: 'Fragment 2'}).waitFor();
  writer.stdin.end();
  await page.getByText('entries 0 to 13').waitFor();
  const {fragments} = JSON.parse(cluster.run(['ledger', 'show', '3', '-o', 'json']));
  const place = fragments[0].bookies.findIndex((id) => !fragments[1].bookies.includes(id));
  const bookieWith = (name, text) => page.getByRole('region', {name}).locator('th', {hasText: text}).locator('a').getAttribute('href');
  assert.equal(await bookieWith('Fragment 1', 'down'), `#bookie=${fragments[0].bookies[place]}`);
  assert.equal(await bookieWith('Fragment 2', 'replaces'), `#bookie=${fragments[1].bookies[place]}`);
  assert.deepEqual(eventLinks, ['#ledger=3', ...fragments.map(({bookies}) => `#bookie=${bookies[place]}`)]);

  // The pattern continues across fragments, because it depends on the id of the entry alone.
  const [first, second] = [await drawing('Fragment 1'), await drawing('Fragment 2')];
  assert.deepEqual(first.map((row, index) => row + second[index]), [
    '#..###..###..#',
    '##..###..###..',
    '###..###..###.',
    '.###..###..###',
    '..###..###..##',
  ]);
});
