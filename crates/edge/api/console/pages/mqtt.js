// The topic explorer: an MQTT client in the browser. It logs in like any other client, because the console's login
// gives it no rights.

import { call } from "../api.js";
import { button, field, form, input, select, toast } from "../controls.js";
import { fill, h, startOver } from "../dom.js";
import { details } from "../explorer/details.js";
import { TopicList } from "../explorer/list.js";
import { Session, currentSession } from "../explorer/session.js";
import { count, counted, reason, sentence } from "../format.js";
import { live, redraw } from "../live.js";
import { badge, card, columns, empty, header, link, muted, name, note, row } from "../parts.js";
import { href } from "../routes.js";

/** @import { Schemas, View } from "../types.js" */
/** @import { TopicTree } from "../explorer/tree.js" */

const DRAW_EVERY_MS = 250;

const NO_FILTER = "The explorer has no subscription, so no message arrives. Enter a filter that this user may use.";

/** @param {Session} session */
function subscribing(session) {
  const [filter, list] = [input("", { required: true, placeholder: "$SYS/#" }), row()];
  const entry = (/** @type {string} */ it) =>
    button(["Unsubscribe\u00a0", name(it)], () => session.unsubscribe(it).then(draw));
  /** @returns {void} */
  const draw = () => void fill(list, session.filters.size ? [...session.filters].map(entry) : NO_FILTER);
  draw();
  const add = () => session.subscribe(filter.value).then(draw);
  return card("Subscribe", form(field("Another filter", filter), "Subscribe", add), list);
}

/** @param {Session} session */
function publishing({ connection }) {
  const [topic, payload] = [input("hello", { required: true }), input("world")];
  const retain = select({ no: "No", yes: "Yes" });
  async function publish() {
    const code = await connection.publish(topic.value, payload.value, retain.value === "yes");
    if (code === null) toast("good", "The message is sent with QoS 0, which the broker does not confirm.");
    else toast("good", `The broker has accepted the message${code ? ", but nobody subscribes to it" : ""}.`);
  }
  const fields = [field("Topic", topic), field("Payload", payload), field("Retain", retain)];
  return card("Publish", form(fields, "Publish", publish));
}

/** @param {TopicTree} tree */
function summary({ root, isPaused, forgotten, missed }) {
  return [
    `${counted(root.topics, "topic")}, ${counted(root.messages, "message")}.`,
    isPaused && "Paused: the newest message of each topic appears when you resume.",
    forgotten > 0 && `To save memory, ${count(forgotten)} of the topics that were silent longest are dropped.`,
    missed > 0 && `A pause had no room for ${counted(missed, "message")}.`,
  ]
    .filter(Boolean)
    .join(" ");
}

/**
 * The tree beside its chosen topic.
 * @param {View} view
 * @param {Session} session
 */
function exploring(view, session) {
  const { tree } = session;
  const chosen = details(view, tree);
  const list = new TopicList(session, chosen.draw);
  const [search, totals] = [input(session.search, { type: "search" }), h("p", { class: "muted" })];
  const nothing = empty("No messages yet", "Topics appear here when their messages arrive.");
  const noMatch = empty("No topic matches", "Try a shorter text.");
  const label = new Text(tree.isPaused ? "Resume" : "Pause");
  const pause = button(label, () => {
    tree[tree.isPaused ? "resume" : "pause"]();
    label.data = tree.isPaused ? "Resume" : "Pause";
    draw();
  });
  search.oninput = () => {
    session.search = search.value;
    draw();
  };
  function draw() {
    list.draw();
    [nothing.hidden, noMatch.hidden] = [tree.root.topics > 0, !list.isEmpty || !tree.root.topics];
    list.element.classList.toggle("unused", list.isEmpty);
    if (totals.textContent !== summary(tree)) redraw(totals, summary(tree));
    chosen.draw();
  }
  const tools = h("div", { class: "form" }, field("Search topics", search), pause);
  const topics = card("Topics", tools, totals, nothing, noMatch, list.element);
  return { element: columns(topics, card("Message", chosen.element)), draw };
}

/**
 * @param {View} view
 * @param {Schemas["Listener"][]} listeners
 * @param {() => void} connected
 */
function connecting(view, listeners, connected) {
  // A page with HTTPS may open only WebSockets with TLS.
  const wanted = location.protocol === "https:" ? ["wss"] : ["ws", "wss"];
  const [listener] = wanted.flatMap((transport) => listeners.filter((it) => it.transport === transport));
  const offered = listener && `${listener.transport}://${listener.host ?? location.hostname}:${listener.port}/mqtt`;
  const present = currentSession();
  const last = present?.tenant === view.tenant ? present.target : null;
  const url = input(last?.url ?? offered, { required: true, placeholder: "wss://HOST:PORT/mqtt" });
  const user = input(last?.user ?? listener?.user_prefix, { placeholder: "TENANT/USER" });
  const [password, filter] = [input("", { type: "password" }), input("#")];
  const id = input(`console-${Math.random().toString(36).slice(2, 8)}`, { required: true });

  async function connect() {
    const session = new Session(view.tenant, { url: url.value, id: id.value, user: user.value });
    await session.logIn(password.value);
    // The connection stays, so that the reader can try a filter that the user's rules allow.
    const refused = (/** @type {unknown} */ error) =>
      toast("bad", ["Not subscribed to ", name(filter.value), ". ", reason(error)]);
    if (filter.value) await session.subscribe(filter.value).catch(refused);
    connected();
  }

  const lack = `This node has no listener for ${wanted.join(" or ")}. Enter the address of one, or add it to the config.`;
  const other = present?.isAccepted && !present.ended && present.tenant !== view.tenant && present.tenant;
  const fields = { Address: url, "User name": user, Password: password, "Client id": id, "Topic filter": filter };
  return [
    !listener && note("warning", lack),
    other &&
      note("plain", "Connecting here ends the explorer of ", link(href(other, "mqtt"), `the tenant ${other}`), "."),
    form(
      Object.entries(fields).map(([label, control]) => field(label, control)),
      "Connect",
      connect,
    ),
  ];
}

/** @param {View} view */
export function render(view) {
  const page = h("div", { class: "stack" });
  const load = () => call("get", "/v1/tenants/{tenant}/listeners", { path: { tenant: view.tenant } });
  let update = () => {};

  function show() {
    const found = currentSession();
    const session = found?.tenant === view.tenant && found.isAccepted ? found : null;
    const [explorer, ended] = [session && exploring(view, session), session?.ended];
    const login = () => live(view, 0, load, ({ items }) => connecting(view, items, show));
    if (session && !ended) {
      const disconnect = button("Disconnect", () => session.connection.close());
      const status = row(
        badge("good", "connected"),
        name(session.target.id),
        muted("at"),
        name(session.target.url),
        disconnect,
      );
      startOver(page, status, explorer?.element, columns(subscribing(session), publishing(session)));
    } else {
      startOver(page, card("Connection", ended && note("warning", sentence(ended)), login()), explorer?.element);
    }
    update = () => (session?.ended === ended ? explorer?.draw() : show());
    update();
  }

  show();
  const timer = setInterval(() => document.hidden || update(), DRAW_EVERY_MS);
  view.signal.addEventListener("abort", () => clearInterval(timer));
  const about =
    "Live messages by topic, with the rights of one of your users. It stays connected while you visit other pages.";
  return [header("Topic explorer", about), page];
}
