// Three nodes with single sign-on, their issuer, a load balancer and a browser.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { launch, open } from "../browser.js";
import { Cluster, PROGRAM, until } from "../cluster.js";
import { CLIENT_SECRET, Issuer } from "./issuer.js";
import { startProxy } from "./proxy.js";

export const ROLES = ["viewer", "operator", "admin"];

/** A program for each role, of all tenants and of one. */
export const PROGRAMS = [null, "acme"].flatMap((tenant) =>
  ROLES.map((role) => ({ id: `job-${role}-${tenant ?? "all"}`, role, tenant })),
);

const rule = (claim, value, role, tenant) => `[[oidc.rules]]
claim = "${claim}"
value = "${value}"
role = "${role}"
${tenant ? `tenant = "${tenant}"` : "all_tenants = true"}
`;

const sections = (issuer) => `[oidc]
issuer = "${issuer}"
name = "Staff <ID>"
client_id = "console"
client_secret = "${CLIENT_SECRET}"
audience = "api"
cli_client_id = "cli"
cli_parameters = "resource=urn:api"
${rule("groups", "admins", "admin")}
${rule("groups", "readers", "viewer")}
${rule("groups", "support", "admin", "acme")}
${rule("groups", "mistyped", "admin", "acne")}
${PROGRAMS.map(({ id, role, tenant }) => rule("client_id", id, role, tenant)).join("")}
[auth.jwt.fleet]
issuer = "${issuer}"
audience = "mqtt"
publish = []
subscribe = []
[tenants.fleet]
auth = ["fleet"]
`;

/** Gets `issuer`, `cluster`, `proxy` and `browser` from `start`. */
export const bed = {};

export async function start() {
  const issuer = (bed.issuer = await Issuer.listen());
  bed.browser = await launch();
  // The nodes start while their issuer is down.
  const cluster = (bed.cluster = await Cluster.start(3, { sections: sections(issuer.url), hasOwnClock: true }));
  bed.proxy = await startProxy(cluster);
  const urls = [bed.proxy.url, ...cluster.nodes.flatMap((node) => [node.url, node.tenantUrl])];
  issuer.serve(
    urls.map((url) => `${url}/console/`),
    PROGRAMS.map((it) => it.id),
  );
  await cluster.api("POST", "/v1/tenants", { name: "acme" });
}

export async function stop() {
  await Promise.all([bed.browser?.close(), bed.cluster?.stop()]);
  bed.proxy?.stop();
  bed.issuer?.stop();
}

export const newTab = (url) => open(bed.browser, url, { ignoreHTTPSErrors: true });

/** On the issuer's page. */
export async function enterAccount(tab, account) {
  await tab.getByLabel("Account").fill(account);
  await tab.keyboard.press("Enter");
}

/** Logs in as an account with these groups. `prepare` gets the tab first. */
export async function logIn(account, groups, { url = bed.proxy.url, page = "", prepare } = {}) {
  if (groups) bed.issuer.groups.set(account, groups);
  const tab = await newTab(`${url}/console/${page}`);
  await prepare?.(tab);
  await tab.click("Log in with Staff <ID>");
  await enterAccount(tab, account);
  return tab;
}

/** A request as the console sends it. */
export const fromConsole = (tab, method, path) =>
  tab.evaluate(
    async ([method, path]) => {
      const base = new URL("..", document.baseURI);
      const response = await fetch(new URL(`.${path}`, base), {
        method,
        headers: { "X-BifRust-Console": base.pathname },
      });
      return { status: response.status, ...(await response.json().catch(() => ({}))) };
    },
    [method, path],
  );

/** A request with a key or a token. */
export async function withBearer(bearer, method, path, { url = bed.cluster.nodes[1].url, body, headers } = {}) {
  const all = { Authorization: `Bearer ${bearer}`, ...headers };
  const response = await fetch(url + path, { method, headers: all, body: JSON.stringify(body) });
  const text = await response.text();
  return { status: response.status, text, ...(text.startsWith("{") && JSON.parse(text)) };
}

/** Starts a command without blocking the issuer, which runs in this process. */
export function command(words, variables = {}) {
  const env = { ...process.env, XDG_CONFIG_HOME: bed.cluster.folder, ...variables };
  const child = spawn(PROGRAM, words.split(" "), { env, timeout: 60_000 });
  const run = { output: "" };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (run.output += text));
  run.ended = once(child, "close").then(([code]) => ({ code, output: run.output }));
  return run;
}

/** The link that a running `bifrust login` prints. */
export const linkOf = (run) => until("the link is printed", () => run.output.match(/^http.*$/m)?.[0], 30);
