// The packets of MQTT 5.0 that the console's client needs. It sends no properties.

export const [CONNECT, CONNACK, PUBLISH, PUBACK, SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, DISCONNECT] = [
  1, 2, 3, 4, 8, 9, 10, 11, 12, 14,
];

const UTF_8 = new TextDecoder("utf-8", { ignoreBOM: true });

/** @typedef {{type: number, flags: number, body: Uint8Array}} Packet */

/** @param {number} value */
export const twoBytes = (value) => [value >> 8, value & 0xff];

/** @param {string} value */
export function text(value) {
  const bytes = new TextEncoder().encode(value);
  if (bytes.length > 0xffff) throw new Error("MQTT allows names and topics of at most 65,535 bytes");
  return [...twoBytes(bytes.length), ...bytes];
}

/**
 * @param {number} type
 * @param {number} flags
 * @param {number[]} body
 */
export function encode(type, flags, body) {
  const head = [(type << 4) | flags];
  let length = body.length;
  for (; length > 0x7f; length >>= 7) head.push((length & 0x7f) | 0x80);
  return Uint8Array.from([...head, length].concat(body));
}

/**
 * Finds the end of something that begins with its length as a variable byte integer (1.5.5).
 * @param {Uint8Array} bytes
 * @param {number} at
 * @returns {[number, number] | null} where its content begins and ends; null if it is incomplete
 */
function span(bytes, at) {
  let length = 0;
  for (const [index, byte] of bytes.subarray(at, at + 4).entries()) {
    length |= (byte & 0x7f) << (7 * index);
    const begin = at + index + 1;
    if (byte < 0x80) return begin + length <= bytes.length ? [begin, begin + length] : null;
  }
  return null;
}

/**
 * A frame of a WebSocket can have several packets, or a part of one (6.0).
 * @param {Uint8Array} bytes
 * @returns {[Packet[], Uint8Array]} the complete packets, and the rest
 */
export function split(bytes) {
  const packets = [];
  for (let found; (found = span(bytes, 1)); bytes = bytes.subarray(found[1])) {
    const first = bytes[0] ?? 0;
    packets.push({ type: first >> 4, flags: first & 0xf, body: bytes.subarray(...found) });
  }
  return [packets, bytes];
}

/**
 * @param {Uint8Array} bytes
 * @param {number} at
 */
export const numberAt = (bytes, at) => ((bytes[at] ?? 0) << 8) | (bytes[at + 1] ?? 0);

/**
 * What follows the properties that begin at this place.
 * @param {Uint8Array} body
 * @param {number} at
 */
export const afterProperties = (body, at) => body.subarray(span(body, at)?.[1] ?? body.length);

/**
 * `content` has the properties and the payload of the message.
 * @param {Packet} packet a PUBLISH
 */
export function message({ flags, body }) {
  const [end, qos] = [2 + numberAt(body, 0), (flags >> 1) & 3];
  return {
    topic: UTF_8.decode(body.subarray(2, end)),
    qos,
    retain: !!(flags & 1),
    id: qos && numberAt(body, end),
    content: body.subarray(qos ? end + 2 : end),
  };
}

/** The properties of a message (3.3.2.3), named as in the HTTP API. @param {Uint8Array} content */
export function properties(content) {
  /** @type {import("./types.js").Schemas["MessageProperties"] & {expiry_seconds?: number}} */
  const found = {};
  const [begin, end] = span(content, 0) ?? [0, 0];
  let at = begin;
  const take = (/** @type {number} */ size) => content.subarray(at, (at += size));
  const binary = () => take(numberAt(take(2), 0));
  const string = () => UTF_8.decode(binary());
  while (at < end) {
    const [id] = take(1);
    if (id === 0x01) found.payload_is_utf8 = take(1)[0] === 1;
    else if (id === 0x02) found.expiry_seconds = numberAt(take(2), 0) * 0x1_0000 + numberAt(take(2), 0);
    else if (id === 0x03) found.content_type = string();
    else if (id === 0x08) found.response_topic = string();
    else if (id === 0x09) found.correlation_data_base64 = btoa(String.fromCharCode(...binary()));
    else if (id === USER_PROPERTY) (found.user_properties ??= []).push({ name: string(), value: string() });
    // This client asks for neither topic aliases nor subscription identifiers.
    else break;
  }
  return found;
}

/** The sizes of those properties of CONNACK that are numbers (3.2.2.3). The others are one text, or a pair of texts. */
const SIZES = new Map([
  [0x11, 4],
  [0x13, 2],
  [0x21, 2],
  [0x22, 2],
  [0x24, 1],
  [0x25, 1],
  [0x27, 4],
  [0x28, 1],
  [0x29, 1],
  [0x2a, 1],
]);
const [MAXIMUM_QOS, RETAIN_AVAILABLE, USER_PROPERTY] = [0x24, 0x25, 0x26];

/** What the broker lets this client publish. @param {Uint8Array} body of a CONNACK */
export function abilities(body) {
  const firstBytes = new Map();
  for (let [at, end] = span(body, 2) ?? [0, 0]; at < end;) {
    const id = body[at++] ?? 0;
    firstBytes.set(id, body[at]);
    at += SIZES.get(id) ?? 2 + numberAt(body, at);
    if (id === USER_PROPERTY) at += 2 + numberAt(body, at);
  }
  return { hasQos1: firstBytes.get(MAXIMUM_QOS) !== 0, hasRetain: firstBytes.get(RETAIN_AVAILABLE) !== 0 };
}
