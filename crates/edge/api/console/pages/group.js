// The queue of one group: its backlog, limits, members, partitions and messages.

import { call, unlessMissing } from "../api.js";
import { chart, meter } from "../chart.js";
import { h } from "../dom.js";
import { bytes, count, counted, duration, time } from "../format.js";
import { groupActions, purgeSetAside, requeue } from "../group/actions.js";
import { live } from "../live.js";
import { nodeLabel } from "../names.js";
import {
  badge,
  card,
  clientLink,
  columns,
  empty,
  facts,
  figures,
  header,
  muted,
  name,
  note,
  partial,
  row,
  table,
  withCode,
} from "../parts.js";
import { decode, inLine } from "../payload.js";

/** @import { Column, Schemas, View } from "../types.js" */
/** @import { Target } from "../group/actions.js" */

const REFRESH_SECONDS = 5;

/** The number of waiting messages, and of set-aside ones, that the page shows. */
const SHOWN = 20;

const CUTS = new Map([
  ["keep_bytes", "cut short by its size limit"],
  ["quota", "cut short by the tenant's quota"],
  ["disk", "cut short by a nearly full disk"],
  ["operator", "deleted by an operator"],
]);

const REASONS = new Map([
  ["connection_ended", "the member's connection ended"],
  ["ack_timeout", "not acknowledged in time"],
  ["session_ended", "the member's session ended"],
]);

/** @param {Schemas["GroupBacklog"]} backlog */
function backlogCard({ from, step_seconds: step, messages }) {
  const labels = messages.map((_, at) => time(Date.parse(from) + at * step * 1000).slice(-8, -3));
  return card("Backlog in the last hour", chart(labels, { "Waiting and lent": messages }));
}

/** @param {Schemas["JoinRule"]} rule */
function joinRule({ users, roles, min_qos: qos }) {
  const names = [...(users ?? []).map((it) => `user ${it}`), ...(roles ?? []).map((it) => `role ${it}`)];
  return [users || roles ? names.join(", ") || "no client" : "any client", !!qos && `, with QoS ${qos} or higher`];
}

/** The API's value for a limit that nobody has set. */
const NO_LIMIT = 1e15;

/**
 * @param {number} limit
 * @param {(limit: number) => string} format
 */
function ifLimited(limit, format) {
  return limit < NO_LIMIT ? format(limit) : "";
}

/** @param {Schemas["Group"]} group */
function limitsCard({ declared, declaration: it, history, join_rule: rule }) {
  const whenFull = it.drop_oldest ? "drops the oldest message" : "drops new messages";
  const messagesMax = ifLimited(it.max_messages ?? NO_LIMIT, (max) => counted(max, "message"));
  const limits = [messagesMax, ifLimited(Number(it.max_bytes), bytes)].filter(Boolean).join(", ");
  const historyMax = ifLimited(history?.max_bytes ?? NO_LIMIT, (max) => `, up to ${bytes(max)}`);
  const cut = history?.cut_by && CUTS.get(history.cut_by);
  return card(
    "Limits and options",
    facts({
      Declared: !declared && "no; the queue lasts while it has a persistent member",
      Limits: limits || "none; the queue grows while the disk has room",
      "When full": it.refuse_publishers ? "refuses publishers" : whenFull,
      Order: it.order,
      "In flight": !!it.max_inflight && `at most ${count(it.max_inflight)} for each member`,
      "Set aside": !!it.max_deliveries && `after ${count(it.max_deliveries)} failed deliveries`,
      "Refused messages": declared ? "are set aside" : "are deleted",
      "Time limit": !!it.ack_timeout_seconds && duration(Number(it.ack_timeout_seconds)),
      Keeps: history ? duration(Number(it.keep_seconds)) + historyMax : "no history",
      History: history && [
        `${counted(history.messages, "message")}, ${bytes(history.bytes)}, since ${time(history.since)}`,
        cut && `; ${cut}`,
      ],
      "Who may join": rule ? joinRule(rule) : "any client that may read the topics",
    }),
  );
}

/**
 * @param {View} view
 * @param {Schemas["GroupMember"][]} members
 */
function membersCard(view, members) {
  const state = (/** @type {Schemas["GroupMember"]} */ it) => [
    it.node ? badge("good", "connected") : badge("plain", "offline"),
    it.demoted && [" ", badge("warning", "exceeded the time limit")],
  ];
  const rows = table(
    members,
    [
      ["Member", (it) => clientLink(view, it.client_id), "text"],
      ["State", state],
      ["Node", (it) => (it.node ? nodeLabel(it.node) : name(null))],
      ["QoS", (it) => it.qos ?? name(null), "number"],
      ["Holds", (it) => count(it.lent), "number"],
      ["Oldest held for", (it) => (it.lent || it.held_seconds ? duration(it.held_seconds) : name(null)), "number"],
    ],
    empty("No member", "Messages wait until a client subscribes to exactly this filter."),
  );
  return card("Members", rows);
}

