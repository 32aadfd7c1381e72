// `inkfast demo --console`, as a newcomer sees it.
import assert from 'node:assert/strict';
import {existsSync} from 'node:fs';
import {test} from 'node:test';

import {open, startBrowser, startCluster} from './harness.js';

test('the demo shows a takeover, a dead bookie and its repair', async (context) => {
  const [demo, browser] = await Promise.all([startCluster('demo', '--console'), startBrowser()]);
  context.after(() => Promise.all([browser.close(), demo.stop()]));
  const page = await open(browser, demo.url);
  await page.locator('.events').getByText('A new writer took over orders').first().waitFor();
  assert.deepEqual(await page.locator('.rack h3').allInnerTexts(), ['rack-a', 'rack-b', 'rack-c']);
  assert.equal(await page.locator('.rack:has(.member)').count(), 3);

  const down = await page.locator('a.daemon:has(.tag:text-is("down"))').first().getAttribute('href');
  await page.locator(`#problems a[href="${down}"]`).first().waitFor();
  await page.locator('.task', {hasText: /Repairing .* to go/}).getByRole('progressbar').waitFor();
  await page.locator('td .tag', {hasText: 'under-replicated'}).first().waitFor();
  await page.locator('.events').getByText('All ledgers are fully replicated').first().waitFor();

  // A page that opens now shows the failure.
  const later = await open(browser, demo.url);
  await later.getByRole('group', {name: 'Chart of Under-replicated'}).locator('text', {hasText: /[KM]iB/}).first().waitFor();
  assert.deepEqual([...page.errors, ...later.errors], []);
  assert.equal(await demo.stop(), 0);
  assert(!existsSync(demo.config), 'the data is deleted');
});
