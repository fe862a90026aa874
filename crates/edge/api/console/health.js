// The health of the cluster, and the banner that shows trouble above each page of the operator.

import { ApiError, call } from "./api.js";
import { fill, h } from "./dom.js";
import { sentence } from "./format.js";
import { muted, withCode } from "./parts.js";

/** @import { Schemas } from "./types.js" */

const ASK_EVERY_MS = 3000;

/**
 * What is wrong, and the page of the manual to read.
 * @param {Schemas["HealthCause"]} cause
 */
export const causeInWords = ({ message, page }) => [
  withCode(sentence(message)),
  " ",
  muted("See ", h("code", {}, page)),
];

/**
 * Puts a banner before the pages. It is hidden while the cluster is healthy, and follows the health until the pages
 * leave the document.
 * @param {HTMLElement} main
 */
export function addBanner(main) {
  const content = h("div", { role: "status" });
  const banner = h("section", { class: "banner", "aria-label": "Health", hidden: true }, content);
  let shown = "";

  /**
   * @param {string} title empty hides the banner
   * @param {Schemas["HealthCause"][]} causes
   */
  function show(title, causes) {
    // A status that is set again is read out again.
    const text = JSON.stringify([title, causes]);
    if (text === shown) return;
    shown = text;
    banner.className = `banner ${causes[0]?.state === "down" ? "bad" : "warning"}`;
    banner.hidden = !title;
    const items = causes.map((it) => h("li", {}, causeInWords(it)));
    fill(content, h("b", {}, title), items.length > 0 && h("ul", {}, items));
  }

  async function ask() {
    try {
      const { state, causes } = await call("get", "/v1/health", {});
      const serious = causes.filter((it) => it.state !== "healthy");
      show(state === "healthy" ? "" : `The cluster is ${state}.`, serious);
    } catch (error) {
      if (error instanceof ApiError && error.isTemporary)
        show(`The health of the cluster is unknown: ${error.message}.`, []);
    }
  }

  async function follow() {
    if (!banner.isConnected) return;
    if (document.hidden) return document.addEventListener("visibilitychange", follow, { once: true });
    await ask();
    setTimeout(follow, ASK_EVERY_MS);
  }

  main.before(banner);
  void follow();
}
