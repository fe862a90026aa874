// What metering has recorded of a tenant, by hour or day.

import { call } from "../api.js";
import { chart } from "../chart.js";
import { button, field, select } from "../controls.js";
import { download, h } from "../dom.js";
import { bytes, count } from "../format.js";
import { live } from "../live.js";
import { card, empty, figures, header, table } from "../parts.js";

/** @import { Schemas, View } from "../types.js" */

const HOUR_MS = 3_600_000;

/** The length and the number of the steps, and the part of a time that names one. */
const PERIODS = {
  hours: { stepMs: HOUR_MS, steps: 48, label: (/** @type {string} */ at) => `${at.slice(0, 10)} ${at.slice(11, 16)}` },
  days: { stepMs: 24 * HOUR_MS, steps: 31, label: (/** @type {string} */ at) => at.slice(0, 10) },
};

/**
 * @param {{tenant: string, from: string}} query
 */
async function load(query) {
  const records = [];
  /** @type {string | undefined} */
  let after;
  do {
    const page = await call("get", "/v1/usage/records", { query: { ...query, after, limit: 1000 } });
    records.push(...page.items);
    after = page.next ?? undefined;
  } while (after);
  return records;
}

/** @param {Schemas["MeteredUse"][]} records */
function total(records) {
  const sum = (/** @type {Exclude<keyof Schemas["MeteredUse"], "from" | "to">} */ member) =>
    records.reduce((all, it) => all + it[member], 0);
  return {
    connects: sum("connects"),
    minutes: sum("connection_minutes"),
    messagesIn: sum("messages_in"),
    messagesOut: sum("messages_out"),
    bytesIn: sum("bytes_in"),
    bytesOut: sum("bytes_out"),
    stored: sum("stored_byte_hours"),
    api: sum("api_bytes_out"),
    webhooks: sum("webhook_bytes_out"),
    auth: sum("auth_bytes_out"),
  };
}

/**
 * @param {Schemas["MeteredUse"][]} records
 * @param {string[]} labels
 * @param {(at: string) => string} labelOf
 */
function draw(records, labels, labelOf) {
  if (!records.length)
    return card(null, empty("No use in this period", "A record appears a few seconds after a client has connected."));
  const steps = labels.map((label) => {
    const own = records.filter((it) => labelOf(it.from) === label);
    return { label, isUsed: own.length > 0, ...total(own) };
  });
  const all = total(records);
  return [
    figures([
      ["Published", count(all.messagesIn), bytes(all.bytesIn)],
      ["Delivered", count(all.messagesOut), bytes(all.bytesOut)],
      ["Connection minutes", count(all.minutes), `${count(all.connects)} connects`],
      ["Storage", `${bytes(all.stored)}·h`, "size times hours"],
    ]),
    card(
      "Messages",
      chart(
        labels,
        { Published: steps.map((it) => it.messagesIn), Delivered: steps.map((it) => it.messagesOut) },
        "bars",
      ),
    ),
    card(
      "Records",
      table(steps.filter((it) => it.isUsed).reverse(), [
        ["From (UTC)", (it) => it.label],
        ["Connects", (it) => count(it.connects), "number"],
        ["Connection minutes", (it) => count(it.minutes), "number"],
        ["Published", (it) => count(it.messagesIn), "number"],
        ["Bytes in", (it) => bytes(it.bytesIn), "number"],
        ["Delivered", (it) => count(it.messagesOut), "number"],
        ["Bytes out", (it) => bytes(it.bytesOut), "number"],
        ["API", (it) => bytes(it.api), "number"],
        ["Webhooks", (it) => bytes(it.webhooks), "number"],
        ["Authentication", (it) => bytes(it.auth), "number"],
        ["Storage", (it) => `${bytes(it.stored)}·h`, "number"],
      ]),
    ),
  ];
}

/** @param {View} view */
export function render(view) {
  const by = view.get("by") === "days" ? "days" : "hours";
  const { stepMs, steps, label } = PERIODS[by];
  const first = (Math.floor(Date.now() / stepMs) - steps + 1) * stepMs;
  const labels = Array.from({ length: steps }, (_, at) => label(new Date(first + at * stepMs).toISOString()));
  const query = { tenant: view.tenant, from: new Date(first).toISOString() };
  const period = select({ hours: "Last 48 hours", days: "Last 31 days" }, by);
  period.onchange = () => view.go({ by: period.value });
  const save = async () =>
    download(`usage-${view.tenant}.csv`, await call("get", "/v1/usage/export", { query: { ...query, format: "csv" } }));
  return [
    header(
      "Usage",
      "What metering has recorded. The export has a line for each hour.",
      h("div", { class: "form" }, field("Period", period), button("Export CSV", save)),
    ),
    live(
      view,
      0,
      () => load(query),
      (records) => draw(records, labels, label),
    ),
  ];
}
