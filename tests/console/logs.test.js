// The page of a log while that log changes.
import assert from 'node:assert/strict';
import {after, afterEach, before, test} from 'node:test';

import {lines, open, showsTexts, startBrowser, startCluster} from './harness.js';

let cluster, browser, page;

before(async () => {
  [cluster, browser] = await Promise.all([startCluster('start', 'cluster', '--http-records'), startBrowser()]);
});
afterEach(async () => {
  assert.deepEqual(page.errors, []);
  await page.close();
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const shows = (selector, texts) => showsTexts(page, selector, texts);
const firstRecord = (text) => shows('.records li:first-child pre', [text]);
const write = (log, word) => cluster.run(['log', 'write', log], lines(20, (index) => `${word} ${index}`));

test('a deleted log disappears, and a new one with its name shows its own records', async () => {
  write('reused', 'old');
  page = await open(browser, `${cluster.url}/#log=reused&at=0`);
  await firstRecord('old 0');
  cluster.run(['log', 'delete', 'reused', '--yes']);
  await page.locator('#problems').getByText(/Cannot show this page: .*reused/).waitFor();
  assert.equal(await page.getByText('old 0').isVisible(), false);
  write('reused', 'new');
  await firstRecord('new 0');
  assert.equal(await page.getByText('new 0').isVisible(), true);
  assert.equal(new URL(page.url()).hash, '#log=reused');
});

test('a log whose writer was killed has no leader', async (context) => {
  const writer = cluster.start(['log', 'write', 'crashed']);
  context.after(() => writer.kill());
  writer.stdin.write('record\n');
  page = await open(browser, `${cluster.url}/#log=crashed`);
  await firstRecord('record');
  await shows('.figures > :first-child .value', ['client']);
  writer.kill('SIGKILL');
  await shows('.figures > :first-child .value', ['none']);
  await shows('.segments span', ['abandoned']);
  await shows('[aria-label=Takeovers] td:nth-child(4)', ['gone']);
  await page.goto(`${cluster.url}/#logs&find=crashed`);
  await shows('td:nth-child(2)', ['client (gone)']);

  await page.goto(`${cluster.url}/#log=crashed`);
  const successor = cluster.start(['log', 'write', 'crashed']);
  context.after(() => successor.kill());
  successor.stdin.write('record\n');
  await shows('.figures > :first-child .value', ['client']);
});

test('a forced trim removes records from the page, and a cursor shows how many it has missed', async () => {
  write('trimmed', 'first');
  write('trimmed', 'second');
  cluster.run(['log', 'cursors', 'trimmed', '--set', 'slow', '5']);
  cluster.run(['log', 'cursors', 'trimmed', '--set', 'fast', '30']);
  page = await open(browser, `${cluster.url}/#log=trimmed&at=0`);
  await firstRecord('first 0');
  cluster.run(['log', 'trim', 'trimmed', '--before', '20', '--force']);
  await firstRecord('second 0');
  await shows('[aria-label=Cursors] td.name', ['slowmissed 15 records', 'fast']);
  await page.getByRole('link', {name: 'Consumers'}).click();
  await shows('td:first-child', ['slowmissed 15 records', 'fast']);
  await page.getByRole('link', {name: 'slow'}).click();
  await shows('td:first-child', ['trimmedmissed 15 records']);

  for (const command of [['log', 'cursors', 'trimmed'], ['log', 'cursors']]) {
    assert.match(cluster.run(command), /^POSITION +LAG +MISSED .*^ +5 +20 +15 [^\n]*slow$/ms);
    const cursors = JSON.parse(cluster.run([...command, '-o', 'json']));
    assert.deepEqual(Object.fromEntries(cursors.map((it) => [it.cursor, it.missed])), {slow: 15, fast: 0});
  }
});
