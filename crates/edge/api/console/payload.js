// Shows the payloads of messages: JSON indented, other text as it is, and other bytes as hexadecimal numbers.

import { button, dialog } from "./controls.js";
import { download, h } from "./dom.js";
import { bytes, cut } from "./format.js";
import { badge, muted, name, row } from "./parts.js";

/** @import { Child, Schemas } from "./types.js" */

/** How many characters are shown before the reader asks for all: in a table, and on their own. */
const IN_LINE_MAX = 160;
const IN_BLOCK_MAX = 8192;

/** Deeper levels of JSON get no further indentation, so that the text grows no faster than the payload. */
const INDENTS_MAX = 16;

const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;

/**
 * @param {string} payload
 * @param {Schemas["PayloadEncoding"] | null | undefined} encoding
 */
export function decode(payload, encoding) {
  return encoding === "base64"
    ? Uint8Array.from(atob(payload), (it) => it.charCodeAt(0))
    : new TextEncoder().encode(payload);
}

/**
 * Null unless the bytes are UTF-8.
 * @param {Uint8Array} content
 * @param {boolean} [isCut] whether the last character may be incomplete
 */
export function asText(content, isCut) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(content, { stream: isCut });
  } catch {
    return null;
  }
}

/** @param {Uint8Array} content */
const asHex = (content) =>
  Array.from(content, (it, at) => (at % 16 ? " " : "\n") + it.toString(16).padStart(2, "0"))
    .join("")
    .slice(1);

/**
 * Changes only the white space of JSON, because parsing and writing it would round large numbers and drop repeated keys.
 * Null unless the text is an object or an array.
 * @param {string} text
 * @param {number} length after which the rest may be left out
 */
function indented(text, length) {
  let [result, depth] = ["", 0];
  const line = () => `\n${"  ".repeat(Math.min(depth, INDENTS_MAX))}`;
  try {
    if (!/^\s*[{[]/.test(text) || !JSON.parse(text)) return null;
    for (const [token] of text.matchAll(JSON_TOKEN)) {
      const [opens, closes] = [token === "{" || token === "[", token === "}" || token === "]"];
      depth += Number(opens) - Number(closes);
      result += (closes ? line() : "") + token + (opens || token === "," ? line() : token === ":" ? " " : "");
      if (result.length > length) break;
    }
  } catch {
    return null;
  }
  return result;
}

/**
 * @param {Uint8Array} content
 * @param {number} length after which the rest may be left out
 */
function formatted(content, length) {
  const text = asText(content);
  if (text === null) return { kind: "binary", text: asHex(content.subarray(0, length)) };
  const json = indented(text, length);
  return { kind: json ? "JSON" : "text", text: json ?? text };
}

/**
 * The beginning of a payload for one line. It reads only that part.
 * @param {Uint8Array} content
 */
export function preview(content) {
  const start = content.subarray(0, 4 * IN_LINE_MAX + 4);
  const text = asText(start, start.length < content.length);
  return cut(text ?? asHex(start.subarray(0, IN_LINE_MAX)).replaceAll("\n", " "), IN_LINE_MAX);
}

/** @param {Uint8Array} content */
const saving = (content) => button("Download", () => download("payload.bin", content.slice()));

/**
 * Opens a dialog with everything that the page has of a payload.
 * @param {Uint8Array} content
 * @param {Child} [about]
 */
export function showWhole(content, about) {
  const { text } = formatted(content, Infinity);
  const parts = (/** @type {() => void} */ close) => [
    about,
    h("pre", { tabindex: 0 }, text),
    row(saving(content), button("Close", close, "primary")),
  ];
  dialog("Payload", parts, "wide");
}

/**
 * @param {Uint8Array | null} content the payload or its beginning; null if the reader may not see it
 * @param {number} size of the whole payload in bytes
 */
export function inLine(content, size) {
  if (!content) return muted(bytes(size));
  const [text, isWhole] = [preview(content), content.length >= size];
  const extent = isWhole ? bytes(size) : `first ${bytes(content.length)} of ${bytes(size)}`;
  const more = button(isWhole ? "Show all" : "Show more", () => showWhole(content, muted(extent)));
  return [h("code", {}, text), " ", muted(extent), text.length > IN_LINE_MAX && more];
}

/** @param {Uint8Array} content */
export function inBlock(content) {
  if (!content.length) return muted("The payload is empty.");
  const { kind, text } = formatted(content, IN_BLOCK_MAX);
  const all = text.length > IN_BLOCK_MAX && button("Show all", () => showWhole(content));
  return [
    h("pre", { tabindex: 0 }, cut(text, IN_BLOCK_MAX)),
    row(badge("plain", kind), muted(bytes(content.length)), all, saving(content)),
  ];
}

/**
 * The MQTT 5 properties of a message, for `facts`.
 * @param {Schemas["MessageProperties"]} properties
 * @returns {Record<string, Child>}
 */
export function propertyFacts(properties) {
  const { content_type: type, response_topic: topic, correlation_data_base64: data } = properties;
  const code = (/** @type {string} */ text) => h("code", {}, text);
  const correlation = data && decode(data, "base64");
  const pairs = properties.user_properties?.map((it) => h("div", {}, name(it.name), " = ", code(it.value)));
  return {
    "Payload format": properties.payload_is_utf8 && "UTF-8",
    "Content type": type && code(type),
    "Response topic": topic && code(topic),
    "Correlation data": correlation && code(asText(correlation) ?? asHex(correlation).replaceAll("\n", " ")),
    "User properties": !!pairs?.length && pairs,
  };
}
