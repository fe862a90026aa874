// MQTT clients that fill a cluster with data to look at.

import { once } from "node:events";
import { connect } from "node:net";
import mqtt from "mqtt";
import { CONNECT, DISCONNECT, SUBSCRIBE, encode, text } from "../../../crates/edge/api/console/packets.js";
import { token, until } from "./cluster.js";

const open = [];

export function closeDevices() {
  for (const close of open.splice(0)) close();
}

/** Connects with MQTT.js. `claims` go into its token, the rest are options of the client. */
export async function device(node, tenant, clientId, { user = "devices", claims, isStored, ...options } = {}) {
  const session = isStored && { clean: false, properties: { sessionExpiryInterval: 86_400 } };
  const login = { clientId, username: `${tenant}/${user}`, password: token(tenant, user, claims) };
  const all = { protocolVersion: 5, reconnectPeriod: 0, ...login, ...session, ...options };
  const client = await mqtt.connectAsync(`mqtt://${node.host}:${node.tcp}`, all, false);
  client.on("error", () => undefined);
  open.push(() => client.end(true));
  return client;
}

/** Connects with the user's name as the client id, as soon as the node knows the password. */
export const logIn = (node, tenant, user, password) =>
  until(`${user} can log in`, () => device(node, tenant, user, { user, password }).catch(() => null));

export const mayPublish = (client, topic) =>
  client.publishAsync(topic, "", { qos: 1 }).then(
    () => true,
    () => false,
  );

/** Runs a task for each number below `count`, several at a time. */
export async function each(count, task, atOnce = 64) {
  let next = 0;
  const worker = async () => {
    while (next < count) await task(next++);
  };
  await Promise.all(Array.from({ length: atOnce }, worker));
}

/** Connects a client of MQTT 3.1.1 that subscribes to `commands/NUMBER`. A bare socket costs far less than MQTT.js. */
async function subscriber(nodes, number, clientId, login, isPersistent) {
  const { host, tcp } = nodes[number % nodes.length];
  const socket = connect(tcp, host);
  socket.on("error", () => undefined);
  const ask = (packet) =>
    new Promise((resolve, reject) => {
      const fail = () => reject(new Error(`the connection of ${clientId} has ended`, { cause: socket.errored }));
      socket.once("close", fail).write(packet);
      socket.once("data", (answer) => {
        socket.off("close", fail);
        if (answer.at(-1) === 0) resolve();
        else reject(new Error(`${clientId} was refused with code ${answer.at(-1)}`));
      });
    });
  await ask(encode(CONNECT, 0, [...text("MQTT"), 4, isPersistent ? 0xc0 : 0xc2, 0, 0, ...text(clientId), ...login]));
  await ask(encode(SUBSCRIBE, 2, [0, 1, ...text(`commands/${number}`), 0]));
  return socket;
}

const meterLogin = (tenant) => [...text(`${tenant}/meters`), ...text(token(tenant, "meters"))];

/** Connects many clients that subscribe to a topic and then do nothing: `meter-00000` and so on, on all nodes in turn. */
export function fleet(nodes, tenant, count) {
  const login = meterLogin(tenant);
  return each(count, async (number) => {
    const socket = await subscriber(nodes, number, `meter-${String(number).padStart(5, "0")}`, login, false);
    open.push(() => socket.destroy());
  });
}

/** Leaves many persistent sessions with a subscription each. Many clients connect at once, so that they share syncs. */
export function offlineFleet(nodes, tenant, count, nameOf) {
  const login = meterLogin(tenant);
  const visit = async (number) => {
    const socket = await subscriber(nodes, number, nameOf(number), login, true);
    // The node closes first, so that this client's port is free again at once.
    socket.write(encode(DISCONNECT, 0, []));
    await once(socket, "close");
    if ((number + 1) % 10_000 === 0) console.error(`${number + 1} of ${count} sessions are stored`);
  };
  return each(count, visit, 512);
}

/** Gives the tenant `acme` something of everything. Returns a client that may publish anywhere. */
export async function sample(cluster) {
  const [first, second, third] = cluster.nodes;
  const quotas = { TotalConnections: 20_000, TotalRetainTopics: 30, TotalPersistentSessions: 50 };
  await cluster.api("POST", "/v1/tenants", { name: "acme", quotas });
  const rules = { publish: ["plant/%c/#"], subscribe: ["commands/%c"], bind_client_id: false };
  await cluster.api("PUT", "/v1/tenants/acme/users/pumps", { password: "pump password", ...rules });
  await cluster.api("POST", "/v1/keys", { name: "dashboard", role: "viewer", tenant: "acme" });
  const gateway = await device(first, "acme", "gateway-1");
  for (const hall of ["hall-a", "hall-b"]) {
    for (let pump = 1; pump <= 12; pump++) {
      const payload = JSON.stringify({ state: "running", pressure_bar: 2 + pump / 10 });
      await gateway.publishAsync(`plant/${hall}/pump-${pump}`, payload, { qos: 1, retain: true });
    }
  }
  await gateway.publishAsync("firmware/version", "2.4.1", { qos: 1, retain: true });
  const worker = await device(second, "acme", "billing-1", { isStored: true });
  await worker.subscribeAsync(["$share/billing/readings/#", "tariffs/#"], { qos: 1 });
  await worker.endAsync();
  await gateway.publishAsync("tariffs/night", `{"cents":21}`, { qos: 1 });
  for (const [node, id] of [
    [second, "archive-1"],
    [third, "archive-2"],
  ]) {
    await (await device(node, "acme", id)).subscribeAsync(["$share/archive/plant/#", "telemetry/#"], { qos: 1 });
  }
  for (let meter = 0; meter < 7; meter++)
    await gateway.publishAsync(`readings/${meter}`, `{"kwh":${400 + meter}}`, { qos: 1 });
  const pump = await device(third, "acme", "pump-7", { user: "pumps", password: "pump password" });
  await pump.publishAsync("plant/pump-8/pressure", "2.4", { qos: 1 }).catch(() => undefined);
  await device(second, "acme", "pump-9", { user: "pumps", password: "old password" }).catch(() => undefined);
  return gateway;
}
