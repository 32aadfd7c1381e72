// Requests to the daemon.
/** @import {Endpoints} from './types' */

/** Longer than the daemon's own timeout. */
const TIMEOUT_MS = 20_000;
/** A daemon responds to a probe without waiting for the cluster. */
const PROBE_TIMEOUT_MS = 3000;

/** The daemon has responded that the bookie, ledger or log does not exist. */
export class NotFoundError extends Error {}

/**
 * Fetches JSON. Paths are relative, so that the console works under any path prefix.
 * @template {keyof Endpoints} Path
 * @param {Path} path
 * @param {Record<string, string | number | null>} parameters Those that are null are omitted.
 * @param {AbortSignal} signal
 * @returns {Promise<Endpoints[Path]>}
 */
export async function read(path, parameters, signal) {
  const given = Object.entries(parameters).filter(([, value]) => value !== null);
  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
  const {status, body} = await request(`${path}?${query}`, TIMEOUT_MS, [signal]);
  signal.throwIfAborted();
  if (status === 200) return JSON.parse(body);
  const message = body.trim() || `HTTP status ${status}`;
  throw status === 404 ? new NotFoundError(message) : new Error(message);
}

/** Fails unless the daemon responds promptly. */
export async function probe() {
  await request('healthz', PROBE_TIMEOUT_MS, []);
}

/**
 * Sends a request. If there is no response, the error says what to check.
 * @param {string} url
 * @param {number} timeoutMs
 * @param {AbortSignal[]} signals
 */
async function request(url, timeoutMs, signals) {
  const timeout = AbortSignal.timeout(timeoutMs);
  try {
    const response = await fetch(url, {signal: AbortSignal.any([timeout, ...signals]), cache: 'no-store'});
    return {status: response.status, body: await response.text()};
  } catch (cause) {
    const message = timeout.aborted
      ? `the daemon at ${location.host} has not responded within ${timeoutMs / 1000} s. Check whether it hangs, or open the console of another daemon`
      : `cannot connect to the daemon at ${location.host}. Check that it is running, and that your tunnel or proxy is up`;
    throw new Error(message, {cause});
  }
}

/** @param {unknown} error */
export const describe = (error) => (error instanceof Error ? error.message : String(error));
