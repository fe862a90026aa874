// One client: its connection, subscriptions, queue and history.

import { call, unlessMissing } from "../api.js";
import { ask, button, toast } from "../controls.js";
import { h } from "../dom.js";
import { findings } from "../findings.js";
import { bytes, count, cut, duration, sentence, time } from "../format.js";
import { live } from "../live.js";
import { nodeLabel } from "../names.js";
import { card, clientLink, columns, empty, facts, header, muted, name, presence, row, table } from "../parts.js";
import { decode, inLine } from "../payload.js";

/** @import { Schemas, View } from "../types.js" */
/** @typedef {{tenant: string, client_id: string}} Path */

/** Each refresh asks all nodes, and reads up to 2 MiB of the queue for its size. */
const REFRESH_SECONDS = 15;

const NEVER_EXPIRES = 0xffff_ffff;

/** @param {Schemas["ClientDetails"]} client */
function session(client) {
  const { will, session_expiry_seconds: expiry, keep_alive_seconds: keepAlive } = client;
  const age = client.oldest_message_age_seconds;
  const kept = expiry === NEVER_EXPIRES ? "for ever" : `for ${duration(expiry)} without a connection`;
  return facts({
    State: presence(client),
    User: name(client.user),
    Address: client.address,
    Listener: client.listener,
    Node: client.node && nodeLabel(client.node),
    MQTT: client.protocol,
    "Keep alive": !!keepAlive && duration(keepAlive),
    "Connected at": time(client.connected_at),
    "Disconnected at": client.disconnected_at && time(client.disconnected_at),
    Session: client.persistent ? `persistent, kept ${kept}` : "transient, ends with the connection",
    "Expires at": client.expires_at && time(client.expires_at),
    Marked: client.marked_at && ["has lost messages since ", time(client.marked_at)],
    Queue: `${count(client.queued_messages)} waiting, ${count(client.in_flight_messages)} in flight, ${bytes(client.queued_bytes)}`,
    "Oldest message": typeof age === "number" && `${duration(age)} old`,
    Will: will && [name(will.topic), ` with QoS ${will.qos}, ${bytes(will.payload_bytes)}`],
  });
}

/** @param {Schemas["LastDisconnect"]} last */
function lastDisconnect(last) {
  const hadConnection = !["created", "restored"].includes(last.reason);
  const details = facts({
    Reason: sentence(last.text),
    [last.reason === "node_failed" ? "Noticed at" : "Disconnected at"]: time(last.at),
    "Connected at": time(last.connected_at),
    Address: last.address,
    Node: nodeLabel(last.node),
  });
  return hadConnection && card("Last disconnect", details);
}

/** @param {Schemas["Explanation"]} explanation */
function past(explanation) {
  const last = explanation.last_disconnect;
  return columns(card("History", findings(explanation)), last && lastDisconnect(last));
}

/** @param {Schemas["ClientDetails"]} client */
function subscriptions(client) {
  const options = (/** @type {Schemas["Subscription"]} */ it) =>
    [
      it.dormant && "dormant",
      it.no_local && "no local",
      it.retain_as_published && "retain as published",
      it.subscription_id && `id ${it.subscription_id}`,
    ].filter(Boolean);
  const rows = table(
    client.subscriptions,
    [
      ["Filter", (it) => name(it.filter), "text"],
      ["QoS", (it) => it.qos, "number"],
      ["Options", (it) => options(it).join(", ") || "–"],
    ],
    empty("No subscriptions", "This client gets no messages until it subscribes."),
  );
  return card(
    "Subscriptions",
    rows,
    client.more_subscriptions && muted("It has more. The command bifrust subscription list shows all."),
  );
}

/**
 * @param {View} view
 * @param {Schemas["QueuedMessage"][]} queue
 */
function waiting(view, queue) {
  const start = (/** @type {Schemas["QueuedMessage"]} */ it) =>
    typeof it.payload_start === "string" ? decode(it.payload_start, it.payload_encoding) : null;
  const rows = table(
    queue,
    [
      ["Published at", (it) => time(it.published_at)],
      ["Topic", (it) => name(it.topic), "text"],
      ["QoS", (it) => it.qos, "number"],
      ["Publisher", (it) => (it.publisher === "$api" ? "the API" : clientLink(view, it.publisher)), "text"],
      ["Payload", (it) => inLine(start(it), it.payload_bytes), "text"],
    ],
    empty("No message waits", "Messages wait here while the client is offline or slower than its publishers."),
  );
  return card("First waiting messages", rows);
}

/**
 * @param {Path} path
 * @param {boolean} isConnected
 * @param {() => unknown} refresh
 */
function actions(path, isConnected, refresh) {
  const done = (/** @type {string} */ text) => () => [toast("good", text), refresh()];
  const disconnect = () =>
    ask(
      {
        title: "Disconnect this client?",
        text: "Its will is sent. A persistent session stays, and it may connect again.",
        label: "Disconnect",
        kind: "danger",
      },
      () =>
        call("post", "/v1/tenants/{tenant}/clients/{client_id}/disconnect", { path }).then(
          done("The client is disconnected."),
        ),
    );
  const end = () =>
    ask(
      {
        title: "End this session?",
        text: "Its subscriptions and waiting messages are deleted for good.",
        label: "End session",
        kind: "danger",
      },
      () => call("delete", "/v1/tenants/{tenant}/clients/{client_id}", { path }).then(done("The session has ended.")),
    );
  return row(isConnected && button("Disconnect", disconnect, "danger"), button("End session", end, "danger"));
}

/** @param {View} view */
export function render(view) {
  const id = view.get("id");
  const path = { tenant: view.tenant, client_id: id };
  const explain = () =>
    call("get", "/v1/tenants/{tenant}/explain/client", { path: { tenant: view.tenant }, query: { client_id: id } });
  const history = live(view, REFRESH_SECONDS, explain, past);
  const refresh = () => [state.refresh(), queue.refresh(), history.refresh()];
  const loadState = () => unlessMissing(call("get", "/v1/tenants/{tenant}/clients/{client_id}", { path }));
  const loadQueue = () => unlessMissing(call("get", "/v1/tenants/{tenant}/clients/{client_id}/queue", { path }));
  /** @type {ReturnType<typeof live>} */
  const state = live(view, REFRESH_SECONDS, loadState, (client) => {
    if (!client) return null;
    const connection = card(
      "Connection",
      session(client),
      view.may("operator") && actions(path, client.connected, refresh),
    );
    return columns(connection, subscriptions(client));
  });
  const queue = live(view, REFRESH_SECONDS, loadQueue, (found) => found && waiting(view, found.items));
  const trace = view.may("operator") && h("a", { class: "button", href: view.href("trace", { client: id }) }, "Trace");
  const why = h("a", { class: "button", href: view.href("why", { to: id }) }, "Explain a missing message");
  return [
    header(h("code", {}, cut(id, 300)), `A client of the tenant ${view.tenant}.`, why, trace),
    history,
    state,
    queue,
  ];
}
