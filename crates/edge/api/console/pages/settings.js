// The plan, labels, quotas and settings of a tenant. Its own admin can change only what the plan makes adjustable.

import { call } from "../api.js";
import { ask, button, buttonFor, field, input, select, toast } from "../controls.js";
import { h } from "../dom.js";
import { LABELS, WHOLE, WITH_UNIT, numberOrText, scalar } from "../fields.js";
import { amount } from "../format.js";
import { live } from "../live.js";
import { badge, card, facts, header, muted, row, table, withCode } from "../parts.js";
import { href } from "../routes.js";

/** @import { Schemas, View } from "../types.js" */
/** @typedef {((changes: Schemas["TenantChanges"]) => Promise<void>) | null} Change null if the reader may not */

/** @type {Record<Schemas["SettingLayer"], string>} */
const LAYERS = { default: "default", config: "config", plan: "plan", tenant: "tenant's admin", registry: "operator" };

/** Some settings take a unit, and some take `none` for no limit. */
const NUMBER_OR_NONE = { pattern: `${WITH_UNIT.pattern}|none`, title: WITH_UNIT.title };

/** @param {Schemas["SettingLayer"]} layer */
const source = (layer) => (layer === "default" ? muted(LAYERS[layer]) : badge("good", LAYERS[layer]));

/** @param {Schemas["Bounds"]} bounds */
const range = ({ min, max }) => (typeof min === "number" ? `${min} to ${max}` : "any value");

/** @param {View} view */
async function load({ tenant }) {
  const path = { tenant };
  const [state, quotas, settings] = await Promise.all([
    call("get", "/v1/tenants/{tenant}", { path }),
    call("get", "/v1/tenants/{tenant}/quotas", { path }),
    call("get", "/v1/tenants/{tenant}/settings", { path }),
  ]);
  return { state, quotas: quotas.items, settings: settings.items };
}

/**
 * @param {Awaited<ReturnType<typeof load>>} loaded
 * @param {Change} change
 */
function quotaCard({ state, quotas }, change) {
  const limitOf = (/** @type {Schemas["QuotaLimit"]} */ it) => {
    const limit = it.limit ?? it.default_limit;
    return typeof limit === "number" ? h("b", {}, amount(limit, it.unit)) : muted("none");
  };
  const from = (/** @type {Schemas["QuotaLimit"]} */ it) => {
    if (typeof it.limit === "number") return source(it.name in state.quotas ? "registry" : "plan");
    return typeof it.default_limit === "number" && source("default");
  };
  const edit = (/** @type {Schemas["QuotaLimit"]} */ { name, unit, description }) => {
    const isSize = unit.startsWith("bytes");
    const placeholder = "as in the plan, or the default";
    const value = input(String(state.quotas[name] ?? ""), { ...(isSize ? WITH_UNIT : WHOLE), placeholder });
    const label = `Limit (${unit}${isSize ? ", or a size such as 4MB" : ""})`;
    ask({ title: name, text: withCode(description), fields: field(label, value), label: "Save" }, async () =>
      change?.({ quotas: { [name]: value.value ? numberOrText(value.value) : null } }),
    );
  };
  const rows = table(quotas, [
    ["Quota", (it) => it.name],
    ["Limit", limitOf, "number"],
    ["From", from],
    ["Meaning", (it) => muted(withCode(it.description)), "text"],
    ["Actions", (it) => change && buttonFor("Edit", it.name, () => edit(it)), "actions"],
  ]);
  return card("Quotas", rows);
}

/**
 * @param {Schemas["Setting"][]} settings
 * @param {Change} change
 * @param {"registry" | "tenant"} own the layer that the reader changes
 */
function settingCard(settings, change, own) {
  const edit = (/** @type {Schemas["Setting"]} */ { name, value, layer, adjustable, description }) => {
    const shown = layer === own ? String(value) : "";
    const inherited =
      own === "tenant" ? "as in the plan or the config" : "as the tenant, its plan or the config has it";
    const control =
      typeof value === "boolean"
        ? select({ "": inherited, true: "true", false: "false" }, shown)
        : input(shown, { ...(typeof value === "number" && NUMBER_OR_NONE), placeholder: inherited });
    const label = own === "tenant" && adjustable ? `Value (${range(adjustable)})` : "Value for this tenant";
    ask({ title: name, text: withCode(description), fields: field(label, control), label: "Save" }, async () =>
      change?.({ settings: { [name]: control.value ? scalar(control.value) : null } }),
    );
  };
  const rows = table(settings, [
    ["Setting", (it) => it.name],
    ["Value", (it) => h("code", {}, JSON.stringify(it.value)), "number"],
    ["From", (it) => source(it.layer)],
    ["Adjustable", (it) => it.adjustable && range(it.adjustable)],
    ["Meaning", (it) => muted(withCode(it.description)), "text"],
    [
      "Actions",
      (it) => change && (own === "registry" || it.adjustable) && buttonFor("Edit", it.name, () => edit(it)),
      "actions",
    ],
  ]);
  return card(
    "Settings",
    h("p", {}, muted("You can enter sizes and durations with a unit, such as 4MB or 30d.")),
    rows,
  );
}

