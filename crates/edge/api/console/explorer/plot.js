// Plots the numbers in a topic's recent messages. Unlike the charts of rates, it has negative values and uneven times.

import { h, svg } from "../dom.js";
import { time } from "../format.js";
import { afterProperties } from "../packets.js";
import { asText } from "../payload.js";

/** @import { Message } from "./tree.js" */

/** Larger payloads are not searched for numbers. */
const PAYLOAD_BYTES_MAX = 16_384;

const [FIELDS_MAX, DEPTH_MAX] = [50, 5];

/** The size of the drawing, which the page stretches. */
const SIZE = 1000;

const NUMBER = new Intl.NumberFormat("en", { maximumSignificantDigits: 6 });

/** The name of a payload that is one number. */
const WHOLE_PAYLOAD = "the payload";

/**
 * The numbers of a message by their paths in its JSON, such as `motor.rpm`.
 * @param {Message} message
 */
export function numbersOf({ content }) {
  /** @type {Map<string, number>} */
  const found = new Map();
  /** @type {(value: unknown, path: string[]) => void} */
  function collect(value, path) {
    if (found.size >= FIELDS_MAX || path.length > DEPTH_MAX) return;
    if (typeof value === "number" && Number.isFinite(value)) found.set(path.join(".") || WHOLE_PAYLOAD, value);
    if (value && typeof value === "object") for (const [key, it] of Object.entries(value)) collect(it, [...path, key]);
  }
  const payload = afterProperties(content, 0);
  try {
    if (payload.length <= PAYLOAD_BYTES_MAX) collect(JSON.parse(asText(payload) ?? ""), []);
  } catch {
    // A payload that is no JSON has no numbers.
  }
  return found;
}

/**
 * Null if fewer than two messages have the field.
 * @param {Message[]} history
 * @param {string} field
 */
export function plot(history, field) {
  const points = history.flatMap((message) => {
    const value = numbersOf(message).get(field);
    return value === undefined ? [] : [{ at: message.at, value }];
  });
  const [first, last] = [points[0], points.at(-1)];
  if (!first || !last || first === last) return null;
  const values = points.map((it) => it.value);
  const [low, high] = [Math.min(...values), Math.max(...values)];
  const x = (/** @type {number} */ at, /** @type {number} */ index) =>
    SIZE * (last.at > first.at ? (at - first.at) / (last.at - first.at) : index / (points.length - 1));
  const y = (/** @type {number} */ value) => SIZE * (high > low ? (high - value) / (high - low) : 0.5);
  const line = `M${points.map((it, index) => `${x(it.at, index).toFixed(1)},${y(it.value).toFixed(1)}`).join("L")}`;
  const grid = [0, SIZE / 2, SIZE].map((height) => `M0,${height}H${SIZE}`).join("");
  const label = `${points.length} values of ${field}, from ${NUMBER.format(low)} to ${NUMBER.format(high)}`;
  const attributes = { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: "none", role: "img", "aria-label": label };
  const spans = (/** @type {string[]} */ texts) => texts.map((it) => h("span", {}, it));
  return h(
    "figure",
    { class: "chart series-0" },
    h("div", { class: "scale" }, spans([high, low / 2 + high / 2, low].map((it) => NUMBER.format(it)))),
    svg("svg", attributes, svg("path", { class: "grid", d: grid }), svg("path", { class: "line", d: line })),
    h("div", { class: "times" }, spans([time(first.at), time(last.at)])),
  );
}
