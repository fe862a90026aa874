// Shows what a user may do, and after a new password also the lines with which it connects.

import { call } from "../api.js";
import { button, copyable, dialog, toast } from "../controls.js";
import { fill, h } from "../dom.js";
import { ownRules, rules } from "../fields.js";
import { time } from "../format.js";
import { facts, muted, name, note, row } from "../parts.js";
import { byRoles } from "../roles.js";
import { clientIdOf, snippets } from "../snippets.js";

/** @import { Child, Schemas } from "../types.js" */

/**
 * The topics that a user may use in one direction.
 * @param {Schemas["User"]} user
 * @param {Schemas["Direction"]} direction
 */
export function rights(user, direction) {
  const own = user[direction];
  const roles = byRoles(own, user.roles, user.default_roles);
  if (user.acl) return [roles || (own && rules(own)), muted("limited by its acl:"), rules(user.acl)];
  return roles || ownRules(own);
}

/** Whether the user has a rule with `%u` that its name keeps from matching. @param {Schemas["User"]} user */
const hasUnusableName = ({ name, publish, subscribe }) =>
  /[/+#]/.test(name) && [publish, subscribe].flat().some((rule) => rule?.replaceAll("%%", "").includes("%u"));

/** What the admin should know beyond the user's topics. @param {Schemas["User"]} user */
const remarks = (user) => [
  user.warning && note("warning", `Warning: ${user.warning}.`),
  hasUnusableName(user) && note("warning", "Rules with %u allow this user nothing, because its name has /, + or #."),
  user.old_password_until && note("plain", `The old password works until ${time(user.old_password_until)}.`),
];

/** @param {Schemas["User"]} user */
const outcome = (user) => [
  facts({ "May publish to": rights(user, "publish"), "May subscribe to": rights(user, "subscribe") }),
  remarks(user),
  user.hides_file_user && note("warning", "It hides the user of the same name in the users file."),
];

/** The user with the filters that it may publish to, also through its roles. @param {Schemas["User"]} user */
async function withTopicsOfRoles(user) {
  if (user.publish?.length || !(user.roles?.length || user.default_roles?.length)) return user;
  const path = { tenant: user.tenant, user: user.name };
  const { items } = await call("get", "/v1/tenants/{tenant}/users/{user}/rights", { path });
  const allowed = items.filter((it) => it.direction === "publish" && it.allowed && !it.conditional);
  return { ...user, publish: allowed.map((it) => it.filter) };
}

/**
 * @param {Schemas["User"]} saved
 * @param {string} password
 * @returns {Promise<Child>}
 */
async function connectLines(saved, password) {
  const [{ items }, user] = await Promise.all([
    call("get", "/v1/tenants/{tenant}/listeners", { path: { tenant: saved.tenant } }),
    withTopicsOfRoles(saved).catch(() => saved),
  ]);
  const order = location.protocol === "https:" ? ["tls", "wss", "tcp", "ws"] : ["tcp", "tls", "ws", "wss"];
  const [listener] = order.flatMap((transport) => items.filter((it) => it.transport === transport));
  if (!listener) return note("warning", "This node names no listener that accepts passwords of this tenant.");
  const all = snippets(user, password, listener, listener.host ?? location.hostname);
  return [
    muted("Each line publishes one message. Behind a load balancer, use the host and the port of the balancer."),
    !clientIdOf(user).includes("/") &&
      note(
        "warning",
        "The lines use the client id ",
        name(clientIdOf(user)),
        ", and end the session of a device with that id.",
      ),
    Object.entries(all).map(([title, text]) => copyable(title, text)),
  ];
}

/**
 * Shows the password at once, because a secret would be lost if the admin left while the lines are loading.
 * @param {Schemas["User"]} user
 * @param {string} password
 */
async function showPassword(user, password) {
  const [title, lines] = [user.secret ? "Secret" : "Password", h("div", { class: "stack" }, muted("Loading…"))];
  dialog(
    "The user is ready",
    (close) => [
      note("good", `Copy the ${title.toLowerCase()} now. It is not shown again.`),
      copyable(title, password),
      outcome(user),
      lines,
      row(button("Done", close, "primary")),
    ],
    "wide",
  );
  const failure = () =>
    note("warning", "The lines to connect are missing, because the node did not list its listeners.");
  fill(lines, await connectLines(user, password).catch(failure));
}

/**
 * @param {Schemas["User"]} user the answer to a change
 * @param {string} [chosen] the password, if the admin has chosen one
 */
export function showSaved(user, chosen) {
  const password = user.secret ?? chosen;
  if (password) void showPassword(user, password);
  else if (remarks(user).some(Boolean))
    dialog("The user is saved", (close) => [outcome(user), row(button("Done", close, "primary"))]);
  else toast("good", "The user is saved.");
}
