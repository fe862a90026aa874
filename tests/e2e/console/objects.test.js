// Drives the pages for objects, plans and settings against one node. The tests share it, and run in this order.
// If SCREENSHOTS names a folder, it gets a picture of each view whose accessibility is checked.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, afterEach, before, describe, it } from "node:test";
import { HOSTILE, assertAccessible, launch, open } from "./browser.js";
import { Cluster, token, until } from "./cluster.js";
import { closeDevices, device } from "./devices.js";

const SECRET = "a secret of more than thirty-two bytes";
const HOST = "mqtt.acme.example";

let cluster, browser, operator, admin;

const sh = (command) => execSync(command, { cwd: cluster.folder, stdio: "pipe" });
const file = (name) => join(cluster.folder, name);
const stored = async (path) => (await cluster.api("GET", `/v1/tenants/acme/${path}`)).fields;
const connect = (id, options) => device(cluster.nodes[0], "acme", id, options);
const withSecret = (id) => connect(id, { password: token("acme", "devices", {}, SECRET) });
const buttons = (tab) => tab.locator("main button:not(th *)").allInnerTexts();
const control = (tab, label) => tab.locator("dialog").getByLabel(label, { exact: true });
const seesRow = (tab, hasText) => tab.locator("tr", { hasText }).first().waitFor();

/** By the keyboard, which is much faster than a click. */
const press = (tab, name) => tab.getByRole("button", { name, exact: true }).press("Enter");

/** Fills in the open dialog and submits it. With `error`, it expects that text, and the dialog stays. */
async function submit(tab, values = {}, error) {
  for (const [label, value] of Object.entries(values)) await control(tab, label).fill(value);
  await tab.locator("dialog button").last().press("Enter");
  if (error) return tab.sees(error, "dialog [role=alert]");
  await tab.waitForFunction(() => !document.querySelector("dialog:not(:has([role=alert]))"));
  assert.deepEqual(await tab.locator("dialog [role=alert]").allInnerTexts(), []);
}

async function act(tab, button, values, error) {
  await press(tab, button);
  await submit(tab, values, error);
}

