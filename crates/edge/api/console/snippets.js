// Lines to paste, with which a new user publishes its first message.

/** @import { Schemas } from "./types.js" */

const SCHEMES = new Map([
  ["tcp", "mqtt"],
  ["tls", "mqtts"],
  ["ws", "ws"],
  ["wss", "wss"],
]);

/** As one word of a POSIX shell. @param {string} text */
const word = (text) => (/^[\w./:-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** As a string of Python and JavaScript. @param {string} text */
const quoted = (text) => JSON.stringify(text);

/**
 * A client id that is also valid where ids are bound to user names. It is not the id of the user's device, unless the
 * first rule has `%c`, which matches no id with a slash.
 * @param {Schemas["User"]} user
 */
export function clientIdOf(user) {
  const own = user.name.replaceAll("%", "%25").replaceAll("/", "%2F");
  return user.publish?.[0]?.replaceAll("%%", "").includes("%c") ? own : `${own}/first-client`;
}

/**
 * A topic that the user's first rule allows.
 * @param {Schemas["User"]} user
 * @param {string} clientId
 */
function topicOf(user, clientId) {
  const rule = (user.publish?.[0] ?? "hello").replace(/[+#]/g, "hello");
  return rule.replace(/%([uc%])/g, (_, letter) => (letter === "u" ? user.name : letter === "c" ? clientId : "%"));
}

/**
 * Where a client connects, and whether it needs the file ca.pem of `bifrust init` to verify the listener.
 * @param {Schemas["Listener"]} listener
 * @param {string} host as in a URL
 */
function targetOf(listener, host) {
  const asked = host.replace(/^\[|\]$/g, "");
  if (!listener.certificate?.issuer.startsWith("CN=BifRust CA ")) return { hostname: asked, needsCa: false };
  // `init` serves the console on a loopback address, which is rarely in the certificate. A tenant's host must stay.
  const { names } = listener.certificate;
  return { hostname: listener.host || names.includes(asked) ? asked : (names[0] ?? asked), needsCa: true };
}

/**
 * The lines by the name of their client.
 * @param {Schemas["User"]} user
 * @param {string} password
 * @param {Schemas["Listener"]} listener
 * @param {string} host as in a URL
 */
export function snippets(user, password, listener, host) {
  const { transport, port, user_prefix } = listener;
  const { hostname, needsCa } = targetOf(listener, host);
  const [clientId, username] = [clientIdOf(user), user_prefix + user.name];
  const topic = topicOf(user, clientId);
  const [hasTls, isWebSocket] = [transport === "tls" || transport === "wss", transport.startsWith("ws")];
  const flags = [
    "-V",
    "mqttv5",
    "-h",
    hostname,
    "-p",
    `${port}`,
    "-u",
    username,
    "-P",
    password,
    "-i",
    clientId,
    "-q",
    "1",
    "-t",
    topic,
  ];
  const trust = needsCa ? " --cafile ca.pem" : " --tls-use-os-certs";
  const tls = hasTls ? `, tls={'ca_certs': ${needsCa ? "'ca.pem'" : "None"}}` : "";
  const more = `${tls}${isWebSocket ? ", transport='websockets'" : ""}`;
  const server = hostname.includes(":") ? `[${hostname}]` : hostname;
  const url = `${SCHEMES.get(transport)}://${server}:${port}${isWebSocket ? "/mqtt" : ""}`;
  const where = needsCa ? ", in the folder that has ca.pem" : "";
  return {
    ...(!isWebSocket && {
      [`mosquitto_pub${where}`]: `mosquitto_pub ${flags.map(word).join(" ")} -m hello${hasTls ? trust : ""}`,
    }),
    [`Paho (Python)${where}`]: `from paho.mqtt import publish
publish.single(${quoted(topic)}, "hello", qos=1, hostname=${quoted(hostname)}, port=${port}, client_id=${quoted(clientId)},
               auth={"username": ${quoted(username)}, "password": ${quoted(password)}}${more})`,
    [`MQTT.js${where}`]: `${needsCa ? 'import { readFileSync } from "node:fs";\n' : ""}import mqtt from "mqtt";
const login = { username: ${quoted(username)}, password: ${quoted(password)}, clientId: ${quoted(clientId)} };
const client = await mqtt.connectAsync(${quoted(url)}, ${needsCa ? '{ ...login, ca: readFileSync("ca.pem") }' : "login"});
await client.publishAsync(${quoted(topic)}, "hello", { qos: 1 });
await client.endAsync();`,
  };
}
