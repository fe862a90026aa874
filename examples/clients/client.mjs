// A device that sends readings, receives commands, and reconnects. docs/getting-started/clients.md explains it.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import mqtt from "mqtt";

const { MQTT_BROKERS, MQTT_CLIENT_ID, MQTT_USER, MQTT_PASSWORD, MQTT_CA_FILE } = process.env;
// Another attempt cannot help: bad client id, bad password, not authorized, banned, session taken over.
const FATAL = [0x85, 0x86, 0x87, 0x8a, 0x8e];

// What outlives a connection.
let reading = 1; // the oldest reading that the broker has not acknowledged
let subscribed = false;

/** Serves one connection until it ends, and returns the reason code. */
async function serve(address) {
  const client = mqtt.connect(`mqtts://${address}`, {
    protocolVersion: 5,
    clientId: MQTT_CLIENT_ID,
    username: MQTT_USER,
    password: MQTT_PASSWORD,
    ca: readFileSync(MQTT_CA_FILE),
    clean: false,
    properties: { sessionExpiryInterval: 24 * 3600 },
    keepalive: 30,
    reconnectPeriod: 0, // the loop below reconnects
  });
  let end, timer;
  const ended = new Promise((resolve) => (end = resolve));
  // The code of an error is a number if it came from the broker, and a text such as ECONNRESET otherwise.
  const fail = (error) => {
    console.log(`${address}: ${error.message}`);
    end(Number.isInteger(error.code) ? error.code : 0x80);
  };

  const send = () => {
    console.log(`sending ${reading}`);
    client.publish(`devices/${MQTT_CLIENT_ID}/readings`, String(reading), { qos: 1 }, (error) => {
      if (client.disconnecting) return;
      if (error) return fail(error);
      console.log(`acknowledged ${reading++}`);
      timer = setTimeout(send, 1000);
    });
  };

  client.on("connect", ({ sessionPresent }) => {
    console.log(`connected to ${address}, ${sessionPresent ? "resumed" : "new"} session`);
    if (!sessionPresent) subscribed = false;
    if (!subscribed) {
      client.subscribe(`devices/${MQTT_CLIENT_ID}/commands`, { qos: 1 }, (error, _granted, suback) => {
        if (suback?.granted[0] >= 0x80) return end(suback.granted[0]);
        if (error) return fail(error);
        subscribed = true;
        console.log("subscribed");
      });
    }
    send();
  });
  // MQTT.js acknowledges the message when this listener returns. It does not wait for a promise.
  client.on("message", (_topic, payload) => console.log(`received ${payload}`));
  client.on("disconnect", ({ reasonCode }) => end(reasonCode));
  client.once("error", fail);
  client.on("close", () => end(0x80));

  const code = await ended;
  clearTimeout(timer);
  client.end(true);
  return code;
}

const addresses = MQTT_BROKERS.split(",");
let longestWait = 1;
for (let next = Math.floor(Math.random() * addresses.length); ; next = (next + 1) % addresses.length) {
  const began = performance.now();
  const code = await serve(addresses[next]);
  const hex = `0x${code.toString(16).toUpperCase().padStart(2, "0")}`;
  if (FATAL.includes(code)) {
    console.log(`giving up after ${hex}`);
    process.exit(2);
  }
  if (performance.now() - began > 60_000) longestWait = 1;
  const wait = Math.random() * longestWait;
  console.log(`next attempt in ${wait.toFixed(1)} s after ${hex}`);
  await sleep(wait * 1000);
  longestWait = Math.min(2 * longestWait, 30);
}
