// Runs the lines that the console offers to a new user against a node that `bifrust init` has set up.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { Cluster } from "./cluster.js";

const PROGRAMS = {
  mosquitto_pub: ["sh", "-c"],
  "Paho (Python)": ["/usr/bin/python3", "-c"],
  "MQTT.js": ["node", "--input-type=module", "-e"],
};

let cluster, snippets, listeners, password;

describe("the lines for a new user", () => {
  before(async () => {
    cluster = await Cluster.init();
    const source = await (await fetch(`${cluster.nodes[0].url}/console/snippets.js`)).text();
    writeFileSync(join(cluster.folder, "snippets.mjs"), source);
    ({ snippets } = await import(join(cluster.folder, "snippets.mjs")));
    symlinkSync(join(import.meta.dirname, "node_modules"), join(cluster.folder, "node_modules"));
    listeners = (await cluster.api("GET", "/v1/tenants/default/listeners")).items;
    password = readFileSync(join(cluster.folder, "first-user.password"), "utf8").trim();
  });

  after(() => cluster?.stop());

  it("verify the node with the CA of init, although the console has another host than the certificate", () => {
    const lines = listeners.flatMap((it) => Object.entries(snippets({ name: "client" }, password, it, "127.0.0.1")));
    assert.equal(lines.length, 5);
    for (const [title, text] of lines) {
      const [client, hint] = title.split(", ");
      assert.match(hint, /ca\.pem/);
      assert.ok(text.includes(cluster.host), text);
      const [program, ...flags] = PROGRAMS[client];
      execFileSync(program, [...flags, text], { cwd: cluster.folder, timeout: 60_000 });
    }
  });

  it("have a client id that a binding allows, and that a rule with %c matches", () => {
    const listener = { ...listeners[0], transport: "tcp", certificate: null };
    const line = (rule) => snippets({ name: "pump", publish: [rule] }, password, listener, "b.test");
    assert.match(line("up/%u").mosquitto_pub, / -i pump\/first-client .* -t up\/pump /);
    assert.match(line("up/%c").mosquitto_pub, / -i pump .* -t up\/pump /);
    assert.match(snippets({ name: "a/b" }, password, listener, "b.test").mosquitto_pub, /a%2Fb\/first-client/);
  });

  it("trust the system for any other CA", () => {
    const listener = { ...listeners[0], transport: "tls", certificate: { issuer: "CN=Public", names: ["a.test"] } };
    const lines = snippets({ name: "client" }, password, listener, "b.test");
    assert.match(lines.mosquitto_pub, /-h b\.test .* --tls-use-os-certs$/);
    assert.doesNotMatch(Object.values(lines).join(), /ca\.pem/);
  });
});
