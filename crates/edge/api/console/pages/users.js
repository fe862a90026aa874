// The users of a tenant's clients, with their topic rules.

import { call, unlessMissing } from "../api.js";
import { ask, button, copyable, dialog, field, input, toast } from "../controls.js";
import { ruleField, rules } from "../fields.js";
import { live } from "../live.js";
import { card, empty, header, link, muted, name, note, pager, row, table } from "../parts.js";
import { snippets } from "../snippets.js";

/** @import { Schemas, View } from "../types.js" */

/** Of 120 random bits. */
const newPassword = () =>
  btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(15))))
    .replaceAll("+", "x")
    .replaceAll("/", "y");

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
  dialog("The user is ready", (close) => [muted(advice), lines, row(button("Done", close, "primary"))], "wide");
}

/**
 * @param {View} view
 * @param {Schemas["User"] | null} user null for a new one
 * @param {() => unknown} refresh
 */
function edit(view, user, refresh) {
  const [id, password] = [
    input("", { required: true }),
    user ? input("", { placeholder: "unchanged" }) : input(newPassword(), { required: true }),
  ];
  const [publish, subscribe] = [
    ruleField("May publish to", user?.publish),
    ruleField("May subscribe to", user?.subscribe),
  ];
  const text =
    "One topic filter per line, with %u for the user and %c for the client id. A star allows all topics, an empty field none.";
  const fields = [!user && field("Name", id), field("Password", password), publish.element, subscribe.element];
  ask({ title: user ? `Edit ${user.name}` : "Add a user", text, fields, label: "Save" }, async () => {
    const path = { tenant: view.tenant, user: user?.name ?? id.value };
    const exists = await unlessMissing(call("get", "/v1/tenants/{tenant}/users/{user}", { path }));
    if (exists && !user) throw new Error("a user of this name exists; edit that one, or choose another name");
    if (user && !exists) throw new Error("this user was removed meanwhile");
    const body = { password: password.value || undefined, publish: publish.read(), subscribe: subscribe.read() };
    const saved = await call("put", "/v1/tenants/{tenant}/users/{user}", { path, body });
    refresh();
    // After this dialog has closed and given the focus back.
    if (password.value) setTimeout(() => showLines(view, saved, password.value));
    else toast("good", "The user is saved.");
  });
}

/** @param {View} view */
export function render(view) {
  const tenant = view.tenant;
  const load = () =>
    unlessMissing(
      call("get", "/v1/tenants/{tenant}/users", { path: { tenant }, query: { after: view.get("after") || undefined } }),
    );
  const remove = (/** @type {string} */ user) =>
    ask(
      {
        title: `Remove ${user}?`,
        text: "Its clients are disconnected, and cannot log in again.",
        label: "Remove",
        kind: "danger",
      },
      () => call("delete", "/v1/tenants/{tenant}/users/{user}", { path: { tenant, user } }).then(list.refresh),
    );
  const actions = (/** @type {Schemas["User"]} */ it) => [
    link(view.href("clients", { user: it.name }), "Clients"),
    view.may("admin") && [
      button("Edit", () => edit(view, it, list.refresh)),
      button("Remove", () => remove(it.name), "danger"),
    ],
  ];
  const advice = view.may("admin")
    ? "Add one, and you get lines to paste for your first client."
    : "An admin can add one.";
  /** @type {ReturnType<typeof live>} */
  const list = live(view, 0, load, (page) => [
    table(
      page?.items ?? [],
      [
        ["Name", (it) => name(it.name), "text"],
        ["May publish to", (it) => rules(it.publish), "text"],
        ["May subscribe to", (it) => rules(it.subscribe), "text"],
        ["Actions", actions, "actions"],
      ],
      empty("No users yet", advice),
    ),
    pager(view, "users", page?.next),
  ]);
  const add = view.may("admin") && button("Add user", () => edit(view, null, list.refresh), "primary");
  return [
    header(
      "Users",
      "Who may connect with a password, and to which topics. Users in a node's users file are not listed.",
      add,
    ),
    card(null, list),
  ];
}
