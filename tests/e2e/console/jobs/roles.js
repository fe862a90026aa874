// Topic roles. If SCREENSHOTS names a folder, it gets a picture of each view, on a desktop and on a phone.

import assert from "node:assert/strict";
import { join } from "node:path";
import { it } from "node:test";
import { HOSTILE, assertAccessible } from "../browser.js";
import { until } from "../cluster.js";
import { device, mayPublish } from "../devices.js";

async function fillAndSubmit(tab, values) {
  for (const [label, value] of Object.entries(values))
    await tab.locator("dialog").getByLabel(label, { exact: true }).fill(value);
  await tab.locator("dialog button").last().click();
}

/** Presses a button, fills in its dialog and submits it. */
async function submit(tab, button, values = {}) {
  await tab.click(button);
  await fillAndSubmit(tab, values);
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
    await tab.click("Add user");
    const form = tab.locator("dialog");
    await form.getByLabel(/^Password/).selectOption("chosen");
    await form.getByLabel(/^Topics/).selectOption("role");
    await fillAndSubmit(tab, { Name: "pump", "Chosen password": "pump password", "Topic roles": "sensor" });
    await tab.sees('no topic role "sensor"', "dialog [role=alert]");
    await form.getByLabel("Topic roles").fill("sensors");
    await tab.click("Save", "dialog");
    await tab.click("Done", "dialog");
    await tab.sees("role sensors", "main");
    await inspect(tab, "roles-users");
    const pump = await device(cluster.nodes[0], "fleet", "pump-7", { user: "pump", password: "pump password" });
    assert.equal(await mayPublish(pump, "up/pump-7"), false);
    await tab.visit("t/fleet/roles", "users: 1, CAs: 0");
    await submit(tab, "Edit the role sensors", { "May publish to": "up/%c" });
    await tab.sees("a rule has %c", "dialog [role=alert]");
    await tab.getByLabel(/^Bind client ids/).selectOption("false");
    await tab.click("Save", "dialog");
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

  it("binds the client ids of a role's users to their names", async () => {
    const { cluster, tab } = shared;
    await cluster.api("PUT", "/v1/tenants/fleet/roles/valves", { publish: ["up/%c"], bind_client_id: false });
    const { secret } = await cluster.api("PUT", "/v1/tenants/fleet/users/valve", {
      generate_secret: true,
      roles: ["valves"],
    });
    const connect = (id) => device(cluster.nodes[0], "fleet", id, { user: "valve", password: secret });
    const posing = await until("the node has the user", () => connect("other").catch(() => null));
    await tab.visit("t/fleet/roles", "a fleet shares the login");
    await tab.click("Edit the role valves");
    await tab.getByLabel(/^Bind client ids/).selectOption("yes");
    await tab.click("Save", "dialog");
    await until("the client with another id is disconnected", () => !posing.connected);
    await assert.rejects(connect("other"), { code: 0x85 });
    await connect("valve");
  });

  it("refuses to delete a role in use", async () => {
    const { tab } = shared;
    await tab.visit("t/fleet/roles", "sensors");
    await submit(tab, "Delete the role sensors");
    await tab.sees("it is in use", "dialog [role=alert]");
    await tab.click("Cancel", "dialog");
  });
}
