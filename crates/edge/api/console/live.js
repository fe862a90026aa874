// Parts of a page that load their data, and keep it up to date while the page is visible.

import { ApiError } from "./api.js";
import { fill, h, nodesOf } from "./dom.js";
import { reason } from "./format.js";
import { isAnythingPressed, postpone } from "./interaction.js";
import { selectionIn } from "./keep.js";
import { empty, firstSteps, link, muted, note, withCode } from "./parts.js";
import { href } from "./routes.js";

/** @import { Child, View } from "./types.js" */

const RETRY_SECONDS = 2;

/** After this time without an answer, the reader is told that the data may be old. */
const LATE_MS = 4000;

/**
 * Like `fill`, for content that changes by itself. It waits while anything on the page is held down, because new rows could
 * move that away from the pointer. It also waits, and says so, while it would change the text that the reader has selected.
 * @param {HTMLElement} element
 * @param {Child} content
 */
export function redraw(element, content) {
  const selection = selectionIn(element);
  const text = () => nodesOf(content).map((it) => (it instanceof Node ? it.textContent : it));
  const isHeld = !!selection && !text().join("").includes(selection.context);
  element.classList.toggle("held", isHeld);
  const mustWait = isHeld || (element.isConnected && isAnythingPressed());
  if (mustWait) postpone(element, () => redraw(element, content));
  else fill(element, content);
}

/**
 * After an error, the last data stays below the reason.
 * @template T
 * @param {View} view
 * @param {number} seconds between two loads; 0 loads once
 * @param {() => Promise<T>} load
 * @param {(data: T) => Child} draw
 */
export function live(view, seconds, load, draw) {
  const trouble = h("div", { class: "trouble", hidden: true });
  const content = h("div", { class: "stack", "aria-busy": "true" }, muted("Loading…"));
  let [timer, loads, shown] = [0, 0, ""];

  /** @param {string} text */
  function warn(text) {
    // An alert that is set again is read out again.
    if (trouble.hidden || trouble.title !== text) fill(trouble, note("bad", withCode(text))).title = text;
    trouble.hidden = false;
  }

  /** @param {unknown} error */
  function explain(error) {
    // The default tenant comes with its first client or user. The console creates another one only on request.
    if (error instanceof ApiError && error.status === 404 && view.tenant) {
      trouble.hidden = true;
      shown = "";
      const isImplied = view.tenant === view.caller.default_tenant;
      const steps = isImplied ? firstSteps(view) : link(href("", "tenants"), "Check its name, or create it");
      fill(content, empty(reason(error).replace(/;.*/, "."), steps));
      return;
    }
    const isTemporary = error instanceof ApiError && error.isTemporary;
    warn(reason(error) + (isTemporary ? " Trying again." : "") + (shown && " What is below may be out of date."));
    if (!shown) fill(content);
  }

  async function refresh() {
    clearTimeout(timer);
    const own = ++loads;
    let wait = seconds;
    const late = setTimeout(
      () => shown && trouble.hidden && warn("The node is slow to answer. What is below may be out of date."),
      LATE_MS,
    );
    try {
      const data = await load();
      if (own !== loads) return;
      trouble.hidden = true;
      const text = JSON.stringify(data);
      if (text !== shown) (shown ? redraw : fill)(content, draw(data));
      shown = text;
    } catch (error) {
      if (own !== loads) return;
      explain(error);
      if (error instanceof ApiError && error.isTemporary) wait = RETRY_SECONDS;
    } finally {
      clearTimeout(late);
    }
    content.ariaBusy = null;
    if (wait) timer = setTimeout(whenVisible, wait * 1000);
  }

  function whenVisible() {
    if (view.signal.aborted) return;
    if (document.hidden)
      document.addEventListener("visibilitychange", whenVisible, { once: true, signal: view.signal });
    else void refresh();
  }

  void refresh();
  return Object.assign(h("div", { class: "stack" }, trouble, content), { refresh });
}
