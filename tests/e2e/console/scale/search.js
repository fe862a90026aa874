// How long a search takes among many users and stored sessions, and how long another tenant waits meanwhile.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { open } from "../browser.js";
import { offlineFleet } from "../devices.js";
import { ROUNDS, report, timed, withCost } from "./figures.js";

/** Number of searches that one tenant keeps under way while another one is measured. */
const FLOOD = 32;

const nameOf = (number) => `Device-${String(number).padStart(6, "0")}`;

/** Reads from the API of one node. */
async function call(node, key, path) {
  const headers = { Authorization: `Bearer ${key}` };
  const response = await fetch(`${node.url}/v1/tenants/${path}`, { headers });
  const text = await response.text();
  if (!response.ok) throw new Error(`${path}: ${text}`);
  return JSON.parse(text);
}

async function populate(cluster, count) {
  // All users get one hash, because the nodes would take an hour for a hash of each.
  const file = `${cluster.folder}/password`;
  writeFileSync(file, "password");
  cluster.cli("user", "add", "--tenant", "quiet", "--user", "first", "--password-file", file, "--all-topics");
  const [first] = Object.values((await cluster.api("GET", "/v1/state")).tenants.quiet.users);
  const users = Object.fromEntries(Array.from({ length: count }, (_, at) => [nameOf(at), first]));
  const quotas = { TotalUsers: 2 * count };
  const state = { tenants: { fleet: { quotas, users } } };
  await withCost(cluster, `storing ${count} users`, () => cluster.api("POST", "/v1/state/apply", state));
  await withCost(cluster, `storing ${count} sessions`, () => offlineFleet(cluster.nodes, "fleet", count, nameOf));
}

async function measureNeighbour(cluster) {
  const [node] = cluster.nodes;
  const keyOf = async (tenant) => (await cluster.api("POST", "/v1/keys", { name: "k", role: "viewer", tenant })).secret;
  const [loud, quiet] = [await keyOf("fleet"), await keyOf("quiet")];
  let isFlooding = true;
  const flood = Array.from({ length: FLOOD }, async (_, at) => {
    while (isFlooding) await call(node, loud, `fleet/${at % 2 ? "users" : "clients"}?search=nobody`).catch(() => null);
  });
  for (const list of ["users", "clients"]) {
    const times = [];
    for (let round = 0; round < 20; round++) times.push(await timed(() => call(node, quiet, `quiet/${list}?search=f`)));
    report(
      `during ${FLOOD} searches, another tenant's slowest search of ${list} takes`,
      [Math.max(...times)],
      "ms",
      250,
    );
  }
  isFlooding = false;
  await Promise.all(flood);
}

export default async function ({ cluster, browser, scaled }) {
  const count = scaled(100_000);
  await populate(cluster, count);
  const last = nameOf(count - 1)
    .slice(3)
    .toUpperCase();
  for (const [path, found] of [
    [`users?search=${last}`, 1],
    ["users?search=nobody", 0],
    [`clients?search=${last}`, 1],
    ["clients?search=nobody", 0],
    [`subscriptions?topic=commands/${count - 1}`, 1],
  ]) {
    const [times, cpuBefore] = [[], cluster.cpuSeconds()];
    for (const node of cluster.nodes) {
      let page;
      times.push(await timed(async () => (page = await call(node, cluster.key, `fleet/${path}`))));
      assert.deepEqual([page.items.length, page.next], [found, null], path);
    }
    report(`${path} among ${count}, at each node`, times, "ms", 1000);
    const cpu = (1000 * (cluster.cpuSeconds() - cpuBefore)) / times.length;
    console.log(`  CPU time of all nodes: ${cpu.toFixed(0)} ms for each search`);
  }
  const [tab, times] = [await open(browser, cluster.cli("console")), []];
  for (let round = 0; round < ROUNDS; round++) {
    for (const list of ["users", "clients"])
      times.push(await timed(() => tab.visit(`t/fleet/${list}?search=${last}`, nameOf(count - 1))));
  }
  report("the pages of these searches", times, "ms", 1000);
  await measureNeighbour(cluster);
}
