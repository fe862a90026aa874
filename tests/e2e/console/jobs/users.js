// The form for a user: generated secrets, two passwords, and the question of its topics.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { it } from "node:test";
import { assertAccessible } from "../browser.js";
import { until } from "../cluster.js";
import { device, logIn, mayPublish } from "../devices.js";

const control = (tab, label) => tab.locator("dialog").getByLabel(label, { exact: true });

/** The text of a select's label goes on with those of its options. */
const choose = (tab, label, option) =>
  tab
    .locator("dialog")
    .getByLabel(new RegExp(`^${label}`))
    .selectOption({ label: option });

const shown = (tab, name) => tab.getByRole("group", { name, exact: true }).textContent();

async function startUser(tab, name) {
  await tab.click("Add user");
  await control(tab, "Name").fill(name);
}

/** Saves the open form, and returns the secret and the line for mosquitto_pub. */
async function save(tab) {
  await assertAccessible(tab, "the form for a user");
  await tab.click("Save", "dialog");
  const [secret, line] = [await shown(tab, "Secret"), await shown(tab, "mosquitto_pub")];
  await assertAccessible(tab, "a secret");
  await tab.click("Done", "dialog");
  await tab.locator("dialog").waitFor({ state: "detached" });
  return { secret, line };
}

export default function (shared) {
  const stored = (user) => shared.cluster.api("GET", `/v1/tenants/ranch/users/${user}`);
  const rightsOf = ({ publish, subscribe, roles }) => ({ publish, subscribe, roles });
  const connect = (user, password) => logIn(shared.cluster.nodes[0], "ranch", user, password);
  let first;

  it("generates a secret for a user with own topics, and keeps it nowhere", async () => {
    const { cluster, tab } = shared;
    await cluster.api("POST", "/v1/tenants", { name: "ranch" });
    await tab.visit("t/ranch/users", "No users yet");
    await startUser(tab, "pump");
    const { secret, line } = await save(tab);
    first = secret;
    assert.match(secret, /^bfs_\w{26}$/);
    assert.ok(line.includes(` -P ${secret} `), line);
    const pump = await connect("pump", secret);
    assert.deepEqual(
      [await mayPublish(pump, "devices/pump/up"), await mayPublish(pump, "devices/x/up")],
      [true, false],
    );
    await pump.endAsync();
    const traces = await tab.evaluate(() => [{ ...localStorage }, { ...sessionStorage }, performance.getEntries()]);
    assert.ok(!(JSON.stringify(traces) + tab.url() + (await tab.content())).includes(secret));
  });

  it("keeps the old secret and the rights, lists who needs that secret, and revokes it", async () => {
    const { cluster, tab } = shared;
    const rights = { publish: null, subscribe: ["down/%u"], roles: [] };
    await cluster.api("PUT", "/v1/tenants/ranch/users/pump", rights);
    await tab.reload();
    await tab.click("Edit");
    await choose(tab, "Password", "Generate a secret");
    await choose(tab, "Old password", "Keep for 7 days from now");
    const { secret } = await save(tab);
    await tab.sees("two passwords", "main table");
    const user = await stored("pump");
    assert.deepEqual(rightsOf(user), rights);
    assert.equal(Math.round((Date.parse(user.old_password_until) - Date.now()) / 86_400_000), 7);

    await (await connect("pump", secret)).endAsync();
    const late = await connect("pump", first);
    await tab.getByRole("link", { name: "Old passwords" }).click();
    await tab.sees("Connected with old", "main table");
    assert.equal(await tab.locator("main td.number").innerText(), "1");
    await assertAccessible(tab, "old passwords");
    await late.endAsync();
    await (await connect("pump", secret)).endAsync();
    await until("no user needs an old password", async () => {
      await tab.click("Refresh");
      return tab.getByText("No user needs an old password").isVisible();
    });

    const last = await connect("pump", first);
    await tab.visit("t/ranch/users", "two passwords");
    await tab.click("Edit");
    await choose(tab, "Old password", "Revoke at once");
    await tab.click("Save", "dialog");
    await tab.getByText("two passwords").waitFor({ state: "detached" });
    await until("the client with the old secret is disconnected", () => !last.connected);
    await (await connect("pump", secret)).endAsync();
  });

  it("asks before another choice of topics takes rights away", async () => {
    const { cluster, tab } = shared;
    await cluster.api("PUT", "/v1/tenants/ranch/roles/meters", { publish: ["meters/%u"], bind_client_id: true });
    await tab.click("Edit");
    await choose(tab, "Topics", "Role");
    await tab.sees("The tenant has meters.", "dialog");
    await tab.click("Save", "dialog");
    await tab.sees("Name a role", "dialog [role=alert]");
    await control(tab, "Topic roles").fill("meters");
    await tab.click("Save", "dialog");
    await tab.sees("would lose the right to subscribe to down/%u", "dialog li");
    await tab.click("Change rights", "dialog");
    await tab.sees("role meters", "main table");
    assert.deepEqual(rightsOf(await stored("pump")), { publish: null, subscribe: null, roles: ["meters"] });
  });

  it("offers a line that works for a role with bound client ids", async () => {
    const { cluster, tab } = shared;
    const [received, listener] = [[], await device(cluster.nodes[0], "ranch", "listener")];
    await listener.on("message", (topic) => received.push(topic)).subscribeAsync("meters/#", { qos: 1 });
    await startUser(tab, "meter");
    await choose(tab, "Topics", "Role");
    await control(tab, "Topic roles").fill("meters");
    const { secret, line } = await save(tab);
    await (await connect("meter", secret)).endAsync();
    execFileSync("sh", ["-c", line], { timeout: 30_000 });
    await until("the message has arrived", () => received.length);
    assert.deepEqual(received, ["meters/meter"]);
  });

  it("shows no topic for a user without rules, and gives all topics as the command does", async () => {
    const { cluster, tab } = shared;
    await cluster.api("PUT", "/v1/tenants/shut/users/bare", { password: "pw", roles: [] });
    await cluster.api("PUT", "/v1/tenants/shut/users/bare", { roles: null });
    await tab.visit("t/shut/users", "bare");
    assert.doesNotMatch(await tab.innerText("main table"), /all topics/);
    await startUser(tab, "backend");
    await choose(tab, "Topics", "All topics");
    const backend = await logIn(cluster.nodes[0], "shut", "backend", (await save(tab)).secret);
    await tab.sees("all topics", "main table");
    cluster.cli("user", "add", "--user", "shut/bare", "--keep-password", "--all-topics");
    const [byCommand, byForm] = (await cluster.api("GET", "/v1/tenants/shut/users")).items.reverse();
    assert.deepEqual(rightsOf(byForm), rightsOf(byCommand));
    assert.equal(await mayPublish(backend, "firmware/new"), true);
    await cluster.api("PUT", "/v1/tenants/shut/roles/base", { rules: ["deny publish firmware/#"], default: true });
    await until("the default role applies", async () => !(await mayPublish(backend, "firmware/new")));
    assert.equal(await mayPublish(backend, "any/topic"), true);
    await backend.subscribeAsync("#");
  });
}
