// The operator's start page: health, clients, traffic, the resources of each node, certificates and the last backup.

import { call } from "../api.js";
import { chart, meter } from "../chart.js";
import { bytes, count, counted, duration, short, time } from "../format.js";
import { causeInWords } from "../health.js";
import { live } from "../live.js";
import { nodeLabel } from "../names.js";
import { badge, card, columns, empty, figures, header, link, muted, name, note, table } from "../parts.js";
import { href } from "../routes.js";

/** @import { Child, Column, Schemas, View } from "../types.js" */

const HOUR_MS = 3_600_000;

/** Time between two requests for the seven days, whose bars change slowly. */
const WEEK_EVERY_MS = 30_000;

const DAY_AND_HOUR = new Intl.DateTimeFormat("en-GB", {
  day: "numeric",
  month: "short",
  hour: "2-digit",
  minute: "2-digit",
});

/** @param {number[]} values */
const sum = (values) => values.reduce((all, it) => all + it, 0);

/**
 * A list of the last hour with null for each step that no node has a record of.
 * @param {Schemas["RecentTraffic"]} hour
 * @param {number[]} values
 */
const withGaps = (hour, values) => values.map((value, at) => (hour.known[at] ? value : null));

/** The banner has the causes of any other state. @param {Schemas["ClusterHealth"]} health */
function drawHealth({ state, causes }) {
  const remarks = causes.filter((it) => it.state === "healthy");
  return [
    state === "healthy" && note("good", "The cluster is healthy."),
    remarks.map((it) => note(it.is_warning ? "warning" : "plain", causeInWords(it))),
  ];
}

/**
 * @param {Schemas["LastBackup"] | null | undefined} backup
 * @returns {[string, string, Child]}
 */
function backupFigure(backup) {
  if (!backup) return ["Last backup", "None", "run bifrust backup"];
  const seconds = Math.max(0, Math.round((Date.now() - Date.parse(backup.finished_at)) / 1000));
  return ["Last backup", `${duration(seconds)} ago`, `${time(backup.finished_at)}, ${bytes(backup.bytes)}`];
}

/**
 * @param {number | null | undefined} used
 * @param {number | null | undefined} total
 * @param {(value: number) => string} format
 */
function usage(used, total, format) {
  if (typeof used !== "number") return "–";
  return total ? [meter(used / total), `${format(used)} of ${format(total)}`] : format(used);
}

/** @param {Schemas["Dashboard"]} dashboard */
function nodeCard({ nodes, missing_nodes: missing }) {
  /** @type {(title: string, cell: (used: Schemas["NodeResources"]) => Child) => Column<Schemas["DashboardNode"]>} */
  const column = (title, cell) => [title, (it) => (it.resources ? cell(it.resources) : "–")];
  const rows = table(nodes, [
    ["Node", (it) => [nodeLabel(it.id, it.name ?? null), " ", !it.resources && badge("bad", "no answer")]],
    column("Clients", (it) => count(it.clients)),
    column("Connections", (it) => count(it.connections)),
    column("CPU cores", (it) => usage(it.cpu_cores_used, it.cpu_cores, (value) => String(Number(value.toFixed(2))))),
    column("Memory", (it) => usage(it.memory_bytes, it.memory_total_bytes, bytes)),
    column("Disk", ({ disk_total_bytes: total, disk_free_bytes: free }) =>
      usage(total && total - (free ?? 0), total, bytes),
    ),
    column("Stored data", (it) => bytes(it.data_bytes)),
  ]);
  const gaps = missing.map((it) => muted("Node ", nodeLabel(it.node), ` ${it.reason}, so the sums lack its part.`));
  return card("Nodes", rows, gaps);
}

/** @param {Schemas["MeteredTraffic"] | null} week */
function weekCard(week) {
  const title = "Messages per hour in the last seven days";
  if (!week) return card(title, empty("Not available", "The metering records cannot be read now."));
  const { messages_in: published, messages_out: delivered } = week;
  const labels = published.map((_, at) => DAY_AND_HOUR.format(Date.parse(week.from) + at * HOUR_MS));
  const totals =
    `In all: ${count(sum(published))} published (${bytes(sum(week.bytes_in))}), ` +
    `${count(sum(delivered))} delivered (${bytes(sum(week.bytes_out))}).`;
  return card(title, chart(labels, { Published: published, Delivered: delivered }, "bars"), muted(totals));
}

/**
 * A chart above a table of the reasons, or null if nothing was counted.
 * @param {Child} drawing
 * @param {string} unit the title of the column with the numbers
 * @param {Record<string, number>} counts
 */
function withReasons(drawing, unit, counts) {
  const reasons = Object.entries(counts).sort((a, b) => b[1] - a[1]);
  if (!reasons.length) return null;
  return [
    drawing,
    table(reasons, [
      ["Reason", ([reason]) => name(reason)],
      [unit, ([, number]) => count(number), "number"],
    ]),
  ];
}

/**
 * @param {Schemas["RecentTraffic"]} hour
 * @param {string[]} labels
 */
