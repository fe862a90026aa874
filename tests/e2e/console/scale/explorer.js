// Whether the topic explorer keeps up with many topics and messages, answers the reader, and stays within its memory.

import { setTimeout as sleep } from "node:timers/promises";
import { explore, open } from "../browser.js";
import { token } from "../cluster.js";
import { device } from "../devices.js";
import { report, timed } from "./figures.js";

/** Long enough for the histories to reach the limit of memory. */
const SECONDS = 150;

/** All topics are below one branch, which is the worst case for sorting and drawing. Returns the number of messages. */
async function publish(client, topics, perSecond, seconds) {
  const [began, total] = [performance.now(), perSecond * seconds];
  for (let sent = 0; sent < total; await sleep(10)) {
    for (const due = Math.min(total, ((performance.now() - began) * perSecond) / 1000); sent < due; sent++) {
      const payload = JSON.stringify({ sent, celsius: 20 + Math.sin(sent), state: "running", site: "hall-a" });
      client.publish(`meters/meter-${(sent * 7919) % topics}`, payload, { qos: 1 });
    }
  }
  return total;
}

/** The memory of the page's objects and buffers in MB. */
async function memory(tools) {
  await tools.send("HeapProfiler.collectGarbage");
  const { usedSize, backingStorageSize = 0, embedderHeapUsedSize = 0 } = await tools.send("Runtime.getHeapUsage");
  return (usedSize + backingStorageSize + embedderHeapUsedSize) / 1e6;
}

export default async function ({ cluster, browser, scaled }) {
  const [topics, perSecond, seconds] = [scaled(20_000), scaled(2000), Math.max(20, scaled(SECONDS))];
  const client = await device(cluster.nodes[1], "plant", "gateway");
  const tab = await open(browser, cluster.cli("console"));
  const tools = await tab.context().newCDPSession(tab);
  await explore(tab, "plant", "plant/viewer", token("plant", "viewer"));
  await tab.sees("No messages yet");
  const publishing = publish(client, topics, perSecond, seconds);
  await tab.getByRole("treeitem", { name: "meters" }).click();
  await tab.sees(`${topics.toLocaleString("en")} topics`);

  const [searches, choices, sizes] = [[], [], []];
  for (let round = 1; round <= 5; round++) {
    await sleep((seconds - 15) * 180);
    const name = `meter-${topics - round}`;
    const item = tab.getByRole("treeitem", { name: new RegExp(`^${name} `) });
    searches.push(
      await timed(() =>
        tab
          .getByLabel("Search topics")
          .fill(name)
          .then(() => item.waitFor()),
      ),
    );
    choices.push(await timed(() => item.click().then(() => tab.sees(`meters/${name}`, ".details"))));
    await tab.getByLabel("Search topics").clear();
    sizes.push(await memory(tools));
  }
  const total = await publishing;
  const lag = await timed(() => tab.sees(`${total.toLocaleString("en")} messages.`));
  console.log(`the explorer has got all ${total} messages of ${topics} topics, ${perSecond} per second`);
  report("it shows the last message after", [lag], "ms", 1000);
  report("a search takes", searches, "ms", 1000);
  report("choosing a topic takes", choices, "ms", 1000);
  report("its memory is", sizes, "MB", 128);
  report("it draws", [await tab.getByRole("treeitem").count()], "rows", 100);
}
