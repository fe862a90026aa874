// The users of a tenant's clients, with their topic rules.

import { call, unlessMissing } from "../api.js";
import { ask, button, field, input } from "../controls.js";
import { h } from "../dom.js";
import { searchForm } from "../filters.js";
import { time } from "../format.js";
import { live } from "../live.js";
import { badge, card, empty, header, incomplete, link, muted, name, note, pager, table } from "../parts.js";
import { confirmEffect, effectInWords, showRights } from "../rights.js";
import { transferButtons } from "../transfer.js";
import { rights, showSaved } from "../user/outcome.js";
import { passwordFields } from "../user/password.js";
import { topicFields } from "../user/topics.js";

/** @import { Schemas, View } from "../types.js" */

/** @param {Schemas["User"]} user */
const nameAndPasswords = (user) => [
  name(user.name),
  user.old_password_until &&
    h("div", {}, badge("warning", "two passwords"), muted(` until ${time(user.old_password_until)}`)),
];

/** @param {Schemas["User"]} user */
const source = (user) => [
  user.source === "file" ? "users file" : "registry",
  " ",
  user.hides_file_user && badge("warning", "hides file"),
  user.differs_between_nodes && badge("warning", "nodes differ"),
];

/**
 * @param {View} view
 * @param {Schemas["User"] | null} user null for a new one
 * @param {() => unknown} refresh
 */
function edit(view, user, refresh) {
  const [id, password, topics] = [input("", { required: true }), passwordFields(user), topicFields(view.tenant, user)];
  const text = user?.source === "file" && "Saving adds a user to the registry, which hides the one in the users file.";
  const fields = [!user && field("Name", id), password.element, topics.element];
  ask({ title: user ? `Edit ${user.name}` : "Add a user", text, fields, label: "Save" }, async () => {
    const path = { tenant: view.tenant, user: user?.name ?? id.value };
    const [login, lists] = [password.read(), topics.read()];
    const exists = await unlessMissing(call("get", "/v1/tenants/{tenant}/users/{user}", { path }));
    if (exists && !user) throw new Error("a user of this name exists; edit that one, or choose another name");
    if (user && !exists) throw new Error("this user was removed meanwhile");
    if (user && Object.values(lists).some((it) => it !== undefined))
      await confirmEffect(
        await unlessMissing(call("post", "/v1/tenants/{tenant}/users/{user}/preview", { path, body: lists })),
      );
    const saved = await call("put", "/v1/tenants/{tenant}/users/{user}", { path, body: { ...login, ...lists } });
    refresh();
    // After this dialog has closed and given the focus back.
    setTimeout(() => showSaved(saved, login.password));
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
  const remove = async (/** @type {Schemas["User"]} */ { name: user }) =>
    ask(
      {
        title: `Remove ${user}?`,
        text: "Its clients are disconnected, and cannot log in again.",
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
        ["Name", nameAndPasswords, "text"],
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
      h("a", { class: "button", href: view.href("passwords") }, "Old passwords"),
      transferButtons(view, list.refresh),
      add,
    ),
    card(null, searchForm(view, { search: ["Part of the name"] }), list),
  ];
}
