// The shared subscriptions of a tenant, with their members and backlog.

import { call } from "../api.js";
import { h } from "../dom.js";
import { unlessTurnedOn } from "../features.js";
import { count, counted, duration } from "../format.js";
import { live } from "../live.js";
import { nodeLabel } from "../names.js";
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
  pager,
  presence,
  row,
  table,
} from "../parts.js";

/** @import { Schemas, View } from "../types.js" */

/** Seldom, because each list reads all routes of the tenant. */
const REFRESH_SECONDS = 30;

/**
 * @param {View} view
 * @param {Schemas["SharedGroup"]} group
 */
function groupCard(view, { filter, members, queued_messages: backlog }) {
  const connected = muted(
    `${members.filter((it) => it.connected).length} of ${counted(members.length, "member")} connected`,
  );
  const waiting = badge(backlog ? "warning" : "good", backlog ? `${count(backlog)} waiting` : "no backlog");
  return card(
    null,
    h("div", { class: "heading" }, h("h2", {}, name(filter)), row(connected, waiting)),
    table(members, [
      ["Member", (it) => clientLink(view, it.client_id), "text"],
      ["State", presence],
      ["Session", (it) => (it.persistent ? "persistent" : "transient")],
      ["Node", (it) => (it.node ? nodeLabel(it.node) : name(null))],
      ["Queued", (it) => count(it.queued_messages), "number"],
      ["In flight", (it) => count(it.in_flight_messages), "number"],
    ]),
  );
}

/**
 * @param {View} view
 * @param {Schemas["Group"][]} groups
 */
function queuesCard(view, groups) {
  return card(
    "Queues of groups",
    table(groups, [
      [
        "Group",
        (it) => [
          link(view.href("group", { filter: it.filter }), name(it.filter)),
          it.paused && [" ", badge("warning", "paused")],
        ],
        "text",
      ],
      ["Full", (it) => `${it.fill_percent} %`, "number"],
      ["Declared", (it) => (it.declared ? "yes" : "no")],
      ["Waiting", (it) => count(it.waiting), "number"],
      ["Lent", (it) => count(it.lent), "number"],
      ["Withheld", (it) => count(it.withheld), "number"],
      ["Set aside", (it) => count(it.set_aside), "number"],
      ["Oldest message", (it) => (it.waiting + it.lent ? duration(it.oldest_age_seconds) : name(null)), "number"],
      ["Connected members", (it) => count(it.connected_members), "number"],
    ]),
  );
}

/** @param {View} view */
export function render(view) {
  const query = { after: view.get("after") || undefined };
  const path = { tenant: view.tenant };
  const load = async () => {
    const [page, queues] = await Promise.all([
      call("get", "/v1/tenants/{tenant}/shared-groups", { path, query }),
      call("get", "/v1/tenants/{tenant}/groups", { path, query: { limit: 1000 } }),
    ]);
    return { ...page, queues: queues.items };
  };
  const advice = [
    "Let several consumers subscribe to ",
    name("$share/GROUP/FILTER"),
    ". Each message then goes to one of them.",
  ];
  const nothing = (/** @type {unknown} */ next) =>
    next ? empty("No group on this page", "The list goes on.") : empty("No shared groups", advice);
  return [
    header(
      "Shared groups",
      "Consumers that share the messages of a filter. A member's queue also has those of its other subscriptions.",
    ),
    unlessTurnedOn(view, "shared_subscriptions"),
    live(view, REFRESH_SECONDS, load, ({ items, next, missing_nodes, queues }) => [
      incomplete(missing_nodes),
      queues.length ? queuesCard(view, queues) : null,
      items.length || queues.length ? items.map((it) => groupCard(view, it)) : card(null, nothing(next)),
      pager(view, "groups", next),
    ]),
  ];
}
