// The addresses of the pages. The URL fragment has all state, so each view can be bookmarked and shared.
/** @import {Bookie} from './types' */
import {html} from './dom.js';

/** Returns the parameters of the current page. */
export const route = () => new URLSearchParams(location.hash.slice(1));

/**
 * Returns a parameter that is a whole number, or null.
 * @param {string} name
 */
export function numberInRoute(name) {
  const text = route().get(name) ?? '';
  return /^\d{1,16}$/.test(text) ? Number(text) : null;
}

/**
 * Returns the address of the current page with other parameters.
 * @param {Record<string, string | number | null>} changes Null removes a parameter.
 */
export function changed(changes) {
  const all = Object.entries({...Object.fromEntries(route()), ...changes}).filter(([, value]) => value !== null);
  const encode = encodeURIComponent;
  return `#${all.map(([name, value]) => (value === '' ? encode(name) : `${encode(name)}=${encode(value ?? '')}`)).join('&')}`;
}

/** @param {string} name */
export const logAddress = (name) => `#log=${encodeURIComponent(name)}`;
/** @param {string} id */
export const bookieAddress = (id) => `#bookie=${encodeURIComponent(id)}`;
/** @param {string} address */
export const memberAddress = (address) => `#member=${encodeURIComponent(address)}`;
/** @param {string} cursor */
export const consumerAddress = (cursor) => `#consumers&cursor=${encodeURIComponent(cursor)}`;
export const ABANDONED_LEDGERS = '#ledgers&only=abandoned';
export const UNWRITABLE_LEDGERS = '#ledgers&only=unwritable';
export const UNREADABLE_LEDGERS = '#ledgers&only=unreadable';
export const INCOMPLETE_LEDGERS = '#ledgers&only=incomplete';
export const UNDER_REPLICATED_LEDGERS = '#ledgers&only=under-replicated';
export const MISPLACED_LEDGERS = '#ledgers&only=misplaced';

/**
 * @param {string} href
 * @param {string} text
 */
export const link = (href, text) => html('a', {href}, text);
/** @param {string} name */
export const logLink = (name) => link(logAddress(name), name);
/** @param {number | string} id */
export const ledgerLink = (id) => link(`#ledger=${id}`, String(id));
/** @param {string} name */
export const namespaceLink = (name) => link(`#ledgers&namespace=${encodeURIComponent(name)}`, name);
/** @param {Bookie} bookie */
export const bookieName = (bookie) => bookie.address ?? bookie.id;

/**
 * Links to a bookie, unless the cluster no longer has it.
 * @param {Bookie[]} bookies
 * @param {string} id
 */
export function bookieLink(bookies, id) {
  const bookie = bookies.find((it) => it.id === id);
  return bookie ? link(bookieAddress(id), bookieName(bookie)) : id;
}
