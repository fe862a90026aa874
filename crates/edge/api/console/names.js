// The names of nodes, which the API lists apart from the answers that have their ids.

import { call } from "./api.js";
import { fill, h } from "./dom.js";

/** Minimum time between two requests. Some ids never get a name: a key of one tenant sees none. */
const ASK_AGAIN_AFTER_MS = 30_000;

/** @type {Record<string, string>} */
let names = {};
let askedAt = -Infinity;
let asked = Promise.resolve();

async function ask() {
  // Without the list, pages show the ids alone.
  names = (await call("get", "/v1/nodes/names", {}).catch(() => ({ names }))).names;
}

/**
 * The beginning of a node's id, with its name as soon as that is known.
 * @param {string} id
 * @param {string | null} [known] the name, if the caller has it
 */
export function nodeLabel(id, known) {
  const label = h("span", {});
  const show = () => {
    const name = known ?? names[id];
    fill(label, h("code", {}, id.slice(0, 8)), name && ` ${name}`);
  };
  show();
  if (known === undefined) {
    if (performance.now() - askedAt > ASK_AGAIN_AFTER_MS) [askedAt, asked] = [performance.now(), ask()];
    void asked.then(show);
  }
  return label;
}
