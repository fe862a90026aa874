// What an operator does to a group. Each action asks first.

import { call } from "../api.js";
import { ask, button, buttonFor, field, input, requireAgreement, toast } from "../controls.js";
import { h } from "../dom.js";
import { counted, time } from "../format.js";
import { hint } from "../parts.js";

/** @import { Child, Schemas } from "../types.js" */
/** @typedef {{path: {tenant: string, filter: string}, refresh: () => unknown}} Target */

const TIME_HINT = "An age such as 15m or 2h, or a time such as 2027-01-05T09:30:00Z.";

/**
 * A button that asks, acts, and reports the text that the action returns.
 * @param {Target} target
 * @param {{title: string, text: Child, fields?: () => Child, label: string, kind?: "danger", subject?: string}} question
 * @param {() => Promise<string>} action
 */
function asking({ refresh }, { fields, subject, ...question }, action) {
  const open = () =>
    ask({ ...question, fields: fields?.() }, async () => {
      toast("good", await action());
      refresh();
    });
  return subject ? buttonFor(question.label, subject, open) : button(question.label, open);
}

/** @param {Target} target */
function pause(target) {
  const text = "Members get no further messages until you resume the group. The queue goes on storing new ones.";
  return asking(target, { title: "Pause the group?", text, label: "Pause" }, async () => {
    await call("post", "/v1/tenants/{tenant}/groups/{filter}/pause", { path: target.path });
    return "The group is paused.";
  });
}

/** @param {Target} target */
function resume(target) {
  const text = "Members get the waiting messages at once.";
  return asking(target, { title: "Resume the group?", text, label: "Resume" }, async () => {
    await call("post", "/v1/tenants/{tenant}/groups/{filter}/resume", { path: target.path });
    return "The group gives out messages again.";
  });
}

/**
 * @param {Target} target
 * @param {Schemas["GroupHistory"]} history
 */
function rewind(target, history) {
  const { path } = target;
  const to = input("", { required: true });
  const text = `Members get the finished messages from that time on again. The history begins at ${time(history.since)}.`;
  const fields = () => [field("Back to", to), hint(`${TIME_HINT} The word start means the whole history.`)];
  return asking(target, { title: "Rewind the group?", text, fields, label: "Rewind" }, async () => {
    const route = "/v1/tenants/{tenant}/groups/{filter}/rewind";
    const plan = await call("post", route, { path, query: { to: to.value.trim(), dry_run: true } });
    const effect = h("p", {}, `Members get ${counted(plan.messages, "message")} again, from ${time(plan.to)} on.`);
    await requireAgreement("Deliver these messages again?", effect, "Deliver again");
    // An age would mean a later time by now.
    const query = { to: to.value.trim() === "start" ? "start" : plan.to };
    return `Rewound ${counted((await call("post", route, { path, query })).messages, "message")}.`;
  });
}

/**
 * @param {Target} target
 * @param {Schemas["Group"]} group
 */
function purge(target, { history }) {
  const { path } = target;
  const before = input();
  const text = `This deletes the waiting and withheld messages. ${history ? "A rewind can bring back those that the history has." : "It cannot be undone, because the group keeps no history."}`;
  const fields = () => [field("Only those from before", before), hint(`${TIME_HINT} Leave it empty to delete all.`)];
  return asking(target, { title: "Purge the group?", text, fields, label: "Purge", kind: "danger" }, async () => {
    const time = before.value.trim();
    const { messages } = time
      ? await call("post", "/v1/tenants/{tenant}/groups/{filter}/purge-before", { path, query: { time } })
      : await call("post", "/v1/tenants/{tenant}/groups/{filter}/purge", { path });
    return `Purged ${counted(messages, "message")}.`;
  });
}

/** @param {Target} target */
function remove(target) {
  const text = "This deletes the declaration, all messages and the history. Members stay subscribed.";
  return asking(target, { title: "Delete the group?", text, label: "Delete", kind: "danger" }, async () => {
    await call("delete", "/v1/tenants/{tenant}/groups/{filter}", { path: target.path });
    return "The group is deleted.";
  });
}

/**
 * @param {Target} target
 * @param {Schemas["Group"]} group
 */
export const groupActions = (target, group) => [
  group.declared && (group.paused ? resume(target) : pause(target)),
  group.history && rewind(target, group.history),
  purge(target, group),
  group.declared && remove(target),
];

/**
 * @param {Target} target
 * @param {string} [id] of one set-aside message; otherwise all
 */
export function requeue(target, id) {
  const [title, label] = id ? ["Requeue this message?", "Requeue"] : ["Requeue all set-aside messages?", "Requeue all"];
  const text = "A requeued message goes to the end of the queue, and its failures are forgotten.";
  return asking(target, { title, text, label, subject: id }, async () => {
    const input = { path: target.path, query: { id } };
    const { messages } = await call("post", "/v1/tenants/{tenant}/groups/{filter}/requeue", input);
    return `Requeued ${counted(messages, "message")}.`;
  });
}

/** @param {Target} target */
export function purgeSetAside(target) {
  const question = { title: "Delete all set-aside messages?", text: "This cannot be undone.", label: "Delete all" };
  return asking(target, { ...question, kind: "danger" }, async () => {
    const input = { path: target.path, query: { set_aside: true } };
    const { messages } = await call("post", "/v1/tenants/{tenant}/groups/{filter}/purge", input);
    return `Deleted ${counted(messages, "message")}.`;
  });
}