async function inspect(tab, what) {
  await assertAccessible(tab, what);
  assert.ok(await tab.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${what} is too wide`);
  if (process.env.SCREENSHOTS) await tab.screenshot({ path: join(process.env.SCREENSHOTS, `${what}.png`) });
}

describe("objects and plans in the console", () => {
  before(async () => {
    [cluster, browser] = await Promise.all([Cluster.start(1), launch()]);
    await cluster.api("POST", "/v1/tenants", { name: "acme" });
    const create = "openssl req -new -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    sh(`${create} -subj /CN=acme-devices -keyout ca.key -out ca.pem`);
    sh(`${create} -subj /CN=${HOST} -keyout host.key -out host.pem -CA ca.pem -CAkey ca.key \
      -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:${HOST}`);
    [operator, admin] = await Promise.all([
      open(browser, cluster.cli("console")),
      open(browser, cluster.cli("console", "--tenant", "acme"), { timezoneId: "Asia/Tokyo" }),
    ]);
  });

  afterEach(() => assert.deepEqual([...operator.faults.splice(0), ...admin.faults.splice(0)], []));

  after(async () => {
    closeDevices();
    await Promise.all([browser?.close(), cluster?.stop()]);
  });

  it("lets the operator grant a host, and the tenant only set its certificate", async () => {
    await operator.visit("t/acme/hosts", "No hosts");
    await act(operator, "Add host", { Name: HOST });
    await admin.visit("t/acme/hosts", HOST);
    assert.deepEqual(await buttons(admin), ["Edit"]);
    await press(admin, `Edit the host ${HOST}`);
    await control(admin, "Private key from a file").setInputFiles(file("host.key"));
    await submit(admin, { Certificate: readFileSync(file("host.pem"), "utf8") });
    await admin.sees("Valid until");
  });

  it("registers an authority with the command that it shows, and only with rules", async () => {
    await admin.visit("t/acme/authorities", "bifrust-proof-");
    sh(await admin.getByRole("group", { name: "Command" }).textContent());
    await press(admin, "Add CA");
    await control(admin, "Certificate from a file").setInputFiles(file("ca.pem"));
    await submit(admin, { Name: "devices" }, "Proof: it is missing");
    await submit(admin, { Proof: readFileSync(file("proof.pem"), "utf8") }, "has no topic rules");
    await press(admin, "All topics for “May subscribe to”");
    await submit(admin, {});
    await seesRow(admin, /acme-devices.*publish tonone.*subscribe to#.*all topics/);
    writeFileSync(file("ca.cnf"), "[ca]\ndefault_ca=ca\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n");
    const ca = "openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key";
    sh(`touch index && echo 01 > number && ${ca} -revoke proof.pem && ${ca} -gencrl -crldays 1 -out list.pem`);
    await press(admin, "Edit the CA devices");
    await control(admin, "Revocation list from a file").setInputFiles(file("list.pem"));
    await submit(admin, { "May subscribe to": "commands/%u" });
    await seesRow(admin, "Revoked certificates1");
    const { publish, subscribe } = await stored("authorities/devices");
    assert.deepEqual([publish, subscribe], [undefined, ["commands/%u"]]);
    await inspect(admin, "authorities");
    sh(`: > index && ${ca} -gencrl -crldays 1 -out empty.pem`);
    await press(admin, "Edit the CA devices");
    await control(admin, "Revocation list from a file").setInputFiles(file("empty.pem"));
    await control(admin, "Also end the persistent sessions of revoked certificates").check();
    await submit(admin, {});
    await admin.sees("Sessions ended: 0");
    await seesRow(admin, "Kept from earlier lists1");
  });

  it("adds a method, and keeps its secret and the changes of others", async () => {
    await admin.visit("t/acme/methods", "No authenticators");
    await act(admin, "Add authenticator", { Name: "login", Secret: SECRET });
    await press(admin, "Edit the authenticator login");
    assert.equal(await control(admin, "Secret").inputValue(), "");
    await inspect(admin, "dialog");
    await cluster.api("PUT", "/v1/tenants/acme/methods/login", { publish: ["a"] });
    await submit(admin, { "Leeway in seconds": "5" });
    assert.deepEqual(await stored("methods/login"), {
      kind: "jwt",
      secret: "(hidden)",
      leeway_seconds: 5,
      publish: ["a"],
      subscribe: [],
    });
    await withSecret("first");
    await act(admin, "Add authenticator", { Name: "login" }, "The authenticator login exists");
    await press(admin, "Cancel");
  });

  it("sets a chain, which then holds", async () => {
    await cluster.api("PUT", "/v1/tenants/acme/users/devices", { password: "pw", roles: [] });
    await connect("user", { password: "pw" });
    await act(admin, "Add chain", { "Order (one per line)": "login\ncertificate" });
    await assert.rejects(connect("user", { password: "pw" }), { code: 0x86 });
    await act(admin, "Delete the authenticator login", {}, "delete the chain first");
    await assert.rejects(connect("with-another-secret"), { code: 0x86 });
    await admin.reload();
    await seesRow(admin, /^login.*Last error at/);
    assert.equal(await admin.locator("td.number").first().innerText(), "1");
  });

  it("adds a webhook that gets events, removes its token, and changes its kind", async (test) => {
    let bearer;
    const server = createServer((request, response) => {
      bearer = request.headers.authorization;
      response.end();
    });
    test.after(() => server.close().closeAllConnections());
    await once(server.listen(0, cluster.host), "listening");
    const url = `http://${cluster.host}:${server.address().port}/events`;
    await admin.visit("t/acme/sinks", "No sinks");
    await act(admin, "Add sink", { Name: "backend", URL: url, "Bearer token": "sesame" });
    await until("an event arrives", async () => (await withSecret("noisy")) && bearer === "Bearer sesame", 20);
    await press(admin, "Edit the sink backend");
    await control(admin, "Remove the stored bearer token").check();
    await submit(admin);
    assert.deepEqual(await stored("sinks/backend"), { kind: "webhook", url });
    await press(admin, "Edit the sink backend");
    await control(admin, /^Kind/).selectOption("topic");
    await submit(admin, { "Types of events (one per line)": "drops" });
    assert.deepEqual(await stored("sinks/backend"), { kind: "topic", types: ["drops"] });
  });

  it("bans clients of one tenant and of all", async () => {
    await admin.visit("t/acme/bans", "No bans");
    await act(admin, "Add ban", { Name: "stolen", "Client id": "pump", "Expires (empty: never)": "2099-01-01T09:00" });
    await press(admin, "Edit the ban stolen");
    assert.equal(await control(admin, /^Expires/).inputValue(), "2099-01-01T09:00");
    await submit(admin, { Reason: HOSTILE });
    await admin.sees(HOSTILE, "table");
    assert.equal((await stored("bans/stolen")).expires_at, "2099-01-01T00:00:00Z");
    await assert.rejects(withSecret("pump"), { code: 0x8a });
    await operator.visit("bans", "No bans");
    await act(operator, "Add ban", { Name: "scanner", "Client id": "scanner" });
    await assert.rejects(withSecret("scanner"), { code: 0x8a });
    await act(operator, "Delete the ban scanner");
    await withSecret("scanner");
  });

  it("edits a plan, and gives it and labels to a tenant", async () => {
    await operator.visit("plans", "No plans");
    const values = { Name: "pro", Quotas: "TotalConnections=50\nTotalSinks=2", Settings: "RetainEnabled=false" };
    await act(operator, "Add plan", { ...values, "Tenants may adjust": "MaxInflight=64" }, "as in 1..64");
    await submit(operator, { "Tenants may adjust": "MaxInflight=1..64\nRetainEnabled" });
    await act(operator, "Edit the plan pro", { Quotas: "TotalConnections = 70" });
    await cluster.api("PATCH", "/v1/tenants/acme", { labels: { old: "x", street: "two\nlines" } });
    await operator.visit("t/acme/settings", "MaxInflight");
    await press(operator, "Change plan");
    await control(operator, /^Plan/).selectOption("pro");
    await submit(operator);
    for (const row of [/^TotalConnections70plan/, /^TotalSinks4default/, /^RetainEnabledfalseplan/])
      await seesRow(operator, row);
    await act(operator, "Edit TotalConnections");
    await act(operator, "Edit labels", { Labels: `street=two\\u{a}lines\nnote=${HOSTILE}` });
    await operator.sees(HOSTILE, "dl");
    const { labels, quotas } = await cluster.api("GET", "/v1/tenants/acme");
    assert.deepEqual(labels, { note: HOSTILE, street: "two\nlines" });
    assert.deepEqual(quotas, {}, "a limit of the plan does not become the tenant's own");
    await inspect(operator, "settings");
  });

  it("takes sizes and durations with a unit", async () => {
    await cluster.api("POST", "/v1/tenants", { name: "units" });
    await operator.visit("t/units/settings", "such as 4MB or 30d");
    const [setting, quota] = ["Value for this tenant", "Limit (bytes, or a size such as 4MB)"];
    await act(operator, "Edit MaxSessionExpirySeconds", { [setting]: "4MB" }, "is not a duration");
    await submit(operator, { [setting]: "30d" });
    await seesRow(operator, /^MaxSessionExpirySeconds2592000/);
    await act(operator, "Edit TotalRetainMessageSpaceBytes", { [quota]: "4MB" });
    await seesRow(operator, /^TotalRetainMessageSpaceBytes4(\.0+)?\sMiB/);
    await inspect(operator, "units");
    await cluster.api("DELETE", "/v1/tenants/units");
  });

  it("lets a tenant's admin adjust what the plan allows, and read its audit log", async () => {
    await admin.visit("t/acme/settings", "1 to 64");
    assert.deepEqual(await buttons(admin), ["Edit", "Edit"]);
    await act(admin, "Edit MaxInflight", { "Value (1 to 64)": "65" }, "only from 1 to 64");
    await submit(admin, { "Value (1 to 64)": "7" });
    await seesRow(admin, /^MaxInflight7tenant's admin/);
    await act(admin, "Edit MaxInflight", { "Value (1 to 64)": "" });
    await seesRow(admin, /^MaxInflight\d+default/);
    await admin.visit("t/acme/audit", "PATCH /v1/tenants/acme/settings");
    assert.doesNotMatch(await admin.innerText("main"), /v1\/(plans|bans)/);
  });

  it("lets a viewer only read, and shows the problem of a secret whose key is lost", async () => {
    const [node] = cluster.nodes;
    await cluster.killNode(node);
    writeFileSync(`${node.folder}.key`, sh("openssl rand -base64 32"));
    await cluster.startNode(node);
    const phone = { viewport: { width: 390, height: 844 }, colorScheme: "dark" };
    const viewer = await open(browser, cluster.cli("console", "--tenant", "acme", "--role", "viewer"), phone);
    const pages = {
      settings: "1 to 64",
      hosts: HOST,
      authorities: "acme-devices",
      sinks: "drops",
      bans: "stolen",
      methods: "login",
    };
    for (const [page, text] of Object.entries(pages)) {
      await viewer.visit(`t/acme/${page}`, text);
      assert.deepEqual(await buttons(viewer), [], page);
    }
    await viewer.sees((await cluster.api("GET", "/v1/tenants/acme/methods/login")).problem, "table");
    await inspect(viewer, "phone");
    assert.deepEqual(viewer.faults, []);
  });

  it("deletes objects and a plan", async () => {
    await cluster.api("PATCH", "/v1/tenants/acme", { plan: "default" });
    for (const [tab, page, subject, left] of [
      [admin, "t/acme/methods", "chain", "No chain"],
      [admin, "t/acme/methods", "authenticator login", "No authenticators"],
      [operator, "t/acme/hosts", `host ${HOST}`, "No hosts"],
      [operator, "plans", "plan pro", "No plans"],
    ]) {
      await tab.visit(page, "Details");
      await act(tab, `Delete the ${subject}`);
      await tab.sees(left);
    }
  });

  it("asks before a link replaces another login, which all tabs then follow", async () => {
    const first = await open(browser, cluster.cli("console"));
    await first.sees("All API keys");
    const [second, link] = [await first.context().newPage(), cluster.cli("console", "--tenant", "acme")];
    await second.goto(link);
    await second.getByText(/logs you in as .*admin of the tenant acme/).waitFor();
    await assertAccessible(second, "the question");
    await press(second, "Keep my login");
    await second.getByText("All API keys").waitFor();
    await second.goto(link);
    await press(second, "Use the link");
    await first.getByRole("link", { name: "Overview" }).waitFor();
    assert.doesNotMatch(await first.innerText("nav"), /All API keys/);
    await second.goto("about:blank");
    await second.goto(cluster.cli("console", "--tenant", "acme"));
    await second.getByRole("link", { name: "Overview" }).waitFor();
    await first.context().close();
  });

  it("lists a user of the users file and keeps its rules with a new password", async () => {
    const user =
      '[[user]]\ntenant = "filed"\nname = "meter"\npassword = "none"\nsubscribe = ["down/%c"]\nbind_client_id = true\n';
    writeFileSync(`${cluster.nodes[0].folder}.users`, user);
    await until("the file is read", () => cluster.api("GET", "/v1/tenants/filed/users/meter").catch(() => null));
    await operator.visit("t/filed/users", "down/%c");
    await operator.sees("users file", "table");
    await press(operator, "Edit");
    await operator.click("Save", "dialog");
    await operator.sees("down/%c", "dialog");
    await inspect(operator, "saved-user");
    await operator.click("Done", "dialog");
    await operator.sees("hides file", "table");
    await press(operator, "Remove");
    await operator.sees("cannot log in again", "dialog");
  });
});
