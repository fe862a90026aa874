// The newest records of the audit log, of one tenant or of the cluster.

import { call } from "../api.js";
import { time } from "../format.js";
import { live } from "../live.js";
import { badge, card, empty, header, incomplete, muted, name, table } from "../parts.js";

/** @param {import("../types.js").View} view */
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
          ["Caller", (it) => (it.caller ? name(it.caller) : muted("no valid key"))],
          ["From", (it) => it.from],
          ["Request", (it) => name(`${it.method} ${it.path}`), "text"],
          ["Status", (it) => badge(it.status < 400 ? "good" : "bad", String(it.status))],
          ["Why it was denied", (it) => muted(it.error), "text"],
        ],
        empty("No records", "Each change through the API, the command line or this console appears here."),
      ),
    ],
  );
  return [
    header(
      "Audit log",
      tenant
        ? "Recent changes, logins and denied requests of this tenant, since each node's start."
        : "Recent changes and denied requests, since each node's start. The file in api.audit_file has all of them.",
    ),
    card(null, list),
  ];
}
