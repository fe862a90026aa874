// What a tenant does now and did in the last hour, beside its quotas.

import { call } from "../api.js";
import { chart, meter } from "../chart.js";
import { causeOf, extentOf, toneOf } from "../findings.js";
import { amount, bytes, count, counted, short, time } from "../format.js";
import { live } from "../live.js";
import {
  badge,
  card,
  columns,
  empty,
  figures,
  firstSteps,
  header,
  incomplete,
  link,
  muted,
  note,
  table,
} from "../parts.js";

/** @import { Schemas, View } from "../types.js" */

const PROBLEMS_SHOWN = 5;

/** @param {string} tenant */
async function load(tenant) {
  const path = { tenant };
  // Without a start, the node would add up the records of two months.
  const now = new Date().toISOString();
  const [state, usage, rates, problems] = await Promise.all([
    call("get", "/v1/tenants/{tenant}", { path }),
    call("get", "/v1/tenants/{tenant}/usage", { path, query: { from: now, to: now } }),
    call("get", "/v1/tenants/{tenant}/rates", { path }),
    call("get", "/v1/tenants/{tenant}/problems", { path }),
  ]);
  return { state, current: usage.current, quotas: usage.quotas, rates, problems: problems.items };
}

/** @param {Schemas["QuotaUse"]} quota */
function share({ used, limit }) {
  if (typeof used !== "number") return muted("a rate on each node");
  const part = limit ? used / limit : 1;
  return [meter(part), `${count(100 * part)} %`];
}

/**
 * @param {View} view
 * @param {Schemas["QuotaUse"][]} quotas
 */
function quotaCard(view, quotas) {
  const none = empty("No quota is set", "See ", link(view.href("settings"), "what can be limited"), ".");
  const rows = table(
    quotas,
    [
      ["Quota", (it) => it.name],
      ["Used", (it) => (typeof it.used === "number" ? amount(it.used, it.unit) : "–"), "number"],
      ["Limit", (it) => amount(it.limit, it.unit), "number"],
      ["Share", share],
    ],
    none,
  );
  return card("Quotas", rows);
}

/**
 * @param {View} view
 * @param {Schemas["Cause"][]} causes
 */
function problemCard(view, causes) {
  const newest = causes
    .slice(0, PROBLEMS_SHOWN)
    .flatMap((it) => (it.examples[0] ? [{ ...it, last: it.examples[0] }] : []));
  const rows = table(
    newest,
    [
      ["Cause", (it) => link(view.href("problems"), causeOf(it.last)), "text"],
      ["Count", (it) => badge(toneOf(it.last), extentOf(it.last, it.count)), "number"],
      ["Last", (it) => time(it.last.at), "number"],
    ],
    empty("No problems", "Refused clients and dropped messages appear here, with their cause."),
  );
  return card("Recent problems", rows);
}

/**
 * @param {View} view
 * @param {Awaited<ReturnType<typeof load>>} data
 */
function draw(view, { state, current, quotas, rates, problems }) {
  const { connections, messages_in_per_second: received, messages_out_per_second: sent } = rates;
  const labels = connections.map((_, at) =>
    time(Date.parse(rates.from) + at * rates.step_seconds * 1000).slice(-8, -3),
  );
  const subscriptions =
    current.transient_subscriptions + current.persistent_subscriptions + current.shared_subscriptions;
  const isUnused = ![...connections, ...received, ...Object.values(current)].some(Boolean);
  return [
    state.suspended && note("warning", "This tenant is suspended, so all its clients are refused."),
    isUnused && note("plain", "No client has connected in the last hour. ", firstSteps(view)),
    incomplete(rates.missing_nodes),
    figures([
      ["Connections", count(current.connections), counted(current.persistent_sessions, "persistent session")],
      ["Messages per second", short(received.at(-1) ?? 0), `${short(sent.at(-1) ?? 0)} delivered`],
      ["Subscriptions", count(subscriptions), `${count(current.shared_subscriptions)} shared`],
      ["Queued messages", count(current.queued_messages), bytes(current.queued_bytes)],
      ["Retained topics", count(current.retained_topics), bytes(current.retained_bytes)],
    ]),
    columns(
      card("Connections", chart(labels, { Connections: connections })),
      card("Messages per second", chart(labels, { Published: received, Delivered: sent })),
    ),
    columns(problemCard(view, problems), quotaCard(view, quotas)),
  ];
}

/** @param {View} view */
export function render(view) {
  return [
    header("Overview", `The tenant ${view.tenant} in the last hour, on all nodes.`),
    live(
      view,
      5,
      () => load(view.tenant),
      (data) => draw(view, data),
    ),
  ];
}
