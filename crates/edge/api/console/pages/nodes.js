// The nodes of the cluster, and whether one of them may fail.

import { call, unlessMissing } from "../api.js";
import { ask, button, toast } from "../controls.js";
import { h } from "../dom.js";
import { bytes, count, counted, duration, sentence, time } from "../format.js";
import { live } from "../live.js";
import { nodeLabel } from "../names.js";
import { badge, card, figures, header, muted, note, table, withCode } from "../parts.js";

/** @import { Column, Schemas, View } from "../types.js" */
/** @typedef {{id: string, member?: Schemas["Node"], report?: Schemas["NodeReport"]}} Row */

/** Clients that a drain moves per second, as on the command line. */
const DRAIN_RATE = 500;

const SERVICES = ["sessions", "retained", "routes", "registry"];

/** @param {Row} node */
const nameOf = ({ member, report }) => member?.name ?? report?.name ?? null;

/** @param {Row} node */
const label = (node) => nodeLabel(node.id, nameOf(node));

/** A second line in a cell, which keeps the table narrow. @param {string | null | undefined} text */
const below = (text) => text && h("div", {}, muted(text));

/** Keeps the nodes of a sub-cluster together. @param {Row} node */
const sortKey = (node) => `${node.member?.roles?.join("") ?? ""} ${nameOf(node) ?? ""}`;

async function load() {
  const [nodes, cluster] = await Promise.all([
    call("get", "/v1/nodes", {}),
    unlessMissing(call("get", "/v1/cluster", {})),
  ]);
  const ids = new Set([...(cluster?.nodes ?? []), ...nodes.items].map((it) => it.id));
  /** @type {Row[]} */
  const rows = [...ids].map((id) => ({
    id,
    member: cluster?.nodes.find((it) => it.id === id),
    report: nodes.items.find((it) => it.id === id),
  }));
  rows.sort((a, b) => sortKey(a).localeCompare(sortKey(b), "en", { numeric: true }));
  return { cluster, rows };
}

/** @param {Row} node */
function state({ member, report }) {
  const readiness = report?.state?.readiness;
  if (member?.draining && !member.leads && report?.state?.connections === 0) return badge("plain", "drained");
  if (readiness) return badge(readiness === "ready" ? "good" : "warning", readiness);
  if (!member || member.state === "alive") return badge("warning", report ? "does not answer" : "has data of its own");
  return badge(member.state === "left" ? "plain" : "bad", member.state);
}

const LINK_FAULTS = new Map([
  ["silent", "link does not answer"],
  ["lossy", "link loses packets"],
  ["large_packets_lost", "link loses large packets: check the MTU"],
]);

/** @param {Row} node */
function fitness({ member, report }) {
  if (!member || !report?.state) return null;
  const unfit = member.unfit ? badge("bad", member.unfit.replace("_", " ")) : badge("good", "fit");
  const link = member.link && [" ", badge("warning", LINK_FAULTS.get(member.link) ?? member.link)];
  return [unfit, link, member.differs.map((it) => [" ", badge("warning", `other ${it}`)])];
}

/** @param {Schemas["Cluster"]} cluster */
function redundancy({ may_fail: spare, zone_may_fail: zoneMayFail }) {
  return [
    spare
      ? note("good", `Any ${spare === 1 ? "one node" : counted(spare, "node")} may fail: the others have the data.`)
      : note("warning", "No node may fail now: data could become unavailable."),
    zoneMayFail === false && note("warning", "No zone may fail now."),
  ];
}

/** @param {Schemas["RunningCopy"]} copy */
function runningCopy({ node, range, fetched_bytes: fetched, percent, seconds_left: left }) {
  const estimate = typeof left === "number" ? `, ${percent} % done, about ${duration(left)} left` : "";
  return note("plain", "Node ", nodeLabel(node), ` copies range ${range}: ${bytes(fetched)} fetched${estimate}.`);
}

