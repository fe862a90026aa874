// Lists, creates, edits and deletes the objects of any kind in kinds.js.

import { call, unlessMissing } from "../api.js";
import { ask, button, buttonFor, field, input, select, toast } from "../controls.js";
import { fill, h } from "../dom.js";
import { unlessTurnedOn } from "../features.js";
import { EXPIRY } from "../fields.js";
import { count, cut, time } from "../format.js";
import { KINDS } from "../kinds.js";
import { live } from "../live.js";
import { badge, card, empty, facts, header, muted, name, pager, table, withCode } from "../parts.js";
import { confirmEffect } from "../rights.js";
import { byRoles } from "../roles.js";

/** @import { Child, Column, Form, Item, Kind, View } from "../types.js" */

const ERROR_MAX = 600;

/** @type {(kind: Kind, chosen: unknown) => Form} */
const formOf = ({ forms }, chosen) => forms.find((it) => it.kind === chosen) ?? forms[0];

/** @type {(kind: Kind, item: Item) => string} */
const subject = (kind, item) => `the ${kind.noun} ${item.name}`.trim();

/**
 * The controls of a form, and what was changed in them.
 * @param {Form} form
 * @param {Item | null} item
 */
function controlsOf(form, item) {
  // Another kind starts from no fields.
  const values = item && item.fields.kind === form.kind ? item.fields : {};
  const editors = Object.entries(form.fields).map(([key, [label, type, hint]]) => ({
    key,
    ...type.edit(label, values[key], hint),
  }));
  async function changes() {
    const entries = await Promise.all(editors.map(async (it) => [it.key, await it.read()]));
    return { kind: form.kind, ...Object.fromEntries(entries.filter(([, value]) => value !== undefined)) };
  }
  return { content: [h("p", {}, muted(withCode(form.help))), editors.map((it) => it.element)], changes };
}

/**
 * @param {View} view
 * @param {Kind} kind
 * @param {Item | null} item null for a new one
 * @param {() => unknown} refresh
 */
function edit(view, kind, item, refresh) {
  const id = input(item?.name, { required: true });
  const choice = select(Object.fromEntries(kind.forms.map(({ kind = "" }) => [kind, kind])), String(item?.fields.kind));
  let controls = controlsOf(formOf(kind, choice.value), item);
  const part = h("div", { class: "form" }, controls.content);
  choice.onchange = () => {
    controls = controlsOf(formOf(kind, choice.value), item);
    fill(part, controls.content);
  };
  const ending = h("input", { type: "checkbox" });
  const fields = [
    !item && !kind.isSingle && field("Name", id),
    kind.forms.length > 1 && field("Kind", choice),
    part,
    kind.endsSessions && h("label", { class: "row" }, ending, kind.endsSessions),
  ];
  ask({ title: item ? `Edit ${subject(kind, item)}` : `New ${kind.noun}`, fields, label: "Save" }, async () => {
    const path = { tenant: view.tenant, name: id.value };
    const [changes, present] = await Promise.all([controls.changes(), unlessMissing(kind.store.get(path))]);
    if (present && !item) throw new Error(`${subject(kind, present)} exists; edit that one`);
    if (item && (!present || present.fields.kind !== item.fields.kind))
      throw new Error(`this ${kind.noun} was deleted or replaced meanwhile`);
    const body = { ...(kind.isReplaced && present?.fields), ...changes };
    if (kind === KINDS.roles)
      await confirmEffect(
        await unlessMissing(call("post", "/v1/tenants/{tenant}/roles/{name}/preview", { path, body })),
      );
    const { ended_sessions, warning } = await kind.store.put(path, body, { end_sessions: ending.checked || undefined });
    refresh();
    const ended = typeof ended_sessions === "number" ? ` Sessions ended: ${count(ended_sessions)}.` : "";
    toast(warning ? "warning" : "good", [`The ${kind.noun} is saved.${ended}`, warning && ` Warning: ${warning}.`]);
  });
}

