// All tenants with their use, largest first.

import { call } from "../api.js";
import { ask, button, field, form, input, select } from "../controls.js";
import { bytes, count } from "../format.js";
import { live } from "../live.js";
import { badge, card, empty, header, link, muted, partial, table } from "../parts.js";
import { href } from "../routes.js";

/** @import { Column, Schemas, View } from "../types.js" */

const SIZES = {
  connections: "Connections",
  persistent_sessions: "Persistent sessions",
  session_memory_bytes: "Memory",
  queued_bytes: "Queued bytes",
  retained_bytes: "Retained bytes",
};

/** @type {Column<Schemas["TenantUse"]>[]} */
const LAYOUT = [
  [
    "Tenant",
    (it) => [link(href(it.tenant, "overview"), it.tenant), " ", it.suspended && badge("warning", "suspended")],
  ],
  ["Connections", (it) => count(it.current.connections), "number"],
  ["Persistent sessions", (it) => count(it.current.persistent_sessions), "number"],
  ["Memory", (it) => bytes(it.current.session_memory_bytes), "number"],
  ["Queued", (it) => count(it.current.queued_messages), "number"],
  ["Queued bytes", (it) => bytes(it.current.queued_bytes), "number"],
  ["Retained", (it) => count(it.current.retained_topics), "number"],
  ["Retained bytes", (it) => bytes(it.current.retained_bytes), "number"],
  ["Limits", (it) => link(href(it.tenant, "settings"), "Quotas and settings"), "actions"],
];

function create() {
  const name = input("", { required: true });
  ask(
    {
      title: "Create a tenant",
      text: "It has its own users, topics and sessions.",
      fields: field("Name", name),
      label: "Create",
    },
    async () => {
      const tenant = await call("post", "/v1/tenants", { body: { name: name.value } });
      location.hash = href(tenant.name, "users");
    },
  );
}

/** @param {View} view */
export function render(view) {
  const [prefix, by] = [input(view.get("prefix"), { type: "search" }), select(SIZES, view.get("by"))];
  const query = { prefix: prefix.value, by: by.value };
  const nothing = query.prefix
    ? empty("No tenant matches", "Try a shorter beginning.")
    : empty("No tenants yet", "Create one, and add its first user.");
  return [
    header(
      "Tenants",
      "What each one uses now, on all nodes.",
      view.may("admin") && button("Create tenant", create, "primary"),
    ),
    card(
      null,
      form([field("Name begins with", prefix), field("Largest by", by)], "Search", () =>
        view.go({ prefix: prefix.value, by: by.value }),
      ),
      live(
        view,
        10,
        () => call("get", "/v1/usage/tenants", { query }),
        ({ items, total }) => [
          table(items, LAYOUT, nothing),
          total > items.length &&
            partial(muted(`The largest ${items.length} of ${count(total)}. Search by name for the others.`)),
        ],
      ),
    ),
  ];
}
