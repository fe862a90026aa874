// Runs a group from its page: pauses it, handles a refused message, and undoes a purge.
// If SCREENSHOTS names a folder, it gets pictures at the width of a laptop.

import assert from "node:assert/strict";
import { join } from "node:path";
import { it } from "node:test";
import { HOSTILE, assertAccessible, open } from "../browser.js";
import { until } from "../cluster.js";
import { device } from "../devices.js";

const FILTER = "$oshare/billing/orders/#";
const PAGE = `t/shop/group?filter=${encodeURIComponent(FILTER)}`;

export default function (shared) {
  const got = [];
  let gateway;

  async function confirm(label) {
    await shared.tab.click(label);
    await shared.tab.click(label, "dialog");
  }

  async function inspect(what) {
    const { tab } = shared;
    await tab.setViewportSize({ width: 1366, height: 768 });
    await assertAccessible(tab, what);
    if (process.env.SCREENSHOTS)
      await tab.screenshot({ path: join(process.env.SCREENSHOTS, `${what}-1366.png`), fullPage: true });
    const isCutOff = () => [...document.querySelectorAll(".scroll")].some((it) => it.scrollWidth > it.clientWidth);
    assert.equal(await tab.evaluate(isCutOff), false, `a table of ${what} is cut off`);
    await tab.setViewportSize({ width: 1440, height: 900 });
  }

  it("shows the backlog, the members and a refused message, and requeues that message", async () => {
    const { cluster, tab } = shared;
    await cluster.api("POST", "/v1/tenants", { name: "shop" });
    const options = ["--partitions", "4", "--keep", "1h", "--anyone", "--max-deliveries", "3"];
    cluster.cli("group", "declare", FILTER, "--tenant", "shop", ...options);
    let refuses = true;
    const customHandleAcks = (topic, payload, packet, answer) => answer(refuses && topic === "orders/bad" ? 0x99 : 0);
    const worker = await device(cluster.nodes[1], "shop", "billing-1", { customHandleAcks });
    worker.on("message", (topic) => got.push(topic));
    await worker.subscribeAsync(FILTER, { qos: 1 });
    gateway = await device(cluster.nodes[2], "shop", "gateway");
    await gateway.publishAsync("orders/bad", HOSTILE, { qos: 1 });

    await tab.visit("t/shop/groups", "Queues of groups");
    await tab.getByRole("link", { name: FILTER }).click();
    await tab.sees("refused with 0x99");
    await confirm("Pause");
    await tab.getByRole("button", { name: "Resume" }).waitFor();
    for (let at = 0; at < 30; at++) await gateway.publishAsync(`orders/${at}`, `{"euros":${at}}`, { qos: 1 });
    await tab.sees('{"euros":0}');
    await tab.getByRole("img", { name: "Waiting and lent: at most 30" }).waitFor();
    await tab.getByRole("row", { name: /billing-1 connected/ }).waitFor();
    await inspect("group");
    await tab.visit("dashboard", "Largest backlogs of groups");
    await inspect("dashboard");
    await tab.visit("nodes", "Ranges and work");
    await inspect("nodes");

    refuses = false;
    await tab.visit(PAGE, "Set-aside messages");
    await confirm("Requeue all");
    await tab.sees("Requeued 1 message.");
  });

  it("undoes a purge with a rewind, after it has said how many messages come again", async () => {
    const { tab } = shared;
    await confirm("Purge");
    await tab.sees("Purged 31 messages.");
    await tab.click("Rewind");
    await tab.getByLabel("Back to").fill("3d");
    await tab.click("Rewind", "dialog");
    await tab.locator("dialog [role=alert]").waitFor();
    await tab.getByLabel("Back to").fill("start");
    await tab.click("Rewind", "dialog");
    await tab.sees("Members get 31 messages again");
    await tab.getByRole("button", { name: "Deliver again" }).click();
    await tab.sees("Rewound 31 messages.");
    await confirm("Resume");
    await until("the worker has all orders", () => new Set(got).size === 31);
  });

  it("offers a viewer no action and no payload", async () => {
    const { browser, cluster } = shared;
    cluster.cli("group", "pause", FILTER, "--tenant", "shop");
    await gateway.publishAsync("orders/late", "secret", { qos: 1 });
    const viewer = await open(browser, cluster.cli("console", "--tenant", "shop", "--role", "viewer"));
    await viewer.visit(PAGE, "orders/late");
    assert.doesNotMatch(await viewer.innerText("main"), /secret/);
    assert.equal(await viewer.getByRole("button", { name: /^(Resume|Rewind|Purge|Delete)$/ }).count(), 0);
    await viewer.context().close();
  });
}
