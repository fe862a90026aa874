// Finds out how many messages were lost, why a client is offline, and who has changed what.

import assert from "node:assert/strict";
import { it } from "node:test";
import { HOSTILE, assertAccessible } from "../browser.js";
import { until } from "../cluster.js";
import { device } from "../devices.js";

const TENANT = "clinic";

export default function (shared) {
  const clientPage = (id) => `t/${TENANT}/client?id=${encodeURIComponent(id)}`;

  /** Waits until the client's last connection has ended for this reason. */
  const ended = (id, reason) =>
    until(`the end of ${id} is known`, async () => {
      const path = `/v1/tenants/${TENANT}/explain/client?client_id=${encodeURIComponent(id)}`;
      return (await shared.cluster.api("GET", path)).last_disconnect?.reason === reason;
    });

  async function assertSound(what) {
    assert.equal(await shared.tab.locator("main img, main script").count(), 0);
    await assertAccessible(shared.tab, what);
  }

  it("counts lost messages one by one", async () => {
    const { cluster, tab } = shared;
    await cluster.api("POST", "/v1/tenants", { name: TENANT });
    const away = await device(cluster.nodes[1], TENANT, HOSTILE, { isStored: true });
    await away.subscribeAsync("vitals", { qos: 0 });
    await away.endAsync();
    await ended(HOSTILE, "disconnect");
    const monitor = await device(cluster.nodes[2], TENANT, "monitor");
    for (let number = 0; number < 1000; number++) monitor.publish("vitals", "72");
    await until("all drops are counted", async () => {
      const { items } = await cluster.api("GET", `/v1/tenants/${TENANT}/problems`);
      return items[0]?.count === 1000;
    });
    await tab.visit(`t/${TENANT}/overview`, "1,000 messages");
    await tab.visit(`t/${TENANT}/problems`, "1,000 messages");
    await tab.sees("QoS 0 for an offline session");
    await assertSound("problems");
  });

  it("says why a client is offline", async () => {
    const { tab } = shared;
    await tab.visit(clientPage(HOSTILE), "Last disconnect");
    await tab.sees("The client sent a normal DISCONNECT.", "main dl");
    await tab.sees("broker-1", "main dl");
    await assertSound("client");

    await tab.visit(clientPage("monitor"), "is connected to node");
    await tab.click("Disconnect");
    await tab.click("Disconnect", "dialog");
    await tab.sees("An operator disconnected the client", "main dl");
    await tab.visit(clientPage("stranger"), "never connected");
  });

  it("shows what a change has changed", async () => {
    const { cluster, tab } = shared;
    const user = `/v1/tenants/${TENANT}/users/nurse`;
    await cluster.api("PUT", user, { password: "not for the log", publish: ["ward/1"] });
    await cluster.api("PUT", user, { publish: [HOSTILE] });
    await cluster.api("POST", `/v1/tenants/${TENANT}/messages`, { topic: HOSTILE, payload: "not for the log" });
    for (const page of [`t/${TENANT}/audit`, "audit"]) {
      await tab.visit(page, `user nurse of tenant ${TENANT}`);
      await tab.sees(`publish: ["ward/1"] → ${JSON.stringify([HOSTILE])}`);
      await tab.sees(`topic ${HOSTILE} of tenant ${TENANT}`);
      assert.doesNotMatch(await tab.innerText("main"), /not for the log/);
      await assertSound(page);
    }
  });
}
