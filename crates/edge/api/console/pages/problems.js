// The recent refusals and drops of a tenant, by their cause.

import { call } from "../api.js";
import { h } from "../dom.js";
import { causeOf, countsMessages, extentOf, toneOf } from "../findings.js";
import { count, counted, time } from "../format.js";
import { live } from "../live.js";
import {
  badge,
  card,
  clientLink,
  empty,
  header,
  incomplete,
  link,
  muted,
  name,
  note,
  row,
  table,
  withCode,
} from "../parts.js";

/** @import { Schemas, View } from "../types.js" */

/**
 * @param {View} view
 * @param {Schemas["Happening"]} last
 */
function explanation(view, { step, client_id: client, topic }) {
  if (!client) return null;
  const isOfMessage = step === "dropped" && topic;
  return link(isOfMessage ? view.href("why", { topic, to: client }) : view.href("client", { id: client }), "Explain");
}

/**
 * @param {View} view
 * @param {Schemas["Cause"]} cause
 */
function causeCard(view, { examples, advice, clients, count: total }) {
  const last = examples[0];
  if (!last) return null;
  const whose = (last.client_id || last.topic) && counted(clients, last.client_id ? "client" : "topic");
  return card(
    null,
    h(
      "div",
      { class: "heading" },
      h("h2", {}, causeOf(last)),
      row(muted(whose), badge(toneOf(last), extentOf(last, total))),
    ),
    advice && note("plain", withCode(advice)),
    table(examples, [
      ["Last", (it) => time(it.at)],
      ["Client", (it) => clientLink(view, it.client_id), "text"],
      ["User", (it) => name(it.user)],
      ["Topic", (it) => name(it.topic), "text"],
      ["Detail", (it) => it.detail, "text"],
      [countsMessages(last) ? "Messages" : "Times", (it) => count(it.count), "number"],
      ["Why", (it) => explanation(view, it), "actions"],
    ]),
  );
}

/** @param {View} view */
export function render(view) {
  const load = () => call("get", "/v1/tenants/{tenant}/problems", { path: { tenant: view.tenant } });
  const advice = ["If a message is missing all the same, ", link(view.href("why"), "ask why"), "."];
  return [
    header("Problems", "Refusals, drops and lost connections that the nodes remember, the most recent first."),
    live(view, 5, load, ({ items, missing_nodes, complete_since: since }) => [
      incomplete(missing_nodes),
      since && note("plain", "Nodes forget when they restart or need the room. Complete since: ", time(since)),
      items.length
        ? items.map((it) => causeCard(view, it))
        : card(null, empty("Nothing was refused or dropped", advice)),
    ]),
  ];
}
