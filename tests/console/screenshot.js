// Takes the README's screenshot, during a repair in `inkfast demo --console`. Run it with `scripts/screenshot`.
import {open, startBrowser, startCluster} from './harness.js';

const [demo, browser] = await Promise.all([startCluster('demo', '--console'), startBrowser()]);
try {
  const page = await open(browser, demo.url, {viewport: {width: 1280, height: 800}, deviceScaleFactor: 1.5, colorScheme: 'dark'});
  // The second failure, so that the charts have the first one.
  await page.locator('.events li', {hasText: /Bookie .* is down/}).nth(1).waitFor();
  await page.locator('.task', {hasText: /Repairing.* left[2-8]\d%/}).waitFor();
  await page.screenshot({path: process.argv[2], fullPage: true});
} finally {
  await Promise.all([browser.close(), demo.stop()]);
}
