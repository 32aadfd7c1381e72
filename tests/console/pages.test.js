// The pages of a healthy cluster.
import assert from 'node:assert/strict';
import {dirname, join} from 'node:path';
import {after, afterEach, before, test} from 'node:test';

import {lines, open, showsTexts, startBrowser, startCluster} from './harness.js';

const HOSTILE = '<img src=x onerror=alert(1)> & #a=b+c';

let cluster, browser, page;

before(async () => {
  [cluster, browser] = await Promise.all([startCluster('start', 'cluster', '--http-records'), startBrowser()]);
  cluster.run(['log', 'write', 'orders'], lines(100, (index) => `{"order":${index},"id":12345678901234567890}`));
  // The archiver stays 50 records behind, which is more than any consumer.
  const archive = join(dirname(cluster.config), 'archive');
  cluster.run(['archive', 'init', archive]);
  cluster.run(['archive', 'copy', archive, 'orders']);
  cluster.run(['log', 'write', 'orders'], lines(50, (index) => `second writer ${index}`));
  cluster.run(['log', 'cursors', 'orders', '--set', 'billing', '140']);
  cluster.run(['log', 'retain', 'orders', '--age', '7d']);
  cluster.run(['log', 'write', 'wide'], lines(3, () => 'x'.repeat(9000)));
  cluster.run(['log', 'write', HOSTILE], lines(30, () => '{"<b>key</b>":"<script>alert(1)</script>"}'));
  cluster.run(['log', 'cursors', HOSTILE, '--set', '<i>cursor</i>', '0']);
  cluster.run(['log', 'cursors', HOSTILE, '--set', 'billing', '5']);
});
afterEach(async () => {
  assert.deepEqual(page.errors, []);
  await page.close();
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const shows = (selector, texts) => showsTexts(page, selector, texts);
const firstRecord = (position) => shows('.records li:first-child strong', [String(position)]);

test('logs are sorted and found by keyboard, and a refresh keeps the focus', async () => {
  page = await open(browser, `${cluster.url}/#logs`);
  await shows('td a', [HOSTILE, 'orders', 'wide']);
  await page.getByRole('link', {name: 'Size'}).press('Enter');
  await shows('td a', ['wide', 'orders', HOSTILE]);
  await page.waitForResponse(/log-stats/);
  await page.keyboard.press('Tab');
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await shows('th[aria-sort]', ['Lag']);
  await shows('td:nth-last-child(2)', ['30', '10', '']);
  await shows('td:last-child', ['', '50', '']);
  await page.getByRole('searchbox').pressSequentially('ord');
  await shows('td a', ['orders']);
});

test('consumers are grouped by name with the largest lag first, and the archiver is apart', async () => {
  page = await open(browser, `${cluster.url}/#logs`);
  await page.getByRole('link', {name: 'Consumers'}).click();
  await shows('[aria-label=Consumers] td', ['billing', HOSTILE, '2', '35', '<i>cursor</i>', HOSTILE, '1', '30']);
  assert.match((await page.locator('[aria-label=Archivers] td').allInnerTexts()).join(), /^Archiver \(\w{8}\),orders,1,50$/);
  await page.getByRole('link', {name: 'billing'}).click();
  await shows('td', [HOSTILE, '5', '25', 'orders', '140', '10']);
  await page.getByRole('searchbox').pressSequentially('ord');
  await shows('td a', ['orders']);
});

test('an archive shows the age of its last pass', async () => {
  page = await open(browser, cluster.url);
  await page.getByText(/^1 log, last complete pass at least \d.* ago$/).waitFor();
});

test('a dead member is in its last rack, or else in that of its host', async () => {
  const overview = await (await fetch(`${cluster.url}/overview`)).json();
  const [member] = overview.metastore.members;
  assert.deepEqual(overview.member_racks, {[member.id]: member.rack});
  const sites = [['n1:1', 'a'], ['n2:1', 'b'], ['n3:1', 'a'], ['n3:2', 'b']];
  overview.bookies = sites.map(([address, rack]) => ({...overview.bookies[0], address, rack}));
  overview.metastore.members = ['n1', 'n2', 'n3'].map((id) => ({...member, id, address: `${id}:7000`, reachable: false, rack: null}));
  overview.member_racks = {n1: 'c'};
  page = await open(browser, 'about:blank');
  await page.route((url) => url.pathname === '/overview', (route) => route.fulfill({json: overview}));
  await page.goto(cluster.url);
  await shows('.rack h3, .member .name', ['a', 'b', 'n2:7000', 'c', 'n1:7000', 'No rack', 'n3:7000']);
});

test('a log shows its policy, cursors and takeovers as the commands do', async () => {
  page = await open(browser, `${cluster.url}/#log=orders`);
  const cursor = JSON.parse(cluster.run(['log', 'cursors', 'orders', '-o', 'json'])).find((it) => it.cursor === 'billing');
  const takeovers = JSON.parse(cluster.run(['log', 'takeovers', 'orders', '-o', 'json']));
  assert.deepEqual([cursor.lag, takeovers.map((it) => it.position)], [10, [0, 100]]);
  await shows('[aria-label=Cursors] td.number', ['140', '10', '100', '50']);
  await shows('.timeline > span', takeovers.map((it) => `epoch ${it.epoch}`));
  await page.getByText('for 7 d, waits for cursors').waitFor();
});

test('records are found by position and by time, and JSON is formatted', async () => {
  page = await open(browser, `${cluster.url}/#log=orders`, {timezoneId: 'Asia/Tokyo'});
  await firstRecord(130);
  await page.getByRole('spinbutton', {name: 'Position'}).fill('42');
  await page.keyboard.press('Enter');
  await shows('.records li:first-child pre', ['{\n  "order": 42,\n  "id": 12345678901234567890\n}']);

  const {time_ms: time} = JSON.parse(cluster.run(['log', 'read', 'orders', '--from', '100', '-n', '1', '--json']));
  await page.goto(`${cluster.url}/#log=orders&time=${time}`);
  await firstRecord(100);
  await shows('.records li:first-child time', [new Date(time).toISOString().slice(0, -1).replace('T', ' ')]);
  // An hour later in UTC is hours earlier in the browser's zone.
  const later = new Date(time + 3_600_000).toISOString().slice(0, 16);
  await page.locator('input[type=datetime-local]').fill(later);
  await page.getByRole('button', {name: 'Go to Time'}).click();
  await page.getByText('The log ends before position 150').waitFor();
});

test('names and records stay text', async () => {
  page = await open(browser, cluster.url);
  await page.getByRole('link', {name: HOSTILE}).click();
  await shows('h1', [HOSTILE]);
  await shows('[aria-label=Cursors] td.name', ['<i>cursor</i>', 'billing']);
  await shows('.records li:first-child .string', ['"<script>alert(1)</script>"']);
  assert.equal(await page.locator('main :is(img, b, i, script)').count(), 0);
});

test('a chart has axes, and shows its values by pointer and by keyboard', async () => {
  page = await open(browser, cluster.url);
  const chart = page.getByRole('group', {name: 'Chart of Under-replicated'});
  await chart.locator('text', {hasText: /^\d\d:\d\d/}).first().waitFor();
  await chart.hover();
  assert.match(await chart.getByRole('status').innerText(), /^\d\d:\d\d:\d\d UTC\n0 B$/);
  await chart.press('Escape');
  assert.equal(await chart.getByRole('status').innerText(), '');
  await chart.press('ArrowLeft');
  assert.match(await chart.getByRole('status').innerText(), /UTC\n0 B$/);
});

test('a bookie shows its disks, ledgers and certificate', async () => {
  page = await open(browser, cluster.url);
  await page.locator('a.daemon').first().press('Enter');
  await page.getByRole('region', {name: 'Disks'}).getByText(/bookie-\d$/).waitFor();
  await shows('[aria-label=Ledgers] td a', ['3', HOSTILE, '2', 'wide', '1', 'orders', '0', 'orders']);
  assert.match(await page.locator('.figures').innerText(), /Certificate expires in\n[\d,]+ d/);
});

test('of 300 bookies, the one that is down stands out', async () => {
  const overview = await (await fetch(`${cluster.url}/overview`)).json();
  overview.bookies = Array.from({length: 300}, (_, index) => ({
    ...overview.bookies[0], id: `id-${index}`, address: `b${index}:7001`, rack: `r${index % 10}`, down: index === 41, unresponsive: false,
    registered: index !== 41, state: 'running', incomplete_ledgers: 0,
  }));
  overview.findings = [{severity: 'unhealthy', text: '2 under-replicated ledgers (bookie b41:7001 is down): restart it: now', logs: []}];
  page = await open(browser, 'about:blank');
  await page.route((url) => url.pathname === '/overview', (route) => route.fulfill({json: overview}));
  await page.goto(cluster.url);
  await shows('a.daemon .name', ['b41:7001']);
  await shows('#problems a[href="#bookie=id-41"]', ['b41:7001']);
  await page.getByText('What to do').press('Enter');
  await shows('#problems [open] p', ['Restart it: now']);
  assert.equal(await page.locator('.cells a').count(), 299);
  await page.getByRole('link', {name: 'Details'}).click();
  await page.locator('a.daemon').nth(299).waitFor();
});

test('in three racks on a laptop, no latency or time is cut off', async () => {
  const overview = await (await fetch(`${cluster.url}/overview`)).json();
  const load = {bytes_per_second: 123_456_789, write_latency: {p50_ms: 1.23, p99_ms: 8.11}};
  overview.bookies = overview.bookies.map((bookie, index) => ({...bookie, rack: `r${index}`, ledgers: 12_345, stored_bytes: 987e9, load}));
  page = await open(browser, 'about:blank', {viewport: {width: 1280, height: 800}});
  await page.route((url) => url.pathname === '/overview', (route) => route.fulfill({json: overview}));
  await page.goto(cluster.url);
  await page.locator('.details', {hasText: 'p99 8.11'}).nth(2).waitFor();
  await page.locator('.plot text', {hasText: /^\d\d:\d\d/}).first().waitFor();
  const cut = await page.evaluate(() => [
    ...[...document.querySelectorAll('.details')].filter((it) => it.scrollWidth > it.clientWidth),
    ...[...document.querySelectorAll('.plot text[text-anchor=middle]')].filter((it) => it.getBBox().x < 0),
  ].map((it) => it.textContent));
  assert.deepEqual(cut, []);
});

test('no page is wider than a phone, and the dark theme is dark', async () => {
  page = await open(browser, cluster.url, {viewport: {width: 360, height: 740}, colorScheme: 'dark'});
  const bookie = await page.locator('a.daemon').first().getAttribute('href');
  const pages = [['#', '.plot text'], [bookie, '[aria-label=Ledgers]'], ['#logs', 'td a'], ['#log=wide', '.records'],
    ['#ledgers', '[aria-label=Ledgers]'], ['#ledger=3', '.stripes'],
    ['#consumers', '[aria-label=Archivers]'], [`#log=${encodeURIComponent(HOSTILE)}`, '.records .key']];
  for (const [fragment, loaded] of pages) {
    await page.goto(`${cluster.url}/${fragment}`);
    await page.locator(loaded).first().waitFor();
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, fragment);
  }
  const [red] = (await page.evaluate(() => getComputedStyle(document.body).backgroundColor)).match(/\d+/);
  assert(red < 40, red);
});

test('errors say what is wrong, and the page recovers', async () => {
  page = await open(browser, `${cluster.url}/#log=missing`);
  await page.locator('#problems').getByText(/Cannot show this page: .*missing/).waitFor();
  await page.context().setOffline(true);
  await shows('#health', ['No connection']);
  await page.context().setOffline(false);
  await page.getByRole('link', {name: 'Cluster'}).click();
  await shows('#health', ['Healthy']);
  await shows('#problems li', []);
});
