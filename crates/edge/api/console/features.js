// Says at the top of a page that its feature is turned off, before the reader fills in a form in vain.

import { call } from "./api.js";
import { fill, h } from "./dom.js";
import { note, withCode } from "./parts.js";

/** @import { Schemas, View } from "./types.js" */
/** @typedef {keyof Schemas["Features"]} Feature */

/** @type {Record<Feature, string>} */
const IF_OFF = {
  self_service:
    "Hosts, CAs, authenticators and sinks are turned off. The operator turns them on with `self_service.enabled` in the config of each node.",
  secrets:
    "Secrets and private keys cannot be stored. The operator allows them with `self_service.key_file` in the config of each node.",
  retained_messages:
    "Retained messages are turned off for this tenant, so clients cannot store any. The setting `RetainEnabled` turns them on.",
  shared_subscriptions:
    "Shared subscriptions are turned off for this tenant. The setting `SharedSubscriptionEnabled` turns them on.",
};

/**
 * A note about the first of these features that is turned off. The style sheet hides a page's buttons for new objects
 * while the note is about `self_service`.
 * @param {View} view
 * @param {Feature[]} needed
 */
export function unlessTurnedOn(view, ...needed) {
  const element = h("div", { hidden: true, "aria-busy": "true" });
  void call("get", "/v1/tenants/{tenant}/features", { path: { tenant: view.tenant } })
    .then((features) => {
      const off = needed.find((it) => !features[it]);
      if (off)
        Object.assign(fill(element, note("warning", withCode(IF_OFF[off]))), { hidden: false }).dataset.off = off;
    })
    // The page's own data reports the error.
    .catch(() => undefined)
    .finally(() => (element.ariaBusy = null));
  return element;
}
