// Builds and updates elements. Strings always become text, never markup.
/** @import {Child} from './types' */
/** @typedef {Record<string, string | number | boolean | null>} Attributes */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

/**
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);

/**
 * Gives an element new children, and changes only what differs. So a refresh keeps the focus, selected text and
 * scroll positions. Event listeners of the new children are lost.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function update(parent, ...children) {
  const focused = document.activeElement;
  const key = keyOf(focused);
  const hadFocus = focused !== parent && parent.contains(focused);
  patchChildren(parent, [...html('div', {}, ...children).childNodes]);
  // A link has moved, for example in a table that is sorted by rate.
  if (hadFocus && key !== null && keyOf(document.activeElement) !== key) {
    [...parent.querySelectorAll('a')].find((link) => keyOf(link) === key)?.focus({preventScroll: true});
  }
}

/** @param {Element | null} element */
const keyOf = (element) => element?.getAttribute('data-key') ?? element?.getAttribute('href') ?? null;

/**
 * @template {HTMLElement | SVGElement} Target
 * @param {Target} element
 * @param {Attributes} attributes Those that are null or false are omitted.
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== null && value !== false) setAttribute(element, name, value === true ? '' : String(value));
  }
  for (const child of children) if (child) element.append(child);
  return element;
}

/**
 * @param {HTMLElement | SVGElement} element
 * @param {string} name
 * @param {string} value
 */
function setAttribute(element, name, value) {
  // The content security policy forbids the attribute, but not the property.
  if (name === 'style') element.style.cssText = value;
  else element.setAttribute(name, value);
}

/**
 * @param {Node} parent
 * @param {ChildNode[]} wanted
 */
function patchChildren(parent, wanted) {
  const present = [...parent.childNodes];
  present.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, index) => {
    const old = present[index];
    if (!old) parent.appendChild(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (!old.isEqualNode(node)) patch(old, node);
  });
}

/**
 * @param {ChildNode} old
 * @param {ChildNode} node
 */
function patch(old, node) {
  if (!(node instanceof Element && (old instanceof HTMLElement || old instanceof SVGElement))) {
    old.nodeValue = node.nodeValue;
    return;
  }
  // The user opens and closes details.
  for (const name of old.getAttributeNames()) if (!node.hasAttribute(name) && name !== 'open') old.removeAttribute(name);
  for (const {name, value} of node.attributes) if (old.getAttribute(name) !== value) setAttribute(old, name, value);
  patchChildren(old, [...node.childNodes]);
}
