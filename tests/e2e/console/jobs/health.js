// Looks at the dashboard and the banner while the cluster is healthy, and with one and two of its three nodes dead.
// If SCREENSHOTS names a folder, it gets a picture of each state.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { assertAccessible, open } from "../browser.js";
import { until } from "../cluster.js";
import { device } from "../devices.js";

const BANNER = "section[aria-label=Health]";

export default function (shared) {
  let [operatorKey, tenantKey] = ["", ""];

  /** The exit code and the output of a command. */
  function run(...words) {
    try {
      return { code: 0, text: shared.cluster.cli(...words) };
    } catch (error) {
      return { code: error.status, text: error.stdout };
    }
  }

  const statusOf = async (key, method, path) =>
    (await fetch(shared.cluster.nodes[0].url + path, { method, headers: { Authorization: `Bearer ${key}` } })).status;

  const seesMetric = (state) =>
    until(`the metric says ${state}`, async () => {
      const metrics = await (await fetch(`${shared.cluster.nodes[0].url}/metrics`)).text();
      return metrics.match(/^bifrust_health.* 1$/gm)?.join() === `bifrust_health{state="${state}"} 1`;
    });

  async function inspect(what) {
    const { tab } = shared;
    for (const width of [390, 1440]) {
      await tab.setViewportSize({ width, height: 900 });
      await assertAccessible(tab, what);
      assert.ok(await tab.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${what} is too wide`);
      const folder = process.env.SCREENSHOTS;
      if (folder) await tab.screenshot({ path: join(folder, `${what}-${width}.png`), fullPage: true });
    }
  }

  it("starts with a dashboard of traffic, drops, nodes, certificates and the last backup", async () => {
    const { cluster, tab } = shared;
    await cluster.api("POST", "/v1/tenants", { name: "plant", settings: { SessionInboxSize: 2 } });
    const newKey = async (name, tenant) =>
      (await cluster.api("POST", "/v1/keys", { name, role: "admin", tenant })).secret;
    [operatorKey, tenantKey] = [await newKey("on-call"), await newKey("own", "plant")];
    const create = "openssl req -new -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    const sh = (command) => execSync(command, { cwd: cluster.folder, encoding: "utf8", stdio: "pipe" });
    const proofName = cluster.cli("tenant", "proof-name", "plant");
    // Only `openssl ca` can date a certificate back.
    const settings = [
      "database=index",
      "serial=serial",
      "new_certs_dir=.",
      "policy=names",
      "x509_extensions=authority",
    ];
    const sections = ["[names]", "commonName=supplied", "[authority]", "basicConstraints=CA:TRUE"];
    writeFileSync(join(cluster.folder, "ca.cnf"), ["[dated]", ...settings, ...sections].join("\n"));
    writeFileSync(join(cluster.folder, "index"), "");
    const request = create.replace(" -x509", "");
    // Both expire within 30 days, but only the first is late in its life.
    for (const [name, [age, left]] of Object.entries({ "old-ca": [87, 3], "new-ca": [0, 6] })) {
      const start = new Date(Date.now() - age * 86_400_000).toISOString().replace(/[-:T]|\.\d+/g, "");
      sh(`${request} -subj /CN=${name} -keyout ${name}.key -out ${name}.csr`);
      sh(`openssl ca -batch -notext -config ca.cnf -name dated -selfsign -rand_serial -md sha256 \
        -startdate ${start} -days ${left} -keyfile ${name}.key -in ${name}.csr -out ${name}.pem`);
      const certificate = readFileSync(join(cluster.folder, `${name}.pem`), "utf8");
      const proof = sh(`${create} -subj /CN=${proofName} -keyout proof.key -CA ${name}.pem -CAkey ${name}.key \
        -addext basicConstraints=CA:FALSE`);
      await cluster.api("PUT", `/v1/tenants/plant/authorities/${name}`, { certificate, proof, roles: [] });
    }
    const before = (await cluster.api("GET", "/v1/dashboard")).last_hour.dropped.persistent_full ?? 0;
    const away = await device(cluster.nodes[1], "plant", "away", { isStored: true });
    await away.subscribeAsync("readings", { qos: 1 });
    await away.endAsync();
    const meter = await device(cluster.nodes[2], "plant", "meter");
    for (let at = 0; at < 9; at++) await meter.publishAsync("readings", "1", { qos: 1 }).catch(() => undefined);
    await until("the week has the sum of the tenants' records", async () => {
      const sum = (values) => values.reduce((all, value) => all + value, 0);
      const records = (await cluster.api("GET", "/v1/usage/records?limit=1000")).items;
      const week = JSON.parse(cluster.cli("dashboard", "--week", "-o", "json"));
      const isComplete = sum(records.filter((it) => it.tenant === "plant").map((it) => it.messages_in)) === 9;
      return isComplete && sum(week.messages_in) === sum(records.map((it) => it.messages_in));
    });
    assert.equal(run("status", "--check", "--wait").code, 0);

    await tab.goto(`${cluster.nodes[0].url}/console/`);
    await tab.sees("The cluster is healthy.");
    await tab.sees("run bifrust backup");
    assert.equal(new URL(tab.url()).hash, "#/dashboard");
    assert.equal(await tab.locator(BANNER).isVisible(), false);
    // The third node makes the backup, and the first one must still know of it when the third is dead.
    cluster.cliAt(cluster.nodes[2], "backup", "--to", join(cluster.folder, "backup"));
    await tab.sees(/^\d+ s ago$/);
    await tab
      .getByRole("row", { name: new RegExp(`^persistent_full ${(before + 7).toLocaleString("en")}$`) })
      .waitFor();
    await tab.getByRole("row", { name: /broker-1 \d+ \d+ [\d.]+ of \d+ [\d.]+ MiB of .* of .*B$/ }).waitFor();
    await tab.getByRole("row", { name: /old-ca .* authority of plant/ }).waitFor();
    assert.doesNotMatch(await tab.innerText("main"), /new-ca/);
    // The nodes have run for less than an hour, so the line begins after a gap.
    const clients = tab.getByRole("img", { name: /^Clients: at most [1-9]/ }).locator(".line");
    assert.ok(Number((await clients.getAttribute("d")).match(/^M([\d.]+)/)[1]) > 100);
    await tab.sees("Refused logins in the last hour");
    await tab.sees(/In all: [1-9][\d,]* published/);
    assert.match(cluster.cli("dashboard", "--week"), /^DAY \(UTC\) +PUBLISHED/);
    assert.match(cluster.cli("dashboard"), /health: healthy[^]*Last backup: +\d{4}-[^]*broker-2[^]*old-ca +authority/);
    await seesMetric("healthy");
    await inspect("healthy");
  });

  it("says on each page of the operator that a node is dead, and tells no tenant", async () => {
    const { browser, cluster, tab } = shared;
    await cluster.killNode(cluster.nodes[2]);
    await tab.sees("The cluster is degraded.", BANNER);
    await tab.sees("Node broker-2 is down; all data is available", BANNER);
    await tab.getByRole("row", { name: /broker-2 no answer/ }).waitFor();
    await tab.sees(/^\d+ (s|min) ago$/);
    await inspect("one-dead");
    await tab.visit("t/plant/users", "Users");
    await tab.sees("docs/operating/health.md", BANNER);
    const status = run("cluster", "status", "--check");
    assert.equal(status.code, 6);
    assert.match(status.text, /health: degraded\n {2}- node broker-2 is down/);
    assert.equal(run("cluster", "status").code, 0);
    await seesMetric("degraded");

    const tenant = await open(browser, cluster.cli("console", "--tenant", "plant"));
    await tenant.sees("Recent problems");
    assert.equal(await tenant.locator(BANNER).count(), 0);
    await tenant.context().close();
    assert.equal(await statusOf(tenantKey, "GET", "/v1/health"), 403);
  });

  it("shows the outage with two nodes dead, also after a new login, and serves nothing of tenants", async () => {
    const { browser, cluster, tab } = shared;
    await tab.visit("dashboard", "Nodes that answer");
    await cluster.killNode(cluster.nodes[1]);
    await tab.sees("The cluster is down.", BANNER);
    await tab.sees("Most replicas of sessions, retained, routes and registry cannot be reached", BANNER);
    await tab.sees("Node broker-0 is cut off", BANNER);
    await tab.reload();
    await tab.sees("docs/operating/lost-majority.md", BANNER);
    await tab.sees("so it cannot answer this request", "main");
    await inspect("two-dead");
    await tab.visit("nodes", "0 of 3");

    const late = await open(browser, `${cluster.nodes[0].url}/console/`);
    await late.getByLabel("API key").fill(operatorKey);
    await late.keyboard.press("Enter");
    await late.sees("The cluster is down.", BANNER);
    await late.context().close();
    for (const [key, method, path] of [
      [operatorKey, "GET", "/v1/tenants/plant/clients"],
      [operatorKey, "GET", "/v1/dashboard"],
      [operatorKey, "POST", "/v1/cluster/leave"],
      [operatorKey, "POST", "/v1/login/links"],
      [tenantKey, "GET", "/v1/caller"],
      [tenantKey, "POST", "/v1/login"],
      ["bfr_unknown", "GET", "/v1/health"],
    ]) {
      assert.equal(await statusOf(key, method, path), 503, `${method} ${path}`);
    }
    assert.equal(run("status", "--check").code, 7);
    const [nodes, members] = [run("status"), run("cluster", "status")];
    assert.deepEqual([nodes.code, members.code], [1, 0]);
    for (const { text } of [nodes, members]) assert.match(text, /health: down\n {2}- most replicas of/);
    assert.doesNotMatch(members.text, /if a node fails/);
    await seesMetric("down");
  });
}
