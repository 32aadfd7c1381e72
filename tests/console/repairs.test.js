// A cluster that loses one bookie after the other.
import assert from 'node:assert/strict';
import {test} from 'node:test';

import {open, startBrowser, startCluster} from './harness.js';

test('a repair that cannot start says what it waits for', async (context) => {
  const [cluster, browser] = await Promise.all([startCluster('start', 'cluster', '--http-records', '--bookies', '4', '--controlled'), startBrowser()]);
  context.after(() => Promise.all([browser.close(), cluster.stop()]));
  cluster.run(['bookie', 'repairs', '--delay', '1h']);
  const page = await open(browser, cluster.url);
  const waitsFor = async (awaited) => {
    await page.locator('.task', {hasText: 'Waiting to repair'}).getByText(`1 ledger waits for ${awaited}`).waitFor();
    assert.equal(await page.getByRole('progressbar').count(), 0);
  };

  // The log is written to the first three bookies, so the fourth is the spare.
  cluster.control('stop 3');
  await page.locator('.daemon .tag:text-is("down")').waitFor();
  cluster.run(['log', 'write', 'orders'], 'record\n');
  cluster.control('stop 0');
  await waitsFor('a spare bookie');
  cluster.control('start 3');
  await waitsFor('the repair delay: a bookie that is down has 1 h to return');
  cluster.control('stop 1');
  cluster.control('stop 2');
  await waitsFor('a bookie with a replica to return');
  assert.deepEqual(page.errors, []);
});
