// Requests to the daemon.
/** @import {Endpoints} from './types' */

/** Longer than the daemon's own timeout. */
const TIMEOUT_MS = 20_000;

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
  const options = {signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)])};
  const response = await fetch(`${path}?${query}`, {...options, cache: 'no-store'});
  if (!response.ok) throw new Error((await response.text()).trim() || `HTTP status ${response.status}`);
  const json = await response.json();
  signal.throwIfAborted();
  return json;
}

/** @param {unknown} error */
export const describe = (error) => (error instanceof Error ? error.message : String(error));
