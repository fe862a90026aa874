// Writes a screenshot of each page into a folder, from three nodes with clients that publish for some minutes:
//
//   node tests/e2e/console/screenshots.js FOLDER [MINUTES]
//
// docs/operating/console.png is its dashboard-light.png.

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { PAGES, launch, open } from "./browser.js";
import { Cluster } from "./cluster.js";
import { closeDevices, device, sample } from "./devices.js";

const [folder, minutes = "60"] = process.argv.slice(2);
mkdirSync(folder, { recursive: true });
const cluster = await Cluster.start(3);
const gateway = await sample(cluster);
for (const name of ["globex", "initech"]) await device(cluster.nodes[1], name, "sensor-1");

// Sensors come and go, and the gateway publishes more while there are more of them.
const sensors = [];
for (let second = 0; second < minutes * 60; second++) {
  const wanted = 90 + 35 * Math.sin(second / 400) + 12 * Math.sin(second / 70);
  while (sensors.length < wanted)
    sensors.push(await device(cluster.nodes[sensors.length % 3], "acme", `sensor-${sensors.length}`));
  while (sensors.length > wanted + 1) sensors.pop().end();
  for (let at = 0; at < sensors.length / 8; at++) gateway.publish(`telemetry/${at}`, '{"celsius":21.5}');
  await sleep(1000);
}

cluster.cli("backup", "--to", join(cluster.folder, "backup"));
const browser = await launch();
for (const [look, options] of Object.entries({
  light: {},
  dark: { colorScheme: "dark" },
  phone: { viewport: { width: 390, height: 844 } },
})) {
  const tab = await open(browser, cluster.cli("console"), options);
  for (const [page, text] of PAGES) {
    await tab.visit(page, text);
    const name = page.replace(/^keys/, "all-keys").replace("t/acme/", "").split("?")[0];
    await tab.screenshot({ path: join(folder, `${name}-${look}.png`) });
  }
}
closeDevices();
await Promise.all([browser.close(), cluster.stop()]);
