// The retained messages of a tenant, as a tree of topics.

import { call, unlessMissing } from "../api.js";
import { ask, button, field, form, input, toast } from "../controls.js";
import { fill, h, startOver, visible } from "../dom.js";
import { unlessTurnedOn } from "../features.js";
import { bytes, counted, duration, time } from "../format.js";
import { live } from "../live.js";
import { card, clientLink, columns, empty, facts, header, link, muted, name, row } from "../parts.js";
import { decode, inBlock, propertyFacts } from "../payload.js";

/** @import { Schemas, View } from "../types.js" */

/**
 * @typedef {object} Tree
 * @property {View} view
 * @property {string} chosen
 * @property {Set<string>} open the topics whose next level is shown
 * @property {(topic: string) => void} choose
 */

const REFRESH_SECONDS = 3;

/**
 * @param {Tree} tree
 * @param {Schemas["RetainedLevel"]} level
 */
function branch(tree, { topic, payload_bytes: size, has_children }) {
  const last = topic.slice(topic.lastIndexOf("/") + 1);
  const below = h("div", { hidden: true });
  /** @param {boolean} isOpen */
  function unfold(isOpen) {
    if (isOpen && !below.firstChild) fill(below, level(tree, topic));
    tree.open[isOpen ? "add" : "delete"](topic);
    below.hidden = !isOpen;
    opener.ariaExpanded = String(isOpen);
  }
  const opener = button(null, () => unfold(!tree.open.has(topic)));
  Object.assign(opener, { ariaExpanded: "false", ariaLabel: `Topics below ${visible(topic)}` });
  const chooser = button(last ? name(last) : muted("(empty level)"), () => {
    if (has_children) unfold(true);
    if (!topic) return;
    document.querySelector(".tree [aria-current]")?.removeAttribute("aria-current");
    chooser.ariaCurrent = "true";
    tree.choose(topic);
  });
  if (topic && tree.chosen === topic) chooser.ariaCurrent = "true";
  if (has_children && (tree.open.has(topic) || tree.chosen.startsWith(`${topic}/`))) unfold(true);
  const extent = typeof size === "number" && muted(bytes(size));
  return h("li", {}, row(has_children ? opener : h("span"), chooser, extent), below);
}

/**
 * One page of the topics below a parent, with a button for the next one.
 * @param {Tree} tree
 * @param {string | undefined} below
 * @param {string} [after]
 * @returns {HTMLElement}
 */
function level(tree, below, after) {
  const { view } = tree;
  const load = () =>
    call("get", "/v1/tenants/{tenant}/retained/levels", { path: { tenant: view.tenant }, query: { below, after } });
  return live(view, 0, load, ({ items, next }) => {
    if (!items.length && !next && !after) {
      const explorer = link(view.href("mqtt"), "topic explorer");
      return empty("No retained messages", "Publish one with the retain flag, for example with the ", explorer, ".");
    }
    /** @type {HTMLElement | false} */
    const more =
      !!next &&
      h(
        "li",
        {},
        button("Show more", () => more && fill(more, level(tree, below, next))),
      );
    return h(
      "ul",
      { class: "tree" },
      items.map((it) => branch(tree, it)),
      more,
    );
  });
}

/**
 * Counts the retained messages of a topic and of all topics below it, and asks before it deletes them.
 * @param {View} view
 * @param {string} topic
 * @param {() => void} changed
 */
async function deleteSubtree(view, topic, changed) {
  const request = { path: { tenant: view.tenant }, query: { filter: `${topic}/#` } };
  const { count, is_complete } = await call("get", "/v1/tenants/{tenant}/retained/count", request);
  if (view.signal.aborted) return;
  if (!count && is_complete) return toast("plain", "There are no retained messages at or below this topic.");
  const title = `Delete ${is_complete ? "" : "at least "}${counted(count, "retained message")}?`;
  const text = [
    "All that match ",
    h("code", {}, request.query.filter),
    " are deleted for good. Subscribers are not told.",
  ];
  ask({ title, text, label: "Delete", kind: "danger" }, async () => {
    const { deleted } = await call("delete", "/v1/tenants/{tenant}/retained", request);
    toast("good", `Deleted ${counted(deleted, "retained message")}.`);
    changed();
  });
}

