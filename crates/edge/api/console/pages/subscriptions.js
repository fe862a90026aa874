// The subscriptions of a tenant, and who gets the messages of a topic.

import { call } from "../api.js";
import { input } from "../controls.js";
import { searchForm } from "../filters.js";
import { live } from "../live.js";
import { badge, card, clientLink, empty, header, incomplete, link, name, pager, table } from "../parts.js";

/** @import { Column, Schemas, View } from "../types.js" */

/** @param {string} filter */
function delivery(filter) {
  const [, group] = /^\$o?share\/([^/]*)\//.exec(filter) ?? [];
  return group === undefined ? "every message" : [badge("plain", "shared"), " in the group ", name(group)];
}

/** @param {View} view */
export function render(view) {
  const topic = view.get("topic") || undefined;
  const query = { topic, after: view.get("after") || undefined };
  const load = () => call("get", "/v1/tenants/{tenant}/subscriptions", { path: { tenant: view.tenant }, query });
  /** @type {Column<Schemas["Subscription"]>[]} */
  const layout = [
    ["Client id", (it) => clientLink(view, it.client_id), "text"],
    ["Filter", (it) => name(it.filter), "text"],
    ["QoS", (it) => it.qos, "number"],
    ["Delivery", (it) => delivery(it.filter)],
  ];
  const nothing = topic
    ? empty(
        "Nobody subscribes to this topic",
        "If a client should, ",
        link(view.href("why", { topic }), "ask why"),
        ".",
      )
    : empty("No subscriptions", "Clients get no messages until they subscribe.");
  const field = input(topic, { type: "search", placeholder: "sensors/17/temperature" });
  return [
    header("Subscriptions", "The filters of connected clients and of persistent sessions."),
    card(
      null,
      searchForm(view, { topic: ["Who subscribes to the topic", field] }),
      live(view, 0, load, ({ items, next, missing_nodes }) => [
        incomplete(missing_nodes),
        table(items, layout, next ? empty("No match on this page", "The list goes on.") : nothing),
        pager(view, "subscriptions", next, { topic }),
      ]),
    ),
  ];
}