/** @param {Schemas["GroupPartition"][]} partitions */
function partitionsCard(partitions) {
  const rows = table(partitions, [
    ["Partition", (it) => it.number],
    ["Full", (it) => [meter(it.fill_percent / 100), `${it.fill_percent} %`]],
    ["Messages", (it) => count(it.messages) + ifLimited(it.max_messages, (max) => ` of ${count(max)}`), "number"],
    ["Size", (it) => bytes(it.bytes) + ifLimited(it.max_bytes, (max) => ` of ${bytes(max)}`), "number"],
  ]);
  return partitions.length > 1 && card("Partitions", rows);
}

/** @type {Column<{message: Schemas["QueuedMessage"]}>[]} */
const MESSAGE = [
  ["Published at", (it) => time(it.message.published_at)],
  ["Topic", (it) => name(it.message.topic), "text"],
  [
    "Payload",
    ({ message: { payload_start: start, payload_encoding: encoding, payload_bytes: size } }) =>
      inLine(typeof start === "string" ? decode(start, encoding) : null, size),
    "text",
  ],
];

/** @param {Schemas["SetAsideMessage"]} message */
function reasonOf({ reason, reason_code: code, deliveries }) {
  if (reason === "refused") return `refused with 0x${code?.toString(16).toUpperCase()}`;
  return `${REASONS.get(reason ?? "") ?? "failed"}, delivery ${deliveries}`;
}

/**
 * @param {View} view
 * @param {Target} target
 * @param {Schemas["SetAsideMessage"][]} messages
 * @param {number} total
 */
function setAsideCard(view, target, messages, total) {
  const mayAct = view.may("operator");
  return card(
    null,
    h(
      "div",
      { class: "heading" },
      h("h2", {}, "Set-aside messages"),
      mayAct && row(requeue(target), purgeSetAside(target)),
    ),
    table(messages, [
      ...MESSAGE,
      ["Reason", reasonOf, "text"],
      ["Member", (it) => clientLink(view, it.member)],
      ["Actions", (it) => mayAct && requeue(target, it.id), "actions"],
    ]),
    total > messages.length &&
      partial(
        muted(withCode(`The first ${messages.length} of ${count(total)}. \`bifrust group set-aside\` lists all.`)),
      ),
  );
}

/** @param {Schemas["WaitingMessage"][]} messages */
function waitingCard(messages) {
  const state = (/** @type {Schemas["WaitingMessage"]} */ it) =>
    it.withheld ? badge("warning", "withheld") : it.deliveries ? `failed ${counted(it.deliveries, "time")}` : "waiting";
  const nothing = empty("No message waits", "Messages wait here while the members are offline or busy.");
  return card(
    "First waiting messages",
    table(messages, [...MESSAGE, ["QoS", (it) => it.message.qos, "number"], ["State", state]], nothing),
  );
}

/** @param {Schemas["Group"]} group */
const totals = (group) =>
  figures([
    ["Waiting", count(group.waiting), group.withheld > 0 && `and ${count(group.withheld)} withheld`],
    ["Lent", count(group.lent), `${counted(group.connected_members, "member")} connected`],
    ["Oldest message", group.waiting + group.lent ? duration(group.oldest_age_seconds) : "–"],
    ["Set aside", count(group.set_aside)],
    ["Fullest partition", `${group.fill_percent} %`, `${bytes(group.bytes)} in all`],
  ]);

/** @param {View} view */
export function render(view) {
  const path = { tenant: view.tenant, filter: view.get("filter") };
  async function load() {
    const group = await unlessMissing(call("get", "/v1/tenants/{tenant}/groups/{filter}", { path }));
    if (!group) return null;
    const query = { limit: SHOWN };
    const [backlog, waiting, aside] = await Promise.all([
      unlessMissing(call("get", "/v1/tenants/{tenant}/groups/{filter}/backlog", { path })),
      unlessMissing(call("get", "/v1/tenants/{tenant}/groups/{filter}/messages", { path, query })),
      group.set_aside ? call("get", "/v1/tenants/{tenant}/groups/{filter}/set-aside", { path, query }) : null,
    ]);
    return { group, backlog, waiting, aside };
  }
  /** @type {Target} */
  const target = { path, refresh: () => page.refresh() };
  const page = live(view, REFRESH_SECONDS, load, (data) => {
    if (!data) return card(null, empty("This group has no queue", withCode("`bifrust group declare` gives it one.")));
    const { group, backlog, waiting, aside } = data;
    return [
      view.may("operator") && row(groupActions(target, group)),
      group.warnings?.map((it) => note("warning", withCode(it))),
      totals(group),
      columns(backlog && backlogCard(backlog), limitsCard(group)),
      membersCard(view, group.members),
      aside && setAsideCard(view, target, aside.items, group.set_aside),
      partitionsCard(group.partitions),
      waiting && waitingCard(waiting.items),
    ];
  });
  return [header(name(path.filter), "The queue of a shared group."), page];
}