/** @type {(kind: Kind, item: Item) => Child} */
function details(kind, item) {
  const form = formOf(kind, item.fields.kind);
  const lists = /** @type {Record<string, string[] | undefined>} */ ({ ...item.facts, ...item.fields });
  const shown = Object.entries(form.fields).map(([key, [label, type]]) => [
    label,
    (["publish", "subscribe"].includes(key) && byRoles(lists[key], lists.roles, lists.default_roles)) ||
      type.show(item.fields[key]),
  ]);
  const { subject, expires_at, revoked, confirmation, users, authorities } = item.facts ?? {};
  return facts({
    Kind: form.kind,
    Subject: typeof subject === "string" && name(subject),
    "Valid until": typeof expires_at === "string" && EXPIRY.show(expires_at),
    ...Object.fromEntries(shown),
    "URL confirmation": typeof confirmation === "string" && confirmation,
    "Named by": users !== undefined && `users: ${count(Number(users))}, CAs: ${count(Number(authorities))}`,
    "Revoked certificates": !!revoked && count(Number(revoked)),
  });
}

/** What the deletion of an object causes. @param {Kind} kind @param {Item} item */
function onDelete(kind, item) {
  const { revoked = 0 } = /** @type {{ revoked?: number }} */ (item.facts ?? {});
  if (!revoked) return kind.onDelete;
  return (
    `${kind.onDelete} Its revocations (${count(revoked)}) move to another CA of the tenant. ` +
    "If there is none, they end: give all its lists when you register it again."
  );
}

/** Errors can quote clients and servers, so their backticks mark nothing. @param {Item} item */
const state = ({ problem, warning, last_error, last_error_at }) => [
  problem ? [badge("bad", "problem"), h("p", {}, problem)] : badge("good", "usable"),
  warning && [" ", badge("warning", "warning"), h("p", {}, warning)],
  last_error &&
    h("p", {}, muted("Last error", last_error_at && ` at ${time(last_error_at)}`, ": "), cut(last_error, ERROR_MAX)),
];

/**
 * The list of a kind, and the button that adds to it.
 * @param {View} view
 * @param {Kind} kind
 * @param {string} route
 */
function section(view, kind, route) {
  const mayAdd = view.may("admin") && !(kind.isGranted && view.caller.tenant);
  const add = () => mayAdd && button(`Add ${kind.noun}`, () => edit(view, kind, null, list.refresh), "primary");
  const remove = (/** @type {Item} */ it) =>
    ask({ title: `Delete ${subject(kind, it)}?`, text: onDelete(kind, it), label: "Delete", kind: "danger" }, () =>
      kind.store.remove({ tenant: view.tenant, name: it.name }).then(list.refresh),
    );
  const actions = (/** @type {Item} */ it) => [
    buttonFor("Edit", subject(kind, it), () => edit(view, kind, it, list.refresh)),
    mayAdd && buttonFor("Delete", subject(kind, it), () => remove(it), "danger"),
  ];
  /** @type {(Column<Item> | false | undefined)[]} */
  const offered = [
    !kind.isSingle && ["Name", (it) => name(it.name)],
    ["Details", (it) => details(kind, it), "text"],
    kind.hasState && ["State", state, "text"],
    kind.counts && [kind.counts[0], (it) => count(it.succeeded ?? 0), "number"],
    kind.counts && [kind.counts[1], (it) => count(it.failed ?? 0), "number"],
    view.may("admin") && ["Actions", actions, "actions"],
  ];
  const layout = offered.filter((it) => !!it);
  const advice = !mayAdd && (kind.isGranted ? "The operator can grant one." : "An admin can add one.");
  const load = () => kind.store.list(view.tenant, view.get("after") || undefined);
  /** @type {ReturnType<typeof live>} */
  const list = live(view, 10, load, ({ items, next }) => [
    table(items, layout, empty(`No ${kind.title.toLowerCase()}`, advice, kind.isSingle && add())),
    !kind.isSingle && pager(view, route, next),
  ]);
  return { add, list };
}

/**
 * @param {string} route
 * @param {keyof typeof KINDS} main
 * @param {keyof typeof KINDS} [single] a kind with one object, which is shown below
 */
export const page = (route, main, single) => ({
  /** @param {View} view */
  render(view) {
    /** @type {[Kind, Kind?]} */
    const [kind, below] = [KINDS[main], single && KINDS[single]];
    const { add, list } = section(view, kind, route);
    return [
      header(kind.title, withCode(kind.about), add()),
      kind.needs && unlessTurnedOn(view, ...kind.needs),
      card(null, list),
      below && card(below.title, muted(below.about), section(view, below, route).list),
      view.may("admin") && kind.guide?.(view),
    ];
  },
});