/** @param {Schemas["Cluster"] | null} cluster */
function verdict(cluster) {
  if (!cluster)
    return note("plain", "This node runs on its own, with one copy of its data. Take backups, or run three nodes.");
  return [
    cluster.waiting && note("warning", withCode(sentence(`waiting: ${cluster.waiting}`))),
    // In an outage, it would mislead to speak of what a further failure may do.
    cluster.health?.state !== "down" && redundancy(cluster),
    cluster.replicas_differ && note("bad", withCode("Replicas of a range differ. Run `bifrust cluster check`.")),
    cluster.stuck_replicas.map((it) =>
      note("warning", `Range ${it.range} on node `, nodeLabel(it.node), ` cannot follow the log: ${it.explanation}.`),
    ),
    cluster.running_copies.map(runningCopy),
    cluster.refused.map((it) => note("warning", `In the last 30 s, link with ${it.address} ${it.reason}.`)),
  ];
}

/**
 * @param {Row} node
 * @param {() => unknown} refresh
 */
function action(node, refresh) {
  const { id, member, report } = node;
  if (!member || !report?.state) return null;
  const done = (/** @type {string} */ text) => () => [toast("good", text), refresh()];
  if (member.draining) {
    return button("Resume", () =>
      call("post", "/v1/cluster/nodes/{node}/resume", { path: { node: id } }).then(
        done("The node accepts clients again."),
      ),
    );
  }
  const text =
    "It moves its clients and the ranges that it leads to other nodes, and accepts no client until you resume it.";
  const drain = () =>
    call("post", "/v1/cluster/nodes/{node}/drain/{rate}", { path: { node: id, rate: DRAIN_RATE } }).then(
      done("The drain has begun."),
    );
  return button("Drain", () =>
    ask({ title: `Drain node ${label(node).textContent}?`, text, label: "Drain", kind: "danger" }, drain),
  );
}

/** @param {Schemas["ServiceShare"] | undefined} part */
function share(part) {
  if (!part) return "–";
  const work = typeof part.work_share === "number" && `, ${Math.round(100 * part.work_share)} %`;
  return [`${part.leads} of ${part.ranges}`, work];
}

/**
 * Each node's part of each service.
 * @param {Schemas["Cluster"]} cluster
 * @param {Row[]} rows
 */
function services(cluster, rows) {
  const storing = rows.filter((it) => Object.keys(it.member?.services ?? {}).length);
  if (!storing.length) return null;
  const totals = SERVICES.flatMap((service) => {
    const total = cluster.services[service];
    return total ? `${service} ${counted(total.ranges, "range")}, ${count(total.work_per_second)}/s` : [];
  });
  /** @type {Column<Row>[]} */
  const shares = SERVICES.map((service) => [
    service.charAt(0).toUpperCase() + service.slice(1),
    (it) => share(it.member?.services[service]),
    "number",
  ]);
  return card(
    "Ranges and work",
    muted("The ranges that each node leads, of those that it stores, and its share of the service's work."),
    table(storing, [["Node", label], ...shares]),
    muted(`In all: ${totals.join("; ")}.`),
  );
}

/** @param {View} view */
export function render(view) {
  /** @type {ReturnType<typeof live>} */
  const page = live(view, 3, load, ({ cluster, rows }) => {
    const states = rows.flatMap((it) => it.report?.state ?? []);
    const nodes = table(rows, [
      [
        "Node",
        (it) => [label(it), " ", it.report?.is_this_node && badge("plain", "this node"), below(it.member?.address)],
      ],
      ["State", (it) => [state(it), " ", fitness(it)], "text"],
      ["Roles", (it) => it.member?.roles?.join(", ") ?? "–", "text"],
      ["Zone", (it) => it.member?.zone ?? "–"],
      ["Leads", (it) => (it.member?.ranges ? `${it.member.leads} of ${it.member.ranges}` : "–"), "number"],
      ["Connections", (it) => it.report?.state && count(it.report.state.connections), "number"],
      ["Memory", (it) => it.report?.state && bytes(it.report.state.memory_bytes ?? 0), "number"],
      [
        "Version",
        ({ report }) => report?.state && [report.state.version, below(`started ${time(report.state.started_at)}`)],
      ],
      ["Actions", (it) => view.may("operator") && action(it, page.refresh), "actions"],
    ]);
    return [
      verdict(cluster),
      figures([
        ["Nodes ready", `${states.filter((it) => it.readiness === "ready").length} of ${rows.length}`],
        ["Replicas of the data", String((cluster?.fewest_copies ?? 1) || "unknown")],
        ["Connections", count(states.reduce((sum, it) => sum + it.connections, 0))],
      ]),
      card(null, nodes),
      cluster && services(cluster, rows),
    ];
  });
  return [header("Nodes", "The cluster as this node sees it."), page];
}
