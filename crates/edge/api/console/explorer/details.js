// The chosen topic of the explorer: its newest message with the properties, a plot, and the messages before it.

import { buttonFor, field, select } from "../controls.js";
import { fill, h, startOver } from "../dom.js";
import { count, counted, duration, time } from "../format.js";
import { redraw } from "../live.js";
import { afterProperties, properties } from "../packets.js";
import { empty, facts, table } from "../parts.js";
import { inBlock, preview, propertyFacts, showWhole } from "../payload.js";
import { numbersOf, plot } from "./plot.js";

/** @import { View } from "../types.js" */
/** @import { Branch, Message, TopicTree } from "./tree.js" */

/** @param {Message} message */
const payloadOf = (message) => afterProperties(message.content, 0);

/** With milliseconds, because a topic can have many messages in a second. @param {Message} message */
const arrival = ({ at }) => `${time(at)}.${String(at % 1000).padStart(3, "0")}`;

/** @param {Message} message */
function about(message) {
  const all = properties(message.content);
  return {
    "Received at": arrival(message),
    QoS: message.qos,
    Retain: message.retain && "yes",
    "Expires after": all.expiry_seconds !== undefined && duration(all.expiry_seconds),
    ...propertyFacts(all),
  };
}

/** @param {Branch} branch */
function newest({ topic, history, children, received, topics, messages }) {
  const last = history.at(-1);
  const all = facts({
    Topic: h("code", {}, topic),
    Messages: last && count(received),
    "Here and below": !!children?.size && `${counted(topics, "topic")}, ${counted(messages, "message")}`,
    ...(last && about(last)),
  });
  return [all, last && inBlock(payloadOf(last))];
}

/** @param {Message[]} history */
function recent(history) {
  const show = (/** @type {Message} */ it) => showWhole(payloadOf(it), facts(about(it)));
  const rows = table(history.toReversed(), [
    ["Received at", arrival],
    ["Payload", (it) => h("code", {}, preview(payloadOf(it))), "text"],
    ["Message", (it) => buttonFor("Show", `the message of ${arrival(it)}`, () => show(it)), "actions"],
  ]);
  return history.length > 1 && [h("h3", {}, "Recent values"), rows];
}

/**
 * @param {View} view
 * @param {TopicTree} tree
 */
export function details(view, tree) {
  const element = h("div", { class: "stack details" });
  const [value, choice, drawing, history] = [
    h("div", { class: "stack" }),
    h("div"),
    h("div"),
    h("div", { class: "stack" }),
  ];
  let [numbers, fields] = [select(/** @type {Record<string, string>} */ ({})), ""];
  /** What is drawn. @type {{branch?: Branch | null, messages?: number, topics?: number}} */
  let shown = {};

  /** @param {Branch} branch */
  function drawPlot(branch) {
    const last = branch.history.at(-1);
    const names = last ? [...numbersOf(last).keys()] : [];
    // The select stays while the fields do, so that its list stays open.
    if (JSON.stringify(names) !== fields) {
      fields = JSON.stringify(names);
      numbers = select(Object.fromEntries(names.map((it) => [it, it])), numbers.value);
      numbers.onchange = () => drawPlot(branch);
      fill(choice, names.length > 1 && field("Plot the field", numbers));
    }
    redraw(drawing, plot(branch.history, numbers.value));
  }

  /** @param {Branch | null} branch */
  function turnTo(branch) {
    fields = "";
    for (const part of [value, choice, drawing, history]) startOver(part);
    if (!branch) return startOver(element, empty("No topic is chosen", "Choose one in the tree to see its messages."));
    const subscribers = h(
      "a",
      { href: view.href("subscriptions", { topic: branch.topic }) },
      "Who subscribes to this topic?",
    );
    startOver(element, value, branch.topic && h("p", {}, subscribers), choice, drawing, history);
  }

  function draw() {
    const branch = tree.chosen;
    if (branch !== shown.branch) turnTo(branch);
    else if (branch?.messages === shown.messages && branch?.topics === shown.topics) return;
    shown = { branch, messages: branch?.messages, topics: branch?.topics };
    if (!branch) return;
    redraw(value, newest(branch));
    drawPlot(branch);
    redraw(history, recent(branch.history));
  }

  return { element, draw };
}