/**
 * @param {Schemas["Tenant"]} tenant
 * @param {NonNullable<Change>} change
 */
function actions({ name, suspended, weight, plan = "default", labels }, change) {
  const choosePlan = async () => {
    const { items } = await call("get", "/v1/plans", { query: { limit: 1000 } });
    const names = ["default", String(plan), ...items.map((it) => it.name)];
    const choice = select(Object.fromEntries(names.map((it) => [it, it])), String(plan));
    const text = "Quotas and settings that the operator has set for this tenant come before those of its plan.";
    ask({ title: `Plan of ${name}`, text, fields: field("Plan", choice), label: "Save" }, () =>
      change({ plan: choice.value }),
    );
  };
  const editLabels = () => {
    const { element, read } = LABELS.edit("Labels", labels, "such as customer=4711");
    const text = "One NAME=TEXT per line. The tenant can read them.";
    ask({ title: `Labels of ${name}`, text, fields: element, label: "Save" }, () => change({ labels: read() }));
  };
  const suspend = () =>
    ask(
      {
        title: `Suspend ${name}?`,
        text: "All its clients are disconnected and refused. Its data is kept.",
        label: "Suspend",
        kind: "danger",
      },
      () => change({ suspended: true }),
    );
  const weigh = () => {
    const value = input(String(weight), { ...WHOLE, required: true });
    ask(
      {
        title: "Weight",
        text: "Its share of a busy broker, relative to other tenants.",
        fields: field("Weight", value),
        label: "Save",
      },
      () => change({ weight: Number(value.value) }),
    );
  };
  const remove = () => {
    const typed = input("", { required: true });
    const text = "Its users, keys, objects, sessions and retained messages are deleted for good.";
    ask(
      {
        title: `Delete ${name}?`,
        text,
        fields: field("Type the name of the tenant", typed),
        label: "Delete",
        kind: "danger",
      },
      async () => {
        if (typed.value !== name) throw new Error(`type ${name} to confirm`);
        await call("delete", "/v1/tenants/{tenant}", { path: { tenant: name } });
        location.hash = href("", "tenants");
      },
    );
  };
  const toggle = suspended
    ? button("Resume", () => change({ suspended: false }))
    : button("Suspend", suspend, "danger");
  return row(
    button("Change plan", choosePlan),
    button("Edit labels", editLabels),
    button("Change weight", weigh),
    toggle,
    button("Delete tenant", remove, "danger"),
  );
}

/** @param {View} view */
export function render(view) {
  const [path, isOperator] = [{ tenant: view.tenant }, !view.caller.tenant];
  /** @type {NonNullable<Change>} */
  const save = async (body) => {
    if (isOperator) await call("patch", "/v1/tenants/{tenant}", { path, body });
    else await call("patch", "/v1/tenants/{tenant}/settings", { path, body: { settings: body.settings ?? {} } });
    toast("good", "The change is in effect.");
    void page.refresh();
  };
  const change = view.may("admin") && isOperator ? save : null;
  /** @type {ReturnType<typeof live>} */
  const page = live(
    view,
    0,
    () => load(view),
    (loaded) => {
      const { state, settings } = loaded;
      const summary = facts({
        State: state.suspended ? badge("warning", "suspended") : badge("good", "active"),
        Plan: state.plan ?? "default",
        Labels: LABELS.show(state.labels),
        Weight: state.weight,
      });
      return [
        card(null, h("div", { class: "heading" }, summary, change && actions(state, change))),
        quotaCard(loaded, change),
        settingCard(settings, view.may("admin") ? save : null, isOperator ? "registry" : "tenant"),
      ];
    },
  );
  return [
    header(
      "Quotas and settings",
      change
        ? "Changes reach all nodes within a second."
        : "The tenant's admin can change the adjustable settings, and an admin of the whole broker everything.",
    ),
    page,
  ];
}
