// The users of a tenant's clients, with their topic rules.

import { call, unlessMissing } from "../api.js";
import { ask, button, copyable, dialog, field, input, toast } from "../controls.js";
import { denied, ruleField, rules, unnamedInWords } from "../fields.js";
import { searchForm } from "../filters.js";
import { live } from "../live.js";
import { badge, card, empty, facts, header, incomplete, link, muted, name, note, pager, row, table } from "../parts.js";
import { confirmEffect, effectInWords, showRights } from "../rights.js";
import { byRoles } from "../roles.js";
import { snippets } from "../snippets.js";
import { transferButtons } from "../transfer.js";

/** @import { Schemas, View } from "../types.js" */

/** Of 120 random bits. */
const newPassword = () =>
  btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(15))))
    .replaceAll("+", "x")
    .replaceAll("/", "y");

/**
 * The topics that a user may use in one direction.
 * @param {Schemas["User"]} user
 * @param {Schemas["Direction"]} direction
 */
function rights(user, direction) {
  const roles = byRoles(user[direction], user.roles, user.default_roles);
  if (user.acl)
    return [roles || (user[direction] && rules(user[direction])), muted("limited by its acl:"), rules(user.acl)];
  if (roles) return roles;
  return user.unnamed_direction?.denied && !user[direction] ? denied() : rules(user[direction]);
}

/** @param {Schemas["User"]} user */
const source = (user) => [
  user.source === "file" ? "users file" : "registry",
  " ",
  user.hides_file_user && badge("warning", "hides file"),
  user.differs_between_nodes && badge("warning", "nodes differ"),
];

/** What a saved user may do. @param {Schemas["User"]} user */
const outcome = (user) => [
  facts({ "May publish to": rights(user, "publish"), "May subscribe to": rights(user, "subscribe") }),
  user.unnamed_direction &&
    note(user.unnamed_direction.denied ? "plain" : "warning", unnamedInWords(user.unnamed_direction)),
  user.warning && note("warning", `Warning: ${user.warning}.`),
  user.hides_file_user && note("warning", "It hides the user of the same name in the users file."),
];

/**
 * @param {View} view
 * @param {Schemas["User"]} user
 * @param {string} password
 */
async function showLines(view, user, password) {
  const listeners = call("get", "/v1/tenants/{tenant}/listeners", { path: { tenant: view.tenant } });
  // The password must be shown in any case.
  const { items } = await listeners.catch(() => ({ items: [] }));
  const order = location.protocol === "https:" ? ["tls", "wss", "tcp", "ws"] : ["tcp", "tls", "ws", "wss"];
  const [listener] = order.flatMap((transport) => items.filter((it) => it.transport === transport));
  const lines = listener
    ? Object.entries(snippets(user, password, listener, listener.host ?? location.hostname)).map(([title, text]) =>
        copyable(title, text),
      )
    : [
        note("warning", "This node names no listener that accepts passwords of this tenant."),
        copyable("Password", password),
      ];
  const advice =
    "The password is not shown again. The host is that of this page; behind a load balancer, use its host and port.";
  dialog(
    "The user is ready",
    (close) => [outcome(user), muted(advice), lines, row(button("Done", close, "primary"))],
    "wide",
  );
}

/**
 * @param {View} view
 * @param {Schemas["User"] | null} user null for a new one
 * @param {() => unknown} refresh
 */