/**
 * Returns a function that reads a topic's message. It reads the payload only when the message has changed, because
 * payloads count against the tenant's quotas.
 * @param {View} view
 * @param {string} topic
 */
function reader(view, topic) {
  const path = { tenant: view.tenant };
  /** @type {Schemas["RetainedMessage"] | null} */
  let whole = null;
  return async () => {
    const { items } = await call("get", "/v1/tenants/{tenant}/retained", { path, query: { filter: topic, limit: 1 } });
    const [head] = items;
    const isKnown = whole?.published_at === head?.published_at && whole?.payload_bytes === head?.payload_bytes;
    if (head && view.may("operator") && !isKnown)
      whole = await unlessMissing(call("get", "/v1/tenants/{tenant}/retained/message", { path, query: { topic } }));
    return head ? { head, whole } : null;
  };
}

/**
 * @param {View} view
 * @param {string} topic
 * @param {() => void} changed
 */
function message(view, topic, changed) {
  const text = ["New subscribers of ", name(topic), " no longer get it."];
  const remove = () =>
    ask({ title: "Delete this retained message?", text, label: "Delete", kind: "danger" }, async () => {
      await call("delete", "/v1/tenants/{tenant}/retained/message", {
        path: { tenant: view.tenant },
        query: { topic },
      });
      toast("good", "The retained message is deleted.");
      changed();
    });
  const actions = (/** @type {boolean} */ hasMessage) =>
    row(
      h("a", { class: "button", href: view.href("subscriptions", { topic }) }, "Subscribers"),
      view.may("operator") && [
        hasMessage && button("Delete", remove, "danger"),
        button("Delete subtree", () => deleteSubtree(view, topic, changed), "danger"),
      ],
    );
  return live(view, REFRESH_SECONDS, reader(view, topic), (found) => {
    if (!found) return [empty("This topic has no retained message", h("code", {}, topic)), actions(false)];
    const { head, whole } = found;
    const about = facts({
      Topic: h("code", {}, head.topic),
      Size: bytes(head.payload_bytes),
      QoS: head.qos,
      Publisher: head.publisher === "$api" ? "the API" : clientLink(view, head.publisher),
      "Published at": time(head.published_at),
      "Expires in": typeof head.expiry_seconds === "number" && duration(head.expiry_seconds),
      ...propertyFacts(whole?.properties ?? {}),
    });
    const payload = whole && inBlock(decode(whole.payload, whole.payload_encoding));
    return [about, view.may("operator") ? payload : muted("Reading payloads needs the role operator."), actions(true)];
  });
}

/** @param {View} view */
export function render(view) {
  const below = view.get("below");
  const [levels, shown] = [h("div"), h("div")];
  let reading = new AbortController();
  /** @type {Tree} */
  const tree = {
    view,
    chosen: view.get("topic"),
    open: new Set(),
    choose(topic) {
      view.remember({ below, topic: (tree.chosen = topic) });
      showMessage();
      shown.scrollIntoView({ block: "nearest" });
    },
  };
  function showMessage() {
    // Otherwise each topic that was ever chosen would go on being read.
    reading.abort();
    reading = new AbortController();
    const own = { ...view, signal: AbortSignal.any([view.signal, reading.signal]) };
    const none = empty("No topic is chosen", "Choose one in the tree to see its message.");
    fill(shown, tree.chosen ? message(own, tree.chosen, showAll) : none);
  }
  function showAll() {
    startOver(levels, level(tree, below || undefined));
    showMessage();
  }
  showAll();
  const start = input(below, { placeholder: "sensors/hall, or $SYS" });
  const jump = form(field("Start at the topic", start), "Open", () =>
    view.go({ below: start.value, topic: start.value }),
  );
  return [
    header("Retained topics", "The last message of each topic, which new subscribers get.", button("Refresh", showAll)),
    unlessTurnedOn(view, "retained_messages"),
    columns(card("Topics", jump, levels), card("Message", shown)),
  ];
}
