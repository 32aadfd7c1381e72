// Takes the screenshots of a cluster under load, and of a striped ledger. Run it with `scripts/screenshot`.
import {setInterval} from 'node:timers/promises';
import {open, startBrowser, startCluster} from './harness.js';

/** The name of each log, the size of its records in bytes, and their number per second. */
const LOGS = [['orders', 1024, 20_000], ['clickstream', 128, 60_000], ['payments', 512, 4000], ['audit', 256, 200]];
const SECONDS = 70;
const TICK_MS = 20;
/** The entries of each of the ledger's two fragments. */
const ENTRIES = 5000;
const WINDOW = {viewport: {width: 1280, height: 720}, deviceScaleFactor: 1.5, colorScheme: 'dark'};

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

async function shootFrontPage(browser, path) {
  const cluster = await startCluster('start', 'cluster', '--http-records', '--metastores', '3');
  const done = new AbortController();
  const writers = LOGS.map((log) => write(cluster, log, done.signal));
  try {
    const page = await open(browser, cluster.url, WINDOW);
    // The charts fill meanwhile.
    await page.waitForTimeout(SECONDS * 1000);
    await page.screenshot({path, fullPage: true});
  } finally {
    done.abort();
    await Promise.all(writers);
    await cluster.stop();
  }
}

/** The sixth bookie is stopped while the ledger is created, so it is the spare. */
async function shootLedger(browser, path) {
  const cluster = await startCluster('start', 'cluster', '--http-records', '--bookies', '6', '--controlled');
  try {
    const page = await open(browser, cluster.url, WINDOW);
    cluster.control('stop 5');
    await page.locator('.daemon .tag:text-is("down")').waitFor();
    const writer = cluster.start(['ledger', 'write', '--ensemble', '5', '--namespace', 'billing']);
    writer.stdin.write('entry\n'.repeat(ENTRIES));
    await page.getByRole('region', {name: 'Plain ledgers'}).waitFor();
    cluster.control('start 5');
    await page.getByText('Bookies: 6 of 6 writable').waitFor();
    cluster.control('stop 1');
    await page.locator('.daemon .tag:text-is("down")').waitFor();
    writer.stdin.end('entry\n'.repeat(ENTRIES));
    await page.goto(`${cluster.url}/#ledger=0`);
    await page.getByText(`entries ${ENTRIES.toLocaleString('en')} to`).waitFor();
    await page.screenshot({path, fullPage: true});
  } finally {
    await cluster.stop();
  }
}

const browser = await startBrowser();
try {
  await shootLedger(browser, `${process.argv[2]}/ledger.png`);
  await shootFrontPage(browser, `${process.argv[2]}/console.png`);
} finally {
  await browser.close();
}
