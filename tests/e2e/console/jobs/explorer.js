// The topic explorer.

import assert from "node:assert/strict";
import { it } from "node:test";
import { BRANCHES_MAX, BYTES_MAX, HISTORY_MAX, TopicTree } from "../../../../crates/edge/api/console/explorer/tree.js";
import { HOSTILE, assertAccessible, explore, open } from "../browser.js";
import { token, until } from "../cluster.js";
import { device, each } from "../devices.js";

const message = (content) => ({ at: 0, qos: 0, retain: false, content });

export default function (shared) {
  let tab, sensor;
  const publish = (topic, payload, options) => sensor.publishAsync(topic, payload, { qos: 1, ...options });
  const item = (name) => tab.getByRole("treeitem", { name });
  const connect = (tenant, of = tenant) => explore(tab, tenant, `${of}/viewer`, token(of, "viewer"));
  const connections = async (tenant) =>
    (await shared.cluster.api("GET", `/v1/tenants/${tenant}/clients?search=console-`)).items.length;

  it("shows a tree with values and counts, and whole payloads with their properties", async () => {
    await shared.cluster.api("POST", "/v1/tenants", { name: "farm", settings: { MaxTopicLevelLength: 200 } });
    await shared.cluster.api("POST", "/v1/tenants", { name: "mill" });
    sensor = await device(shared.cluster.nodes[2], "farm", "sensor");
    await publish("barn/door", "closed", { retain: true });
    tab = await open(shared.browser, shared.cluster.cli("console"));
    await connect("farm");
    await item("barn 1 topic, 1 message").click();
    await item("door closed").waitFor();
    const properties = {
      contentType: "application/json",
      responseTopic: "barn/reply",
      correlationData: Buffer.from([0xff, 1]),
      messageExpiryInterval: 86_000,
      userProperties: { note: HOSTILE },
    };
    await publish("barn/meter", '{"id":12345678901234567890,"text":"a,{\\"b","list":[1.10,{}]}', { properties });
    await item(/^meter/).click();
    const expected = '{\n  "id": 12345678901234567890,\n  "text": "a,{\\"b",\n  "list": [\n    1.10,\n    {}\n  ]\n}';
    assert.equal(await tab.locator(".details pre").textContent(), expected);
    for (const text of ["application/json", "barn/reply", "ff 01", "24 h", HOSTILE])
      await tab.sees(text, ".details dl");
    await publish("barn/camera", Buffer.concat([Buffer.alloc(20_000, 0xfe), Buffer.from([0xab, 0xcd])]));
    await item(/^camera fe fe/).click();
    await tab.click("Show all");
    await tab.sees(/fe\sab cd$/, "dialog");
    await tab.click("Close", "dialog");
    await publish(`barn/${HOSTILE.replace("/", "")}`, HOSTILE);
    await item(/^<img/).click();
    await tab.sees(HOSTILE, ".details pre");
    assert.equal(await tab.locator("main img, main script").count(), 0);
  });

  it("plots recent values, and can be paused and used by keyboard", async () => {
    for (const celsius of [-4.5, 2, 1]) await publish("barn/air", JSON.stringify({ wet: 80, inside: { celsius } }));
    await item(/^air .*3×/).click();
    await tab.getByLabel("Plot the field").selectOption("inside.celsius");
    await tab.getByRole("img", { name: "3 values of inside.celsius, from -4.5 to 2" }).waitFor();
    await tab.sees("-4.5", ".details table");
    await assertAccessible(tab, "the explorer");
    await tab.getByRole("tree").press("ArrowDown");
    await tab.sees("barn/camera", ".details dl");
    await tab.click("Pause");
    for (const state of ["ajar", "open"]) await publish("barn/door", state);
    const isAcknowledged = async () =>
      (await shared.cluster.api("GET", "/v1/tenants/farm/clients?search=console-")).items.every(
        (it) => !it.in_flight_messages && !it.queued_messages,
      );
    await until("the browser has both messages", isAcknowledged);
    await tab.getByLabel("Search topics").fill("DOOR");
    assert.match(String(await tab.getByRole("treeitem").allTextContents()), /^barn [^,]*,[^,]*,door closed 1×$/);
    await tab.click("Resume");
    await item("door open 3×").waitFor();
  });

  it("draws only the rows in view", async () => {
    await tab.getByLabel("Search topics").fill("field/");
    await each(300, (at) => publish(`field/${at}`, `${at}`));
    await item("field 300 topics").waitFor();
    assert.ok((await tab.getByRole("treeitem").count()) < 60);
    await tab.getByRole("tree").press("End");
    await item("299 299").waitFor();
  });

  it("stays connected across pages, keeps tenants apart, and ends with the login", async () => {
    await tab.visit("t/mill/mqtt", "Connecting here ends the explorer of the tenant farm");
    assert.doesNotMatch(await tab.innerText("main"), /field|barn/);
    await publish("field/new", "while away");
    await tab.visit("t/farm/mqtt", "301 topics");
    await connect("mill", "farm");
    await tab.sees("do not lead to the tenant mill");
    await until("both connections have ended", async () => !(await connections("farm")));
    await connect("mill");
    await tab.sees("No messages yet");
    await tab.visit("t/mill/clients", "console-");
    await tab.click("Log out", "header");
    await until("the connection has ended", async () => !(await connections("mill")));
    assert.deepEqual(tab.faults, []);
    await tab.context().close();
  });

  it("shortens histories and then forgets silent topics to stay within its memory", () => {
    const [tree, large] = [new TopicTree(), message(new Uint8Array(1 << 20))];
    for (let at = 0; at < 2 * HISTORY_MAX; at++) tree.add("chosen", message(new Uint8Array(1)));
    tree.chosen = tree.rows("")[0];
    for (let at = 0; at < 200; at++) tree.add(`large/${at % 20}`, large);
    assert.deepEqual([tree.root.topics, tree.forgotten, tree.bytes <= BYTES_MAX], [21, 0, true]);
    for (let at = 0; at < BRANCHES_MAX; at++) tree.add(`many/${at}/x`, message(new Uint8Array()));
    assert.ok(tree.bytes <= BYTES_MAX && tree.branches <= BRANCHES_MAX);
    assert.equal(tree.root.topics + tree.forgotten, BRANCHES_MAX + 21);
    assert.deepEqual([tree.rows("large").length, tree.rows(`many/${BRANCHES_MAX - 1}`).length], [0, 3]);
    assert.equal(tree.chosen.history.length, HISTORY_MAX);
    tree.pause();
    for (let at = 0; at < 100; at++) tree.add(`held/${at}`, large);
    assert.equal(tree.missed, 100 - 63);
  });
}
