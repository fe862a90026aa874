// Measures the console on three nodes:
//
//   BIFRUST_BIN=target/measure/bifrust node tests/e2e/console/scale.js [--size 1] [search] [explorer] [pages]
//
// search     100,000 users and 100,000 stored sessions
// explorer   20,000 topics and 2,000 messages per second
// pages      15,000 clients, 100,000 retained topics and 10,000 tenants; needs 16,000 open files
//
// Without a name, all parts run. `--size 0.01` makes each a hundredth as large. Exit code 1 if a figure misses its goal.

import { parseArgs } from "node:util";
import { launch } from "./browser.js";
import { Cluster } from "./cluster.js";
import { closeDevices } from "./devices.js";
import explorer from "./scale/explorer.js";
import { withCost } from "./scale/figures.js";
import pages from "./scale/pages.js";
import search from "./scale/search.js";

const PARTS = { search, explorer, pages };

const { values, positionals } = parseArgs({
  options: { size: { type: "string", default: "1" } },
  allowPositionals: true,
});
const scaled = (count) => Math.ceil(count * Number(values.size));

for (const name of positionals.length ? positionals : Object.keys(PARTS)) {
  if (!(name in PARTS)) throw new Error(`there is no part ${name}; use ${Object.keys(PARTS).join(", ")}`);
  const [cluster, browser] = await Promise.all([Cluster.start(3), launch()]);
  try {
    await withCost(cluster, `the part ${name}`, () => PARTS[name]({ cluster, browser, scaled }));
  } finally {
    closeDevices();
    await Promise.all([browser.close(), cluster.stop()]);
  }
}
