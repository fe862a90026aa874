// The pages and their addresses: `#/t/TENANT/PAGE?…` for those of a tenant, and `#/PAGE?…` for those of the operator.

/** @import { Parameters, Route } from "./types.js" */

/** @typedef {keyof typeof import("./kinds.js").KINDS} KindName */

/** @type {(name: string, title: string, main: KindName, single?: KindName) => Route} */
const objects = (name, title, main, single) => ({
  name,
  title,
  load: () => import("./pages/objects.js").then((it) => it.page(name, main, single)),
});

/** @type {Route[]} */
export const OF_TENANT = [
  { name: "overview", title: "Overview", load: () => import("./pages/overview.js") },
  { name: "problems", title: "Problems", load: () => import("./pages/problems.js") },
  { name: "why", title: "Missing message", load: () => import("./pages/why.js") },
  { name: "clients", title: "Clients", load: () => import("./pages/clients.js") },
  { name: "client", title: "Client", parent: "clients", load: () => import("./pages/client.js") },
  { name: "topics", title: "Retained topics", load: () => import("./pages/topics.js") },
  { name: "subscriptions", title: "Subscriptions", load: () => import("./pages/subscriptions.js") },
  { name: "groups", title: "Shared groups", load: () => import("./pages/groups.js") },
  { name: "group", title: "Group", parent: "groups", load: () => import("./pages/group.js") },
  { name: "trace", title: "Trace", role: "operator", load: () => import("./pages/trace.js") },
  { name: "mqtt", title: "Topic explorer", load: () => import("./pages/mqtt.js") },
  { name: "users", title: "Users", load: () => import("./pages/users.js") },
  { name: "passwords", title: "Old passwords", parent: "users", load: () => import("./pages/passwords.js") },
  objects("roles", "Topic roles", "roles"),
  objects("authorities", "CAs", "authorities"),
  objects("methods", "Authenticators", "methods", "chain"),
  objects("bans", "Bans", "bans"),
  objects("hosts", "Hosts", "hosts"),
  objects("sinks", "Sinks", "sinks"),
  { name: "keys", title: "API keys", load: () => import("./pages/keys.js") },
  { name: "usage", title: "Usage", load: () => import("./pages/usage.js") },
  { name: "settings", title: "Quotas and settings", load: () => import("./pages/settings.js") },
  { name: "audit", title: "Audit log", role: "admin", load: () => import("./pages/audit.js") },
];

/** @type {Route[]} */
export const OF_OPERATOR = [
  { name: "dashboard", title: "Dashboard", load: () => import("./pages/dashboard.js") },
  { name: "tenants", title: "Tenants", load: () => import("./pages/tenants.js") },
  objects("plans", "Plans", "plans"),
  objects("bans", "Bans for all tenants", "globalBans"),
  { name: "nodes", title: "Nodes", load: () => import("./pages/nodes.js") },
  { name: "keys", title: "All API keys", load: () => import("./pages/keys.js") },
  { name: "audit", title: "Audit log", role: "admin", load: () => import("./pages/audit.js") },
];

/**
 * @param {string} tenant empty for a page of the operator
 * @param {string} page
 * @param {Parameters} [parameters]
 */
export function href(tenant, page, parameters = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) if (value) query.set(name, value);
  return `#${tenant && `/t/${tenant}`}/${page}${query.size ? `?${query}` : ""}`;
}

/** @param {string} hash */
export function parse(hash) {
  const [, tenant = "", page, query] = /^#(?:\/t\/([\w.-]+))?\/(\w+)(?:\?(.*))?$/.exec(hash) ?? [];
  const route = (tenant ? OF_TENANT : OF_OPERATOR).find((it) => it.name === page);
  return { tenant, route, query: new URLSearchParams(query) };
}
