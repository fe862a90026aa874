// Follows what happens to a client or a topic, on all nodes.

import { call, unlessMissing } from "../api.js";
import { ask, button, field, form, input, select } from "../controls.js";
import { toneOf } from "../findings.js";
import { counted, duration } from "../format.js";
import { live } from "../live.js";
import { nodeLabel } from "../names.js";
import { badge, card, clientLink, empty, header, incomplete, link, name, note, row, table } from "../parts.js";
import { decode, inLine } from "../payload.js";

/** @import { Column, Schemas, View } from "../types.js" */

/** Number of the newest entries that stay on the page. */
const KEPT = 300;

const DURATIONS = { 60: "1 minute", 300: "5 minutes", 1800: "30 minutes" };

/**
 * @param {View} view
 * @returns {Column<Schemas["Happening"]>[]}
 */
const layout = (view) => [
  ["Time", (it) => new Date(it.at).toLocaleTimeString("en-GB") + it.at.slice(-5, -1)],
  ["Step", (it) => badge(toneOf(it), it.step.replace("_", " "))],
  ["Client", (it) => clientLink(view, it.client_id), "text"],
  ["Topic", (it) => name(it.topic), "text"],
  ["QoS", (it) => it.qos, "number"],
  [
    "Payload",
    (it) =>
      typeof it.payload_bytes === "number" &&
      inLine(decode(it.payload_start ?? "", it.payload_encoding), it.payload_bytes),
    "text",
  ],
  ["Detail", (it) => [it.reason, it.detail].filter(Boolean).join(": "), "text"],
  ["Node", (it) => nodeLabel(it.node)],
];

/**
 * @param {View} view
 * @param {string} id
 */
function entries(view, id) {
  const path = { tenant: view.tenant, id };
  /** @type {{items: Schemas["Happening"][], lost: number, missing: Schemas["MissingNode"][], hasEnded: boolean, after?: string}} */
  let seen = { items: [], lost: 0, missing: [], hasEnded: false };
  async function load() {
    if (seen.hasEnded) return seen;
    const page = await unlessMissing(
      call("get", "/v1/tenants/{tenant}/traces/{id}/entries", { path, query: { after: seen.after, limit: 1000 } }),
    );
    const items = [...(page?.items.reverse() ?? []), ...seen.items].slice(0, KEPT);
    seen = {
      items,
      lost: seen.lost + (page?.lost ?? 0),
      missing: page?.missing_nodes ?? [],
      hasEnded: !page?.next,
      after: page?.next ?? undefined,
    };
    return seen;
  }
  const stop = () =>
    ask(
      {
        title: "Stop this trace?",
        text: "The nodes discard its entries. Those on this page stay until you leave it.",
        label: "Stop",
        kind: "danger",
      },
      () => call("delete", "/v1/tenants/{tenant}/traces/{id}", { path }),
    );
  return live(view, 1, load, ({ items, lost, missing, hasEnded }) => [
    row(hasEnded ? badge("plain", "ended") : [badge("good", "running"), button("Stop", stop)]),
    incomplete(missing),
    lost > 0 &&
      note(
        "warning",
        `The nodes have discarded ${counted(lost, "step")} before they were read. Use a narrower filter.`,
      ),
    table(
      items,
      layout(view),
      hasEnded
        ? empty("No entries", "Start a new trace.")
        : empty("Nothing has happened yet", "Let the client connect, or publish a message."),
    ),
  ]);
}

/** @param {View} view */
function running(view) {
  const load = () => call("get", "/v1/tenants/{tenant}/traces", { path: { tenant: view.tenant } });
  return live(view, 5, load, ({ items }) =>
    table(
      items,
      [
        [
          "Trace",
          (it) => link(view.href("trace", { id: it.id, client: it.client_id, filter: it.filter }), name(it.id)),
        ],
        ["Client", (it) => name(it.client_id), "text"],
        ["Filter", (it) => name(it.filter), "text"],
        ["Ends in", (it) => (it.remaining_seconds ? duration(it.remaining_seconds) : "ended"), "number"],
      ],
      empty("No trace runs", "Name a client, a topic filter or both, and start one."),
    ),
  );
}

/** @param {View} view */
export function render(view) {
  const [client, filter, seconds] = [
    input(view.get("client")),
    input(view.get("filter"), { placeholder: "sensors/#" }),
    select(DURATIONS, "300"),
  ];
  async function start() {
    const body = {
      client_id: client.value || null,
      filter: filter.value || null,
      duration_seconds: Number(seconds.value),
    };
    const { id } = await call("post", "/v1/tenants/{tenant}/traces", { path: { tenant: view.tenant }, body });
    view.go({ id, client: client.value, filter: filter.value });
  }
  const id = view.get("id");
  return [
    header("Trace", "Each step of a client or a message as it happens, the newest first."),
    card(
      null,
      form(
        [field("Client id", client), field("Topic filter", filter), field("Duration", seconds)],
        "Start trace",
        start,
      ),
    ),
    id ? card("Entries", entries(view, id)) : card("Traces", running(view)),
  ];
}
