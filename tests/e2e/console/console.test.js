// Drives the console in a browser against three nodes. The tests share the cluster, and run in this order.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { after, afterEach, before, describe, it } from "node:test";
import { HOSTILE, PAGES, assertAccessible, explore, launch, open } from "./browser.js";
import { Cluster, until } from "./cluster.js";
import { closeDevices, device, fleet, sample } from "./devices.js";

let cluster, browser, gateway, tab;

async function logIn(key, url = cluster.nodes[1].url) {
  const own = await open(browser, `${url}/console`);
  await own.getByLabel("API key").fill(key);
  await own.keyboard.press("Enter");
  await own.sees("Log out");
  return own;
}

const newKey = async (name, role, tenant) => (await cluster.api("POST", "/v1/keys", { name, role, tenant })).secret;

describe("the console", () => {
  before(async () => {
    [cluster, browser] = await Promise.all([Cluster.start(3), launch()]);
    gateway = await sample(cluster);
  });

  afterEach(() => assert.deepEqual(tab.faults.splice(0), []));

  after(async () => {
    closeDevices();
    await Promise.all([browser?.close(), cluster?.stop()]);
  });

  it("refuses a wrong key, and logs in by a link once", async () => {
    tab = await open(browser, `${cluster.nodes[0].url}/console`);
    await tab.getByLabel("API key").fill("bfr_wrong");
    await tab.click("Log in");
    await tab.sees("This API key is unknown");
    await assertAccessible(tab, "login");
    const link = cluster.cli("console");
    await tab.goto(link);
    await tab.sees("Nodes that answer");
    assert.equal(new URL(tab.url()).hash, "#/dashboard");
    assert.equal(await tab.evaluate(() => document.cookie), "");
    const late = await open(browser, link);
    await late.sees("This link was used already");
    await late.context().close();
  });

  it("loads at most 150 KB for its first page", async () => {
    const first = await open(browser, cluster.cli("console", "--tenant", "acme"));
    await first.sees("TotalRetainTopics");
    const sizes = await first.evaluate(() => performance.getEntries().map((it) => it.transferSize ?? 0));
    const total = sizes.reduce((sum, it) => sum + it);
    assert.ok(total > 10_000 && total <= 150_000, `${total} bytes`);
    await first.context().close();
  });

  it("shows each page without a fault of accessibility: light on a desktop, dark on a phone", async () => {
    await until("the use is metered", async () => (await cluster.api("GET", "/v1/usage/records")).items.length);
    for (const [colorScheme, width] of [
      ["dark", 390],
      ["light", 1440],
    ]) {
      await tab.emulateMedia({ colorScheme });
      await tab.setViewportSize({ width, height: 900 });
      for (const [page, text] of PAGES) {
        await tab.visit(page, text);
        await assertAccessible(tab, page);
        assert.ok(await tab.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${page} is too wide`);
      }
    }
  });

  it("says why a publish was refused", async () => {
    await tab.visit("t/acme/overview", "Recent problems");
    await tab.getByRole("link", { name: /Request refused/ }).click();
    await tab.sees("Check the topic rules");
    await tab
      .getByRole("row", { name: /plant\/pump-8/ })
      .getByRole("link", { name: "Explain" })
      .click();
    await tab.sees(/had a message refused.*plant\/pump-8\/pressure/);
    await tab.sees("connected", "dl");
  });

  it("creates a user whose three lines publish a message", async () => {
    const received = [];
    const listener = await device(cluster.nodes[2], "acme", "listener");
    await listener.on("message", (topic) => received.push(topic)).subscribeAsync("lab/#", { qos: 1 });
    await tab.visit("t/acme/users", "pumps");
    await tab.click("Add user");
    await tab.getByLabel("Name", { exact: true }).fill("o'neil $HOME");
    await tab.getByLabel(/^Password/).selectOption("chosen");
    await tab.getByLabel("Chosen password").fill(`"it's" \\ $(true)`);
    await tab.getByLabel("May publish to").fill("lab/%c/#");
    await tab.getByLabel(/^Bind client ids/).selectOption("true");
    await assertAccessible(tab, "the dialog");
    await tab.click("Save", "dialog");
    const programs = {
      mosquitto_pub: ["sh", "-c"],
      "Paho (Python)": ["/usr/bin/python3", "-c"],
      "MQTT.js": ["node", "--input-type=module", "-e"],
    };
    for (const [title, [program, ...flags]] of Object.entries(programs)) {
      const pasted = await tab.getByRole("group", { name: title }).textContent();
      execFileSync(program, [...flags, pasted], { cwd: import.meta.dirname, timeout: 30_000 });
    }
    await until("all three have arrived", () => received.length === 3);
    assert.deepEqual(new Set(received), new Set(["lab/o'neil $HOME/hello"]));
    await tab.click("Done", "dialog");
  });

  it("publishes and subscribes with its MQTT client, and shows refusals", async () => {
    await cluster.api("PUT", "/v1/tenants/acme/users/web", { password: "pw", publish: ["web/#"], subscribe: ["#"] });
    await explore(tab, "acme", "acme/web", "wrong", "");
    await tab.sees("the password is wrong");
    await tab.getByLabel("Password").fill("pw");
    await tab.click("Connect");
    await tab.getByLabel("Another filter").fill("web/#");
    await tab.click("Subscribe");
    await tab.sees("Unsubscribe");
    await tab.click("Publish");
    await tab.sees("it is not authorised");
    await tab.getByLabel("Topic", { exact: true }).fill("web/1");
    await tab.getByLabel("Payload").fill(HOSTILE);
    await tab.click("Publish");
    await tab.getByRole("treeitem", { name: "web" }).click();
    await tab.sees(HOSTILE, "[role=tree]");
    await gateway.publishAsync("web/2", Buffer.alloc(200_000, 0xfe), { qos: 1 });
    await tab.getByRole("treeitem", { name: "2 fe fe" }).click();
    await tab.sees("195.3 KiB");
    await assertAccessible(tab, "the connected client");
  });

  it("publishes with QoS 0 and without retain for a tenant that allows no more", async () => {
    await cluster.api("POST", "/v1/tenants", { name: "small", settings: { MaximumQoS: 0, RetainEnabled: false } });
    await cluster.api("PUT", "/v1/tenants/small/users/web", { password: "pw", publish: ["#"], subscribe: ["#"] });
    await explore(tab, "small", "small/web", "pw");
    await tab.sees("Unsubscribe");
    await tab.click("Publish");
    await tab.sees("world", "[role=tree]");
    await tab.getByLabel("Retain").selectOption("yes");
    await tab.click("Publish");
    await tab.sees("RetainEnabled is off");
  });

  it("keeps rules that somebody else has changed when it changes a password", async () => {
    await tab.visit("t/small/users", "all topics");
    await tab.click("Edit");
    await cluster.api("PUT", "/v1/tenants/small/users/web", { publish: ["only/this"] });
    await tab.getByLabel(/^Password/).selectOption("chosen");
    await tab.getByLabel("Chosen password").fill("new");
    await tab.click("Save", "dialog");
    await tab.click("Done", "dialog");
    assert.deepEqual((await cluster.api("GET", "/v1/tenants/small/users/web")).publish, ["only/this"]);
  });

  it("sets a quota, which then holds", async () => {
    await tab.visit("t/acme/settings", "MaxInflight");
    await tab.click("Edit TotalRetainTopics");
    await tab.getByLabel(/^Limit/).clear();
    await tab.keyboard.type("10k\n");
    assert.equal(await tab.locator("dialog input:invalid").count(), 1);
    await tab.getByLabel(/^Limit/).fill("1");
    await tab.keyboard.press("Enter");
    await tab.sees("The change is in effect");
    await assert.rejects(gateway.publishAsync("one/more", "x", { qos: 1, retain: true }), { code: 0x97 });
    await tab.visit("t/acme/overview", "2,500 %");
    await cluster.api("PATCH", "/v1/tenants/acme", { quotas: { TotalRetainTopics: 1000 } });
  });

  it("follows a trace", async () => {
    await tab.visit("t/acme/trace", "No trace runs");
    await tab.getByLabel("Topic filter").fill("telemetry/#");
    await tab.click("Start trace");
    await tab.sees("Nothing has happened yet");
    await gateway.publishAsync("telemetry/1", `${HOSTILE.slice(0, 30)}\u001b[2J`, { qos: 1 });
    await tab.sees("delivered", "table");
    await tab.sees(`${HOSTILE.slice(0, 30)}\\u{1b}[2J`, "table");
    await assertAccessible(tab, "the trace");
    await tab.click("Stop");
    await tab.click("Stop", "dialog");
    await tab.sees("ended", "main");
  });

  it("shows hostile ids, names, topics and payloads as text", async () => {
    await cluster.api("POST", "/v1/tenants", {
      name: "evil",
      settings: { MaxUserPayloadBytes: 2_000_000, MaxTopicLevelLength: 200 },
    });
    const [name, shown] = [`${HOSTILE.replace("/", "")}\u202e`, `${HOSTILE.replace("/", "")}\\u{202e}`];
    const id = `${name}/?#%2F`;
    const client = await device(cluster.nodes[1], "evil", id, { user: name, isStored: true });
    await client.subscribeAsync([`$share/g/${name}`, name], { qos: 1 });
    await client.endAsync();
    const payload = Buffer.concat([Buffer.from([0xff, 0, 0x3c]), randomBytes(1 << 20)]);
    await cluster.api("POST", "/v1/tenants/evil/messages", {
      topic: name,
      qos: 1,
      retain: true,
      payload: payload.toString("base64"),
      payload_encoding: "base64",
    });
    await cluster.api("PUT", `/v1/tenants/evil/users/${encodeURIComponent(name)}`, { password: "x", publish: [name] });
    await device(cluster.nodes[2], "evil", name, { user: name, password: "wrong" }).catch(() => undefined);
    for (const page of ["users", "problems", "groups", "clients"]) await tab.visit(`t/evil/${page}`, shown);
    await tab.getByRole("link", { name: shown }).click();
    await tab.sees(/ff 00 3c .*1\.0 MiB/);
    await tab.visit("t/evil/topics", shown);
    await tab.click(shown);
    await tab.sees("ff 00 3c", "main");
    const [saved] = await Promise.all([tab.waitForEvent("download"), tab.click("Download")]);
    assert.ok(readFileSync(await saved.path()).equals(payload));
    assert.equal(await tab.locator("main img, main script").count(), 0);
    await tab.evaluate(() => document.body.setAttribute("style", "display: none"));
    await assert.rejects(tab.addScriptTag({ content: "window.isBroken = true" }));
    assert.equal(await tab.evaluate(() => window.isBroken), undefined);
    await tab.reload();
    await tab.sees("ff 00 3c", "main");
    assert.ok(tab.faults.splice(0).length > 0, "the browser reports what the policy has refused");
  });

  it("asks before it ends a session", async () => {
    await (await device(cluster.nodes[1], "acme", "old", { isStored: true })).endAsync();
    await tab.visit("t/acme/client?id=old", "No subscriptions");
    await tab.click("End session");
    await tab.keyboard.press("Enter");
    await cluster.api("GET", "/v1/tenants/acme/clients/old");
    await tab.click("End session");
    await tab.click("End session", "dialog");
    await tab.sees("has no persistent session");
  });

  it("exports usage in which no cell begins like a formula", async () => {
    await tab.visit("t/acme/usage?by=days", "From (UTC)");
    const [saved] = await Promise.all([tab.waitForEvent("download"), tab.click("Export CSV")]);
    const [head, ...lines] = readFileSync(await saved.path(), "utf8")
      .trim()
      .split("\r\n")
      .map((it) => it.split(","));
    assert.ok(lines.length && lines.every((cells) => cells.length === head.length && cells[0] === "acme"));
    assert.deepEqual(
      lines.flat().filter((cell) => !/^[A-Za-z0-9][\w.:-]*$/.test(cell)),
      [],
    );
    await assert.rejects(cluster.api("POST", "/v1/tenants", { name: "-1+1" }));
  });

  it("shows a tenant's viewer nothing else, lets it change nothing, and ends its login with its key", async () => {
    const viewer = await logIn(await newKey("guest", "viewer", "acme"), cluster.nodes[1].tenantUrl);
    const harmless = ["Search", "Explain", "Open", "Connect", "Export", "Export CSV", "Refresh", "Rights"];
    for (const [page, text] of PAGES.filter(([page]) => page.startsWith("t/") && !page.includes("trace"))) {
      await viewer.visit(page, text);
      const buttons = await viewer.locator("main button:not(.tree *, th *)").allInnerTexts();
      assert.deepEqual(
        buttons.filter((it) => !harmless.includes(it)),
        [],
        page,
      );
      assert.doesNotMatch(await viewer.innerText("body"), /evil|kwh|pressure_bar|Audit log/, page);
    }
    await viewer.visit("t/evil/clients", "is valid only for the tenant acme");
    await viewer.visit("nodes", "needs a key for all tenants");
    const forced = () =>
      fetch("../v1/tenants/acme/users/pumps", { method: "DELETE", headers: { "X-BifRust-Console": "1" } }).then(
        (it) => it.status,
      );
    assert.equal(await viewer.evaluate(forced), 403);
    await viewer.visit("t/acme/overview", "Quotas");
    await cluster.api("DELETE", "/v1/keys/guest?tenant=acme");
    await viewer.sees("Your login has ended");
    assert.deepEqual(viewer.faults, []);
    await viewer.context().close();
  });

  it("lets a page on another port of the same host change nothing", async () => {
    const server = createServer((_, response) => response.setHeader("Content-Type", "text/html").end("<h1>other</h1>"));
    await once(server.listen(0, cluster.host), "listening");
    const other = await tab.context().newPage();
    await other.goto(`http://${cluster.host}:${server.address().port}/`);
    await other.evaluate(async (url) => {
      const request = { method: "POST", credentials: "include", body: '{"name": "forged"}' };
      await fetch(url, { ...request, mode: "no-cors" });
      await fetch(url, { ...request, headers: { "X-BifRust-Console": "1" } }).catch(() => undefined);
    }, `${cluster.nodes[0].url}/v1/tenants`);
    await Promise.all([other.close(), server.close()]);
    await assert.rejects(cluster.api("GET", "/v1/tenants/forged"), /404/);
    await tab.visit("audit", "POST /v1/tenants");
    await tab
      .getByRole("row", { name: /no valid key.*POST \/v1\/tenants 401/ })
      .first()
      .waitFor();
  });

  it("drains and resumes a node", async () => {
    await tab.visit("nodes", "Any one node may fail");
    await tab.sees("Ranges and work");
    const row = tab.getByRole("row", { name: /broker-2.*mqtt, store.*zone-c/ });
    await row.getByRole("button", { name: "Drain" }).click();
    await tab.click("Drain", "dialog");
    await row.getByText("drained").waitFor();
    assert.equal((await fetch(`${cluster.nodes[2].url}/readyz`)).status, 503);
    await row.getByRole("button", { name: "Resume" }).click();
    await row.getByText("ready").waitFor();
  });

  it("finds a client among 10,000", async () => {
    await fleet(cluster.nodes, "acme", 10_000);
    await tab.visit("t/acme/overview", /^10,00\d$/);
    await tab.visit("t/acme/clients", "meter-00001");
    await tab.getByRole("link", { name: "Next page" }).click();
    await tab.sees("meter-00060");
    await tab.getByLabel("Part of the client id").fill("ER-0777");
    await tab.keyboard.press("Enter");
    await tab.getByRole("link", { name: "meter-07777" }).click();
    await tab.sees("meters", "dl");
    await tab.sees(/broker-\d/, "dl");
    closeDevices();
  });

  it("lists the busiest clients", async () => {
    const client = await device(cluster.nodes[0], "acme", "chatty");
    const flood = setInterval(() => client.publish("flood", "x"), 20);
    try {
      await tab.visit("t/acme/clients?state=bytes", "Bytes/s");
      await tab.sees("chatty");
    } finally {
      clearInterval(flood);
      closeDevices();
    }
  });

  it("says what to do first in a tenant that does not exist yet", async () => {
    for (const page of ["overview", "topics", "groups", "usage", "settings"])
      await tab.visit(`t/new/${page}`, "Check its name, or create it");
  });

  it("marks its data as old while its node hangs", async () => {
    await tab.visit("nodes", "3 of 3");
    cluster.nodes[0].child.kill("SIGSTOP");
    await tab.sees("may be out of date").finally(() => cluster.nodes[0].child.kill("SIGCONT"));
    await tab.getByRole("alert").waitFor({ state: "hidden" });
  });

  it("survives the restart of its node, and logs out", async () => {
    await tab.visit("t/acme/overview", "Quotas");
    await cluster.killNode(cluster.nodes[0]);
    await tab.sees("The node does not answer");
    await tab.sees("TotalRetainTopics");
    await cluster.startNode(cluster.nodes[0]);
    await tab.getByRole("alert").waitFor({ state: "hidden" });
    await tab.visit("t/acme/users", "pumps");
    await tab.click("Log out", "header");
    await tab.sees("No key?");
    await tab.reload();
    await tab.sees("No key?");
  });
});
