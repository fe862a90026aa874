// Access tokens: those of programs, and those of `bifrust login`.

import assert from "node:assert/strict";
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import mqtt from "mqtt";
import { PROGRAMS, bed, command, enterAccount, linkOf, newTab, withBearer } from "./bed.js";
import { CLIENT_SECRET } from "./issuer.js";

/** Runs `bifrust login`, and presses a button of the issuer's page. */
async function deviceLogin(words, button, account) {
  const run = command(words);
  const tab = await newTab(await linkOf(run));
  await tab.click(button, "body");
  if (account) await enterAccount(tab, account);
  const result = await run.ended;
  await tab.context().close();
  return result;
}

export function tokens() {
  it("gives a token the rights of a key with its role and tenant, for each operation", async () => {
    const { cluster, issuer } = bed;
    const { paths } = await cluster.api("GET", "/openapi.json");
    const counts = { 400: 0, 403: 0 };
    for (const { id, role, tenant } of PROGRAMS) {
      const { secret } = await cluster.api("POST", "/v1/keys", { name: id, role, tenant });
      const token = await issuer.tokenOf(id);
      for (const [template, methods] of Object.entries(paths)) {
        for (const [method, named] of Object.keys(methods).flatMap((it) => [
          [it, "acme"],
          [it, "other"],
        ])) {
          // The unknown parameter makes the node refuse an allowed request, before it has an effect.
          const path = `${template.replace("{tenant}", named).replace(/\{.+?\}/g, "1")}?probe=1`;
          const send = (bearer) => withBearer(bearer, method.toUpperCase(), path, { headers: { tenant_id: named } });
          const [ofKey, ofToken] = await Promise.all([secret, token].map(send));
          assert.equal(ofToken.status, ofKey.status, `${id}: ${method} ${path}: ${ofToken.text}`);
          counts[ofToken.status] += 1;
        }
      }
    }
    assert.deepEqual(Object.keys(counts), ["400", "403"]);
    assert.ok(counts[400] > 300 && counts[403] > 300, JSON.stringify(counts));
  });

  it("refuses every token but a fresh access token of the issuer for the API", async () => {
    const { cluster, issuer } = bed;
    const [token, now] = [await issuer.tokenOf("job-admin-all"), Date.now() / 1000];
    const { id_token } = issuer.issued.findLast((it) => it.id_token);
    assert.equal((await withBearer(issuer.changed(token, { iat: now - 3500 }), "GET", "/v1/caller")).status, 200);
    for (const [wrong, why] of [
      [await issuer.tokenOf("job-admin-all", "other"), "(aud)"],
      [issuer.changed(token, { iss: `${issuer.url}/` }), "(iss)"],
      [issuer.changed(token, { exp: now - 1 }), "has expired"],
      [issuer.changed(token, { iat: now - 3601 }), "over an hour ago"],
      [issuer.changed(token, {}, { alg: "none" }), "algorithm is not supported"],
      [issuer.changed(token, {}, { alg: "HS256" }), "no key has"],
      [issuer.changed(token, { sub: "other" }).replace(/[^.]+$/, token.split(".")[2]), "signature is wrong"],
      [id_token, "ID token"],
      [issuer.changed(id_token, { aud: ["console", "api"] }), "ID token"],
    ]) {
      const { status, detail } = await withBearer(wrong, "GET", "/v1/caller");
      assert.ok(status === 401 && detail.includes(why), `${why}: ${status} ${detail}`);
      await sleep(150); // A node answers ten failures of an address per second.
    }
    const url = cluster.nodes[0].tenantUrl;
    assert.equal((await withBearer(token, "GET", "/v1/caller", { url })).status, 403);
    assert.equal(
      (await withBearer(await issuer.tokenOf("job-admin-acme"), "GET", "/v1/caller", { url })).tenant,
      "acme",
    );
  });

  it("keeps the tokens of MQTT clients and of the API apart", async () => {
    const { cluster, issuer } = bed;
    const [ofApi, ofMqtt] = await Promise.all(["api", "mqtt"].map((it) => issuer.tokenOf("job-admin-all", it)));
    const connect = (token) => {
      const { host, tcp } = cluster.nodes[0];
      const password = issuer.changed(token, { tenant: "fleet" });
      return mqtt.connectAsync(`mqtt://${host}:${tcp}`, { username: "fleet/any", password, reconnectPeriod: 0 }, false);
    };
    await (await connect(ofMqtt)).endAsync();
    await assert.rejects(connect(ofApi), /Bad username or password/);
    for (const token of [ofMqtt, issuer.changed(ofApi, { aud: ["api", "mqtt"] })])
      assert.equal((await withBearer(token, "GET", "/v1/caller")).status, 401);
  });

  it("ends the login of a link with the token that has made it", async () => {
    const { cluster, issuer } = bed;
    const exp = Math.ceil(Date.now() / 1000) + 5;
    const token = issuer.changed(await issuer.tokenOf("job-admin-all"), { exp });
    const { path } = await withBearer(token, "POST", "/v1/login/links", { body: {} });
    const send = (route, method, headers) =>
      fetch(cluster.nodes[0].url + route, { method, headers: { "X-BifRust-Console": "/", ...headers } });
    const cookieOf = (response) => ({ Cookie: response.headers.getSetCookie()[0].split(";")[0] });
    const first = cookieOf(await send("/v1/login", "POST", { Authorization: `Bearer ${path.split("=")[1]}` }));
    const renewed = cookieOf(await send("/v1/login", "POST", first));
    assert.equal((await (await send("/v1/caller", "GET", renewed)).json()).name, "link:oidc:job-admin-all");
    await sleep(exp * 1000 + 100 - Date.now());
    assert.equal((await send("/v1/caller", "GET", renewed)).status, 401);
  });

  it("lets a pipeline create keys with its token, also by a file, and records their creator", async () => {
    const { cluster, issuer } = bed;
    const BIFRUST_API_KEY = await issuer.tokenOf("job-admin-all");
    const created = await command(`key create by-job --role viewer --api ${cluster.nodes[0].api}`, { BIFRUST_API_KEY })
      .ended;
    assert.equal(created.code, 0, created.output);
    const keys = { declared: { role: "viewer", secret_sha256: "ab".repeat(32) }, root: { role: "admin" } };
    const applied = await withBearer(BIFRUST_API_KEY, "POST", "/v1/state/apply", {
      url: cluster.nodes[0].url,
      body: { keys },
    });
    assert.equal(applied.status, 200, applied.text);
    const { items } = await cluster.api("GET", "/v1/keys?creator=job-admin-all");
    assert.deepEqual(
      items.map((it) => it.name),
      ["by-job", "declared"],
    );
  });

  it("logs the command line in by the device flow, and renews its token until the person is disabled", async () => {
    const { cluster, issuer } = bed;
    const words = `login --context prod --api ${cluster.nodes[2].api}`;
    const aborted = await deviceLogin(words, "Abort");
    assert.ok(aborted.code === 1 && aborted.output.includes("access_denied"), aborted.output);
    issuer.groups.set("cli-1", ["support"]);
    const { code, output } = await deviceLogin(words, "Confirm", "cli-1");
    assert.ok(code === 0 && output.includes("oidc:cli-1@example.com (admin of the tenant acme)"), output);
    const file = join(cluster.folder, "bifrust/contexts.toml");
    assert.equal(statSync(file).mode & 0o777, 0o600);

    // The issuer's tokens for the command line work for 8 s.
    await sleep(8000);
    const refusals = issuer.refused.length;
    const list = () => command("key list --context prod").ended;
    for (const result of await Promise.all([list(), list(), list(), list()]))
      assert.ok(
        result.code === 0 && result.output.includes("job-admin-acme") && !result.output.includes("job-admin-all"),
        result.output,
      );
    assert.equal(issuer.refused.length, refusals);
    assert.ok(readFileSync(file, "utf8").includes(issuer.issued.at(-1).refresh_token));

    issuer.groups.delete("cli-1");
    await sleep(8000);
    const ended = await list();
    assert.ok(ended.code === 1 && ended.output.includes("run `bifrust login --context prod`"), ended.output);
  });

  it("has written no token and no secret into a log", async () => {
    const { cluster, issuer } = bed;
    const logs = cluster.nodes.map((node) => readFileSync(`${node.folder}.log`, "utf8")).join("");
    const all = logs + JSON.stringify(await cluster.api("GET", "/v1/audit?limit=1000"));
    assert.ok(logs.includes(`${issuer.url}#creator-1`));
    const secrets = issuer.issued.flatMap((it) => [it.access_token, it.id_token, it.refresh_token]);
    for (const secret of [CLIENT_SECRET, ...issuer.codes, ...secrets].filter(Boolean))
      assert.ok(!all.includes(secret.slice(-40)), secret);
  });
}