function dropCard(hour, labels) {
  const drawing = chart(labels, { "Dropped per second": withGaps(hour, hour.dropped_per_second) });
  return card(
    "Dropped messages in the last hour",
    withReasons(drawing, "Messages", hour.dropped) ?? empty("None", "Drops appear here with their reason."),
  );
}

/**
 * @param {Schemas["RecentTraffic"]} hour
 * @param {string[]} labels
 */
function refusalCard(hour, labels) {
  const drawing = chart(labels, { "Refused per second": withGaps(hour, hour.refused_logins_per_second) });
  return card(
    "Refused logins in the last hour",
    withReasons(drawing, "Logins", hour.refused_logins) ?? empty("None", "Refusals appear here with their reason."),
  );
}

/** @param {Schemas["DashboardBacklog"][]} backlogs */
function backlogCard(backlogs) {
  const rows = table(backlogs, [
    ["Group", (it) => link(href(it.tenant, "group", { filter: it.filter }), name(it.filter)), "text"],
    ["Tenant", (it) => name(it.tenant)],
    ["Fullest partition", (it) => [meter(it.fill_percent / 100), `${it.fill_percent} %`]],
    ["Waiting and lent", (it) => count(it.messages), "number"],
    ["Oldest message", (it) => duration(it.oldest_age_seconds), "number"],
    ["Connected members", (it) => count(it.connected_members), "number"],
  ]);
  return rows && card("Largest backlogs of groups", rows);
}

/** @param {Schemas["ExpiringCertificate"]} certificate */
function userOf({ kind, tenant, nodes }) {
  if (!tenant) return nodes.map((id, at) => [at > 0 && ", ", nodeLabel(id)]);
  return link(href(tenant, kind === "host" ? "hosts" : "authorities"), `${kind} of ${tenant}`);
}

/** @param {Schemas["Dashboard"]} dashboard */
function certificateCard({ certificates, more_certificates: more }) {
  const rows = table(
    certificates,
    [
      ["Certificate", (it) => name(it.name), "text"],
      ["Expires", (it) => badge(it.expired ? "bad" : "warning", (it.expired ? "expired " : "") + time(it.expires_at))],
      ["Used by", userOf, "text"],
    ],
    empty("None", "No certificate of a node or a tenant is near its end."),
  );
  return card("Certificates about to expire", rows, more > 0 && muted(`And ${counted(more, "further certificate")}.`));
}

/** @param {[Schemas["Dashboard"], Schemas["MeteredTraffic"] | null]} data */
function draw([dashboard, week]) {
  const { traffic, last_hour: hour, nodes } = dashboard;
  const published = withGaps(hour, hour.messages_in_per_second);
  const delivered = withGaps(hour, hour.messages_out_per_second);
  const labels = published.map((_, at) => time(Date.parse(hour.from) + at * hour.step_seconds * 1000).slice(-8, -3));
  const answering = nodes.filter((it) => it.resources).length;
  return [
    figures([
      ["Nodes that answer", `${answering} of ${nodes.length}`, link(href("", "nodes"), "roles and ranges")],
      [
        "Logged-in clients",
        count(traffic.clients),
        [`${counted(traffic.connections, "connection")}, `, link(href("", "tenants"), "by tenant")],
      ],
      [
        "Messages per second",
        short(traffic.messages_in_per_second),
        `${short(traffic.messages_out_per_second)} delivered`,
      ],
      [
        "Dropped per second",
        short(traffic.dropped_per_second),
        `${count(sum(Object.values(hour.dropped)))} in the last hour`,
      ],
      backupFigure(dashboard.last_backup),
    ]),
    columns(
      card("Logged-in clients in the last hour", chart(labels, { Clients: withGaps(hour, hour.clients) })),
      refusalCard(hour, labels),
    ),
    columns(
      card("Messages per second in the last hour", chart(labels, { Published: published, Delivered: delivered })),
      weekCard(week),
    ),
    nodeCard(dashboard),
    backlogCard(dashboard.backlogs),
    columns(dropCard(hour, labels), certificateCard(dashboard)),
  ];
}

/** @param {View} view */
export function render(view) {
  /** @type {Promise<Schemas["MeteredTraffic"] | null>} */
  let week = Promise.resolve(null);
  let weekAskedAt = -Infinity;

  function load() {
    if (performance.now() - weekAskedAt > WEEK_EVERY_MS) {
      weekAskedAt = performance.now();
      // The other figures are still of use while the registry is down.
      week = call("get", "/v1/usage/traffic", {}).catch(() => {
        weekAskedAt = -Infinity;
        return null;
      });
    }
    return Promise.all([call("get", "/v1/dashboard", {}), week]);
  }

  // Loaded apart from the figures, which a node that is cut off refuses. The banner reports a failure of this request.
  const loadHealth = () => call("get", "/v1/health", {}).catch(() => null);
  return [
    header("Dashboard", "All tenants on all nodes."),
    live(view, 3, loadHealth, (health) => health && drawHealth(health)),
    live(view, 5, load, draw),
  ];
}
