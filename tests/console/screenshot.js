// Takes the README's screenshot of a cluster under load. Run it with `scripts/screenshot`.
import {setInterval} from 'node:timers/promises';
import {open, startBrowser, startCluster} from './harness.js';

/** The name of each log, the size of its records in bytes, and their number per second. */
const LOGS = [['orders', 1024, 20_000], ['clickstream', 128, 60_000], ['payments', 512, 4000], ['audit', 256, 200]];
const SECONDS = 70;
const TICK_MS = 20;

/** Writes a log at a rate that rises and falls a little, until the signal. */
async function write(cluster, [log, bytes, rate], signal) {
  const writer = cluster.start(['log', 'write', log, '--chunk-bytes', `${bytes}`]);
  let last = performance.now();
  for await (const start of setInterval(TICK_MS, last)) {
    if (signal.aborted) break;
    const now = performance.now();
    const wave = 1 + 0.15 * Math.sin((now - start) / 6000 + bytes);
    writer.stdin.write(Buffer.alloc(bytes * Math.round((rate * wave * (now - last)) / 1000), 'x'));
    last = now;
  }
  writer.stdin.destroy();
}

const [cluster, browser] = await Promise.all([startCluster('start', 'cluster', '--metastores', '3'), startBrowser()]);
const done = new AbortController();
const writers = LOGS.map((log) => write(cluster, log, done.signal));
try {
  const page = await open(browser, cluster.url, {viewport: {width: 1280, height: 720}, deviceScaleFactor: 1.5, colorScheme: 'dark'});
  // The charts fill meanwhile.
  await page.waitForTimeout(SECONDS * 1000);
  await page.screenshot({path: process.argv[2], fullPage: true});
} finally {
  done.abort();
  await Promise.all(writers);
  await Promise.all([browser.close(), cluster.stop()]);
}