function edit(view, user, refresh) {
  const isInFile = user?.source === "file";
  const [id, password] = [
    input("", { required: true }),
    user && !isInFile ? input("", { placeholder: "unchanged" }) : input(newPassword(), { required: true }),
  ];
  const [publish, subscribe] = [
    ruleField("May publish to", user?.publish),
    ruleField("May subscribe to", user?.subscribe),
  ];
  const roles = ruleField("Topic roles", user?.roles);
  const text = [
    isInFile && "Saving adds a user to the registry, which hides the one in the users file and keeps its rules. ",
    "One topic filter per line, with %u for the user and %c for the client id. An empty field allows no topic. ",
    "A star sets no list, which allows all topics unless roles or the setting DenyUnnamedDirection apply.",
    " Topic roles take one name per line, or a star for no list.",
    " The tenant's default roles apply in addition. With an empty field, only their denials apply.",
    user?.acl && " If you change both fields, they replace the user's acl.",
  ];
  const fields = [
    !user && field("Name", id),
    field("Password", password),
    publish.element,
    subscribe.element,
    roles.element,
  ];
  ask({ title: user ? `Edit ${user.name}` : "Add a user", text, fields, label: "Save" }, async () => {
    const path = { tenant: view.tenant, user: user?.name ?? id.value };
    const exists = await unlessMissing(call("get", "/v1/tenants/{tenant}/users/{user}", { path }));
    if (exists && !user) throw new Error("a user of this name exists; edit that one, or choose another name");
    if (user && !exists) throw new Error("this user was removed meanwhile");
    const body = {
      password: password.value || undefined,
      publish: publish.read(),
      subscribe: subscribe.read(),
      roles: roles.read(),
    };
    if (user && [body.publish, body.subscribe, body.roles].some((it) => it !== undefined))
      await confirmEffect(
        await unlessMissing(call("post", "/v1/tenants/{tenant}/users/{user}/preview", { path, body })),
      );
    const saved = await call("put", "/v1/tenants/{tenant}/users/{user}", { path, body });
    refresh();
    // After this dialog has closed and given the focus back.
    if (password.value) setTimeout(() => showLines(view, saved, password.value));
    else if (saved.unnamed_direction || saved.warning)
      setTimeout(() => dialog("The user is saved", (close) => [outcome(saved), row(button("Done", close, "primary"))]));
    else toast("good", "The user is saved.");
  });
}

/** A preview that fails must not keep an admin from locking a user out. @param {{tenant: string, user: string}} path */
const removalEffect = (path) =>
  call("get", "/v1/tenants/{tenant}/users/{user}/removal-preview", { path }).then(effectInWords, () =>
    note("warning", "Its persistent sessions end. Their queued messages could not be counted."),
  );

/** @param {View} view */
export function render(view) {
  const tenant = view.tenant;
  const query = { search: view.get("search") || undefined, after: view.get("after") || undefined };
  const load = () => unlessMissing(call("get", "/v1/tenants/{tenant}/users", { path: { tenant }, query }));
  const remove = async (/** @type {Schemas["User"]} */ { name: user, hides_file_user }) =>
    ask(
      {
        title: `Remove ${user}?`,
        text: hides_file_user
          ? "Its clients are disconnected. The user of the same name in the users file applies again, with its old password and rules."
          : "Its clients are disconnected, and cannot log in again.",
        fields: await removalEffect({ tenant, user }),
        label: "Remove",
        kind: "danger",
      },
      () => call("delete", "/v1/tenants/{tenant}/users/{user}", { path: { tenant, user } }).then(list.refresh),
    );
  const actions = (/** @type {Schemas["User"]} */ it) => [
    link(view.href("clients", { user: it.name }), "Clients"),
    button("Rights", () => showRights({ tenant, user: it.name })),
    view.may("admin") && [
      button("Edit", () => edit(view, it, list.refresh)),
      it.source !== "file" && button("Remove", () => remove(it), "danger"),
    ],
  ];
  const advice = view.may("admin")
    ? "Add one, and you get lines to paste for your first client."
    : "An admin can add one.";
  /** @type {ReturnType<typeof live>} */
  const list = live(view, 0, load, (page) => [
    incomplete(page?.missing_nodes ?? []),
    table(
      page?.items ?? [],
      [
        ["Name", (it) => name(it.name), "text"],
        ["May publish to", (it) => rights(it, "publish"), "text"],
        ["May subscribe to", (it) => rights(it, "subscribe"), "text"],
        ["Source", source],
        ["Actions", actions, "actions"],
      ],
      query.search
        ? empty("No user matches", page?.next ? "The search goes on." : "Try a shorter part of the name.")
        : empty("No users yet", advice),
    ),
    pager(view, "users", page?.next, { search: query.search }),
  ]);
  const add = view.may("admin") && button("Add user", () => edit(view, null, list.refresh), "primary");
  return [
    header(
      "Users",
      "Who may connect with a password, and to which topics. Only the operator can remove a user from the users file.",
      transferButtons(view, list.refresh),
      add,
    ),
    card(null, searchForm(view, { search: ["Part of the name"] }), list),
  ];
}
