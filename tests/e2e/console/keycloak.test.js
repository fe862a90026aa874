// The manual's set-up of single sign-on against Keycloak. The tests share one Keycloak, because its start is costly.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { launch } from "./browser.js";
import { Cluster } from "./cluster.js";
import { IDS, PASSWORD, REALM, realm, sections } from "./keycloak/realm.js";
import { Keycloak } from "./keycloak/server.js";
import { bed, command, fromConsole, linkOf, newTab, stop, withBearer } from "./oidc/bed.js";
import { startProxy } from "./oidc/proxy.js";

/** Keycloak's "SSO Session Idle". The console needs up to 10 s to notice that a renewal is due. */
const IDLE_SECONDS = 60;

const keycloak = new Keycloak();
const issuer = `${keycloak.url}/realms/${REALM}`;
const admin = (method, path, body) => keycloak.admin(method, `/${REALM}${path}`, body);

async function start() {
  await keycloak.start();
  const secretFile = join(keycloak.folder, "oidc.secret");
  writeFileSync(secretFile, PASSWORD, { mode: 0o600 });
  await keycloak.admin("POST", "", realm());
  bed.cluster = await Cluster.start(1, { sections: sections(issuer, secretFile, keycloak.caFile) });
  bed.proxy = await startProxy(bed.cluster);
  await admin("PUT", `/clients/${IDS["bifrust-console"]}`, { redirectUris: [`${bed.proxy.url}/console/`] });
  await bed.cluster.api("POST", "/v1/tenants", { name: "acme" });
  bed.browser = await launch();
}

/** On Keycloak's page. */
async function enterPassword(tab, account) {
  await tab.locator("#username").fill(account);
  await tab.locator("#password").fill(PASSWORD);
  await tab.keyboard.press("Enter");
}

async function logIn(account) {
  const tab = await newTab(`${bed.proxy.url}/console/#/keys`);
  await tab.click("Log in with Example ID");
  await enterPassword(tab, account);
  return tab;
}

/** Runs `bifrust login`, and confirms it in a new browser, or in that of a tab that is logged in at Keycloak. */
async function deviceLogin(context, accountOrTab) {
  const run = command(
    `login --context ${context} --api ${bed.cluster.nodes[0].api} --issuer-cafile ${keycloak.caFile}`,
  );
  const isNew = typeof accountOrTab === "string";
  const tab = await (isNew ? newTab(await linkOf(run)) : accountOrTab.context().newPage());
  await (isNew ? enterPassword(tab, accountOrTab) : tab.goto(await linkOf(run)));
  await tab.getByRole("button", { name: "Yes" }).click();
  const { code, output } = await run.ended;
  assert.equal(code, 0, output);
  await (isNew ? tab.context() : tab).close();
  return output;
}

async function succeeds(words, variables) {
  const { code, output } = await command(words, variables).ended;
  assert.ok(code === 0 && !output.includes("warning"), output);
  return output;
}

const offlineSessions = async () => (await admin("GET", `/clients/${IDS["bifrust-cli"]}/offline-sessions`)).length;
const consoleSessions = async () => (await admin("GET", `/clients/${IDS["bifrust-console"]}/user-sessions`)).length;
const renewal = async (tab) => (await fromConsole(tab, "POST", "/v1/login")).status;

