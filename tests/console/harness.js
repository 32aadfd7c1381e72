// Starts real clusters and Chromium.
import assert from 'node:assert/strict';
import {execFileSync, spawn} from 'node:child_process';
import {once} from 'node:events';
import {createInterface} from 'node:readline';
import {fileURLToPath} from 'node:url';
import {chromium} from 'playwright-core';

const COMMAND = process.env.INKFAST_COMMAND ?? fileURLToPath(new URL('../../target/debug/inkfast', import.meta.url));
/** How long anything may take on a busy machine. */
export const TIMEOUT_MS = 180_000;

// Runs the exit handlers, which stop the clusters and the browser.
process.on('SIGTERM', () => process.exit(143));

/** Runs `inkfast start cluster` or `inkfast demo --console`, and waits until it has printed its address. */
export async function startCluster(...args) {
  const child = spawn(COMMAND, args, {stdio: ['pipe', 'pipe', 'inherit'], env: {...process.env, RUST_LOG: 'off'}});
  const exited = once(child, 'exit');
  process.on('exit', () => child.kill());
  let [url, config] = [];
  for await (const line of createInterface({input: child.stdout, signal: AbortSignal.timeout(TIMEOUT_MS)})) {
    url ??= line.match(/Web console: (\S+)/)?.[1];
    config ??= line.match(/INKFAST_CONFIG=(\S+)/)?.[1];
    if (url && config) break;
  }
  assert(url && config, `inkfast ${args.join(' ')} has printed no address`);
  const awaitingResponse = [];
  createInterface({input: child.stdout}).on('line', (line) => /^(ok|error)\b/.test(line) && awaitingResponse.shift()(line));
  child.stdout.resume();
  return {
    url,
    config,
    /** Runs a command against the cluster, and returns its output. */
    run: (command, input = '') =>
      execFileSync(COMMAND, ['--config', config, ...command], {input, encoding: 'utf8', stdio: 'pipe', timeout: TIMEOUT_MS}),
    /** Starts a command against the cluster, with a pipe as its input. */
    start: (command) => spawn(COMMAND, ['--config', config, ...command], {stdio: ['pipe', 'ignore', 'ignore']}),
    /** Sends a line to a cluster that has the option `--controlled`, and returns its response. */
    control: (line) => new Promise((resolve) => {
      awaitingResponse.push(resolve);
      child.stdin.write(`${line}\n`);
    }),
    freeze: () => child.kill('SIGSTOP'),
    thaw: () => child.kill('SIGCONT'),
    /** Interrupts the process, and returns its exit status. */
    stop: async () => {
      child.kill('SIGINT');
      return (await exited)[0];
    },
  };
}

/** Returns the input for `count` entries or records. */
export const lines = (count, line) => Array.from({length: count}, (_, index) => `${line(index)}\n`).join('');

/** Waits until the elements have these texts, in this order. */
export const showsTexts = (page, selector, texts) => page.waitForFunction(([all, wanted]) =>
  JSON.stringify([...document.querySelectorAll(all)].map((it) => it.textContent)) === JSON.stringify(wanted), [selector, texts]);

export const startBrowser = () =>
  chromium.launch({executablePath: execFileSync('sh', ['-c', 'command -v chromium'], {encoding: 'utf8'}).trim(), handleSIGTERM: false});

/** Opens a page. Its list `errors` gets uncaught exceptions and violations of the content security policy. */
export async function open(browser, url, options = {}) {
  const page = await browser.newPage({viewport: {width: 1360, height: 900}, ...options});
  page.setDefaultTimeout(TIMEOUT_MS);
  page.errors = [];
  page.on('pageerror', (error) => page.errors.push(error.message));
  page.on('console', (message) => /Content.Security.Policy/i.test(message.text()) && page.errors.push(message.text()));
  await page.goto(url);
  return page;
}
