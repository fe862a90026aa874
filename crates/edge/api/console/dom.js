// Makes elements. Nothing in the console parses HTML, so users' text cannot become markup.

import { isInUse, postpone } from "./interaction.js";
import { keepControls, selectAgain, selectionIn } from "./keep.js";

/** @import { Child } from "./types.js" */

/** Characters that are invisible, or change the direction of the text around them. */
const HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/**
 * Writes invisible characters as escapes.
 * @param {string} text
 * @param {string} [kept] characters that stay as they are
 */
export function visible(text, kept = "") {
  return text.replace(HIDDEN, (it) => (kept.includes(it) ? it : `\\u{${it.codePointAt(0)?.toString(16)}}`));
}

/**
 * @param {Child} child
 * @param {string} [kept] invisible characters that stay as they are
 * @returns {(Node | string)[]}
 */
export function nodesOf(child, kept) {
  if (Array.isArray(child)) return child.flatMap((it) => nodesOf(it, kept));
  if (child instanceof Node) return [child];
  return child || child === 0 ? [visible(String(child), kept)] : [];
}

/**
 * Replaces the content of an element, and keeps the reader's focus, typed text and selection. If a button in it is held
 * down, the new content appears after the click.
 * @template {Element} E
 * @param {E} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  const isShown = parent.isConnected && parent.hasChildNodes();
  const mustWait = isShown && isInUse(parent);
  postpone(parent, mustWait ? () => fill(parent, children) : null);
  if (mustWait) return parent;
  const [restore, selection] = isShown ? [keepControls(parent), selectionIn(parent)] : [];
  parent.replaceChildren(...nodesOf(children, parent.localName === "pre" ? "\n\t" : ""));
  restore?.();
  if (selection) selectAgain(parent, selection);
  return parent;
}

/**
 * Replaces the content of an element at once, and keeps nothing. Text that was typed for one page, tenant or login must
 * not appear in the next.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function startOver(parent, ...children) {
  parent.replaceChildren();
  fill(parent, children);
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Record<string, string | number | boolean | undefined>} attributes those that are false are left out
 * @param {Child[]} children
 */
function complete(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value !== undefined) element.setAttribute(name, value === true ? "" : String(value));
  }
  return fill(element, children);
}

/**
 * An HTML element.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Parameters<typeof complete>[1]} [attributes]
 * @param {Child[]} children
 */
export function h(tag, attributes = {}, ...children) {
  return complete(document.createElement(tag), attributes, children);
}

/**
 * An SVG element.
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Parameters<typeof complete>[1]} attributes
 * @param {Child[]} children
 */
export function svg(tag, attributes, ...children) {
  return complete(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Lets the browser save a file.
 * @param {string} name
 * @param {BlobPart} content
 */
export function download(name, content) {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