describe("single sign-on with Keycloak", () => {
  before(start);
  after(() => Promise.all([stop(), keycloak.stop()]));

  it("is approved by doctor", async () => {
    const { output } = await command(`doctor --config ${bed.cluster.nodes[0].folder}.toml`).ended;
    assert.match(output, /^ok +single sign-on: .* answers as an issuer$/m);
  });

  it("logs people in to the console by their groups and roles, and out again", async () => {
    for (const [account, ...rights] of [
      ["ada", "admin", null],
      ["sam", "operator", "acme"],
      ["rita", "viewer", null],
    ]) {
      const tab = await logIn(account);
      await tab.sees("Log out");
      const { name, person, role, tenant } = await fromConsole(tab, "GET", "/v1/caller");
      assert.deepEqual([name, person, role, tenant], [`oidc:${account}`, `${issuer}#${IDS[account]}`, ...rights]);
      assert.deepEqual([await renewal(tab), await renewal(tab), await consoleSessions()], [204, 204, 1]);
      await tab.click("Log out", "body");
      await tab.sees("Log in with");
      assert.equal(await consoleSessions(), 0);
      await tab.context().close();
    }
    const guest = await logIn("guest");
    await guest.sees("no rule in oidc.rules matches");
    await guest.context().close();
  });

  it("accepts the access token of a pipeline, and not its ID token", async () => {
    const fields = {
      grant_type: "client_credentials",
      client_id: "pipeline",
      client_secret: PASSWORD,
      scope: "openid",
    };
    const { access_token, id_token } = await keycloak.tokens(REALM, fields);
    const { url, api } = bed.cluster.nodes[0];
    assert.match(await succeeds(`tenant list --api ${api}`, { BIFRUST_API_KEY: access_token }), /acme/);
    assert.equal((await withBearer(access_token, "GET", "/v1/caller", { url })).role, "operator");
    assert.match((await withBearer(id_token, "GET", "/v1/caller", { url })).detail, /ID token/);
  });

  it("logs the command line in where PKCE is required, and leaves no session behind", async () => {
    for (const leave of ["logout --context prod", "context remove prod"]) {
      assert.match(await deviceLogin("prod", "ada"), /oidc:ada \(admin of all tenants\)/);
      // A new login ends the previous one.
      await deviceLogin("prod", "ada");
      assert.equal(await offlineSessions(), 1);
      await succeeds(leave);
      assert.equal(await offlineSessions(), 0, leave);
    }
  });

  it("keeps the logins of the console and the command line apart, which share a session at Keycloak", async () => {
    const tab = await logIn("ada");
    await tab.sees("Log out");
    await deviceLogin("shared", tab);
    await succeeds("logout --context shared");
    assert.deepEqual([await offlineSessions(), await renewal(tab)], [0, 204]);
    await deviceLogin("shared", tab);
    await tab.click("Log out", "body");
    await tab.sees("Log in with");
    assert.equal(await offlineSessions(), 1);
    await tab.context().close();
  });

  it("renews logins beyond a short idle limit, until the person is disabled", async () => {
    // Keycloak names the end of an offline session only if that has a maximum.
    const offline = { offlineSessionIdleTimeout: IDLE_SECONDS, offlineSessionMaxLifespanEnabled: true };
    await admin("PUT", "", { ssoSessionIdleTimeout: IDLE_SECONDS, ...offline });
    await deviceLogin("idle", "sam");
    const tab = await logIn("sam");
    await tab.sees("Log out");
    const work = async (seconds) => {
      for (const end = Date.now() + seconds * 1000; Date.now() < end; await sleep(2000))
        await succeeds("client list --context idle");
    };
    await work(IDLE_SECONDS + 5);
    // Only the console's own renewals can have kept its refresh token alive.
    const renewInTurn = () =>
      navigator.locks.request("bifrust-renewed", async () => (await import("./login.js")).logIn());
    await tab.evaluate(renewInTurn);

    // The first access token would outlast this test. The command line gets a short one only if it still renews.
    await admin("PUT", `/clients/${IDS["bifrust-cli"]}`, { attributes: { "access.token.lifespan": "15" } });
    await work(IDLE_SECONDS / 3 + 10);
    await admin("PUT", `/users/${IDS.sam}`, { enabled: false });
    await sleep(16_000);
    await tab.sees("Your login has ended");
    const { code, output } = await command("client list --context idle").ended;
    assert.ok(code === 1 && output.includes("run `bifrust login --context idle`"), output);
    await succeeds("logout --context idle");
    await tab.context().close();
  });

  it("has caused no warning in the node's log", () => {
    const lines = readFileSync(`${bed.cluster.nodes[0].folder}.log`, "utf8").split("\n");
    assert.ok(lines.some((it) => / INFO /.test(it)));
    // Self-service warns on a machine with a low limit of open files.
    const warnings = lines.filter((it) => / (WARN|ERROR) /.test(it) && !it.includes("self_service"));
    assert.deepEqual(warnings, []);
  });
});
