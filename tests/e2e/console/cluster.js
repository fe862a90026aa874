// Starts nodes of the program that BIFRUST_BIN names, on an address of the loopback interface that is theirs alone.

import { execFileSync, spawn } from "node:child_process";
import { createHmac, randomBytes, randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export const PROGRAM = process.env.BIFRUST_BIN ?? "target/debug/bifrust";
const SECRET = randomBytes(24).toString("hex");

/** Repeats a check until it returns something, and returns that. */
export async function until(what, check, seconds = 90) {
  const deadline = Date.now() + seconds * 1000;
  for (;;) {
    const found = await check();
    if (found) return found;
    if (Date.now() > deadline) throw new Error(`waited in vain until ${what}`);
    await sleep(200);
  }
}

/** A password that the nodes accept for this user. Tokens are checked much faster than passwords. */
export function token(tenant, sub, claims = {}, secret = SECRET) {
  const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");
  const signed = `${encode({ alg: "HS256" })}.${encode({ tenant, sub, exp: Date.now() / 1000 + 86_400, ...claims })}`;
  return `${signed}.${createHmac("sha256", secret).update(signed).digest("base64url")}`;
}

function config(node, all, { hasSelfService = true, sections = "" }) {
  const own = `data = "${node.folder}"
[listen]
tcp = "${node.host}:${node.tcp}"
ws = "${node.host}:${node.tcp + 1}"
auth = ["password", "devices"]
[auth]
file = "${node.folder}.users"
[auth.jwt.devices]
secret = "${SECRET}"
publish = ["#"]
subscribe = ["#"]
[api]
address = "${node.api}"
tenant_address = "${node.host}:${node.tcp + 4}"
requests_per_second = 100000
[self_service]
enabled = ${hasSelfService}
key_file = "${node.folder}.key"
allowed_networks = ["${node.host}/32"]
${sections}
`;
  const cluster = `[cluster]
bind = "${node.bind}"
key = "${SECRET}"
seeds = ${JSON.stringify(all.map((it) => it.bind))}
expect = ${all.length}
zone = "${node.zone}"
name = "broker-${all.indexOf(node)}"
`;
  return all.length > 1 ? own + cluster : own;
}

export class Cluster {
  folder = mkdtempSync(join(tmpdir(), "bifrust-console-"));
  host = `127.${randomInt(1, 255)}.${randomInt(256)}.${randomInt(2, 255)}`;

  static async start(count, options = {}) {
    const cluster = new Cluster();
    const { host, folder } = cluster;
    if (options.hasOwnClock) cluster.#preloadClock();
    cluster.nodes = Array.from({ length: count }, (_, at) => {
      const tcp = 18_830 + 10 * at;
      const [api, bind] = [`${host}:${tcp + 2}`, `${host}:${tcp + 3}`];
      const urls = { url: `http://${api}`, tenantUrl: `http://${host}:${tcp + 4}` };
      return { host, tcp, api, bind, ...urls, folder: join(folder, `node-${at}`), zone: `zone-${"abc"[at]}` };
    });
    process.on("exit", () => cluster.nodes.forEach((node) => node.child?.kill("SIGKILL")));
    const key = randomBytes(32).toString("base64");
    for (const node of cluster.nodes) {
      writeFileSync(`${node.folder}.toml`, config(node, cluster.nodes, options));
      writeFileSync(`${node.folder}.key`, key, { mode: 0o600 });
    }
    await Promise.all(cluster.nodes.map((node) => cluster.startNode(node)));
    cluster.key = cluster.cli("key", "create", "root", "--role", "admin");
    if (count > 1) await until("a node may fail", async () => (await cluster.api("GET", "/v1/cluster")).may_fail);
    return cluster;
  }

  /** Starts one node with the files of `bifrust init`, which are in `folder`. */
  static async init() {
    const cluster = new Cluster();
    const { host, folder } = cluster;
    execFileSync(PROGRAM, ["init", "--to", folder, "--host", host]);
    const node = { host, api: `${host}:8091`, url: `http://${host}:8091`, folder: join(folder, "bifrust") };
    cluster.nodes = [node];
    process.on("exit", () => node.child?.kill("SIGKILL"));
    await cluster.startNode(node);
    cluster.key = cluster.cli("key", "create", "root", "--role", "admin");
    return cluster;
  }

  #preloadClock() {
    const [LD_PRELOAD, WALL_CLOCK] = ["wall.so", "wall"].map((name) => join(this.folder, name));
    const source = fileURLToPath(new URL("../../fault/preload/wall.c", import.meta.url));
    execFileSync("cc", ["-std=gnu23", "-shared", "-fPIC", "-o", LD_PRELOAD, source]);
    writeFileSync(WALL_CLOCK, new BigInt64Array(2));
    this.env = { ...process.env, LD_PRELOAD, WALL_CLOCK };
  }

  /** Sets the wall clock of nodes that were started with `hasOwnClock`. */
  setClockAhead(seconds) {
    writeFileSync(this.env.WALL_CLOCK, BigInt64Array.of(BigInt(seconds * 1000)), { flag: "r+" });
  }

  async startNode(node) {
    const log = openSync(`${node.folder}.log`, "a");
    const options = { stdio: ["ignore", log, log], env: this.env };
    node.child = spawn(PROGRAM, ["start", "--config", `${node.folder}.toml`], options);
    await until("the node is ready", async () => {
      if (node.child.exitCode !== null) throw new Error(readFileSync(`${node.folder}.log`, "utf8"));
      return (await fetch(`${node.url}/readyz`).catch(() => null))?.ok;
    });
  }

  async killNode({ child }) {
    if (child.kill("SIGKILL")) await once(child, "exit");
  }

  async stop() {
    await Promise.all(this.nodes.map((node) => this.killNode(node)));
    rmSync(this.folder, { recursive: true });
  }

  /** Runs a command as the local administrator, and returns its output. */
  cli(...words) {
    return this.cliAt(this.nodes[0], ...words);
  }

  cliAt(node, ...words) {
    return execFileSync(PROGRAM, [...words, "--api", node.api], { encoding: "utf8", stdio: "pipe" }).trim();
  }

  /** Calls the first node as an admin. After a change, it waits until all nodes have it. */
  async api(method, path, body) {
    const headers = { Authorization: `Bearer ${this.key}` };
    const response = await fetch(this.nodes[0].url + path, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${text}`);
    // A node reads the registry before it says that a tenant does not exist.
    const catchUp = (node) => fetch(`${node.url}/v1/tenants/no-such-tenant`, { headers }).then((it) => it.text());
    if (method !== "GET") await Promise.all(this.nodes.map(catchUp));
    return text && JSON.parse(text);
  }

  /** The processor time of all nodes so far, in seconds. */
  cpuSeconds() {
    const fields = this.nodes.map(({ child }) => readFileSync(`/proc/${child.pid}/stat`, "utf8").split(" "));
    return fields.reduce((sum, it) => sum + Number(it[13]) + Number(it[14]), 0) / 100;
  }
}
