// Topic roles. If SCREENSHOTS names a folder, it gets a picture of each view, on a desktop and on a phone.

import assert from "node:assert/strict";
import { join } from "node:path";
import { it } from "node:test";
import { HOSTILE, assertAccessible } from "../browser.js";
import { until } from "../cluster.js";
import { device } from "../devices.js";

/** Presses a button, fills in its dialog and submits it. */
async function submit(tab, button, values = {}) {
  await tab.click(button);
  for (const [label, value] of Object.entries(values))
    await tab.locator("dialog").getByLabel(label, { exact: true }).fill(value);
  await tab.locator("dialog button").last().click();
}

async function inspect(tab, what) {
  await assertAccessible(tab, what);
  if (!process.env.SCREENSHOTS) return;
  const size = tab.viewportSize();
  for (const width of [390, size.width]) {
    await tab.setViewportSize({ ...size, width });
    await tab.screenshot({ path: join(process.env.SCREENSHOTS, `${what}-${width}.png`) });
  }
}

const mayPublish = (client, topic) =>
  client.publishAsync(topic, "", { qos: 1 }).then(
    () => true,
    () => false,
  );

export default function (shared) {
  it("creates a role, warns of a placeholder of EMQX, and shows rules as text", async () => {
    const { cluster, tab } = shared;
    await cluster.api("POST", "/v1/tenants", { name: "fleet" });
    await tab.visit("t/fleet/roles", "No topic roles");
    await submit(tab, "Add role", { Name: "sensors", "Ordered rules": "deny firmware" });
    await tab.sees("rule 1: write allow or deny", "dialog [role=alert]");
    await inspect(tab, "roles-dialog");
    await tab.click("Cancel", "dialog");
    await submit(tab, "Add role", {
      Name: "sensors",
      "Ordered rules": "deny publish firmware/#",
      "May publish to": "up/${clientid}",
      "May subscribe to": HOSTILE,
    });
    await tab.sees("write %c for the client id", "main");
    await tab.sees(HOSTILE, "main");
    await inspect(tab, "roles");
  });

  it("gives a user a role, and changes the rights of its connected client with the role", async () => {
    const { cluster, tab } = shared;
    await tab.visit("t/fleet/users", "No users yet");
    await submit(tab, "Add user", { Name: "pump", Password: "pump password", "Topic roles": "sensor" });
    await tab.sees('no topic role "sensor"', "dialog [role=alert]");
    await tab.locator("dialog").getByLabel("Topic roles").fill("sensors");
    await tab.click("Save", "dialog");
    await tab.click("Done", "dialog");
    await tab.sees("role sensors", "main");
    await inspect(tab, "roles-users");
    const pump = await device(cluster.nodes[0], "fleet", "pump-7", { user: "pump", password: "pump password" });
    assert.equal(await mayPublish(pump, "up/pump-7"), false);
    await tab.visit("t/fleet/roles", "users: 1, CAs: 0");
    await submit(tab, "Edit the role sensors", { "May publish to": "up/%c" });
    await tab.sees("1 user of fleet would gain the right to publish to up/%c", "dialog li");
    await inspect(tab, "roles-effect");
    assert.equal(await mayPublish(pump, "up/pump-7"), false);
    await tab.click("Change rights", "dialog");
    await until("the client may publish", () => mayPublish(pump, "up/pump-7"));
    await tab.visit("t/fleet/why?topic=firmware/new&from=pump-7&to=pump-7", "the role sensors denies it");
  });

  it("shows the rights of a user with their sources", async () => {
    const { tab } = shared;
    await tab.visit("t/fleet/users", "role sensors");
    await tab.click("Rights");
    await tab.sees("role sensors: deny publish firmware/#", "dialog");
    await inspect(tab, "roles-rights");
    await tab.click("Close", "dialog");
  });

  it("refuses to delete a role in use", async () => {
    const { tab } = shared;
    await tab.visit("t/fleet/roles", "sensors");
    await submit(tab, "Delete the role sensors");
    await tab.sees("it is in use", "dialog [role=alert]");
    await tab.click("Cancel", "dialog");
  });
}
