// The newest records of the audit log, of one tenant or of the cluster.

import { call } from "../api.js";
import { h } from "../dom.js";
import { count, time } from "../format.js";
import { live } from "../live.js";
import { badge, card, empty, header, incomplete, muted, name, table } from "../parts.js";

/** @import { Schemas, View } from "../types.js" */

/** @param {unknown} value */
const shown = (value) =>
  value === null ? muted("not set") : h("code", {}, typeof value === "string" ? value : JSON.stringify(value));

/** @param {Schemas["Difference"]} change */
function change({ action, kind, tenant, name: item, fields }) {
  const owner = tenant && kind !== "tenant" && [" of ", name(tenant)];
  const lines = fields.map(({ name: field, before, after }) =>
    h("div", {}, muted(`${field}: `), action === "change" && [shown(before), " → "], shown(after)),
  );
  return h("div", {}, h("b", {}, `${action} ${kind} `), item && name(item), owner, lines);
}

/** The changes of a request; else its fields, or why it was denied. @param {Schemas["AuditRecord"]} record */
function details({ changes = [], more_changes: more = {}, fields = {}, error }) {
  return [
    changes.map(change),
    Object.entries(more).map(([what, number]) => h("div", {}, muted(`${what}: ${count(number)} more`))),
    Object.entries(fields).map(([field, value]) => h("div", {}, muted(`${field}: `), shown(value))),
    error && muted(error),
  ];
}

/** @param {Schemas["AuditRecord"]} record */
const request = ({ operation, method, path }) => [operation && h("div", {}, operation), name(`${method} ${path}`)];

/** @param {View} view */
export function render(view) {
  const [tenant, query] = [view.tenant, { limit: 300 }];
  const list = live(
    view,
    10,
    () =>
      tenant
        ? call("get", "/v1/tenants/{tenant}/audit", { path: { tenant }, query })
        : call("get", "/v1/audit", { query }),
    ({ items, missing_nodes }) => [
      incomplete(missing_nodes),
      table(
        items,
        [
          ["Time", (it) => time(it.time)],
          ["Caller", (it) => [it.caller ? name(it.caller) : muted("no valid key"), h("div", {}, muted(it.from))]],
          ["Subject", (it) => it.subject, "text"],
          ["Details", details, "text"],
          ["Request", request, "text"],
          ["Status", (it) => badge(it.status < 400 ? "good" : "bad", String(it.status))],
        ],
        empty("No records", "Each change through the API, the command line or this console appears here."),
      ),
    ],
  );
  return [
    header(
      "Audit log",
      tenant
        ? "Recent changes, logins and denied requests of this tenant. Secrets are never recorded."
        : "Recent changes, logins and denied requests. The file in api.audit_file has all of them.",
    ),
    card(null, list),
  ];
}
