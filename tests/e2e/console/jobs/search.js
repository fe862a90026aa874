// Finding clients, users and subscribers, sorting, deleting a retained subtree; and what all pages share.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { it } from "node:test";
import { HOSTILE, assertAccessible, open } from "../browser.js";
import { Cluster, until } from "../cluster.js";
import { device } from "../devices.js";

/** Waits until a column of the page's table has these texts. */
async function seesColumn(tab, expected, column = 1) {
  const read = () => tab.locator(`main tbody td:nth-child(${column})`).allInnerTexts();
  await until("the table is right", async () => String(await read()) === String(expected), 30).catch(() => undefined);
  assert.deepEqual(await read(), expected);
}

async function search(tab, label, text) {
  await tab.getByLabel(label, { exact: true }).fill(text);
  await tab.keyboard.press("Enter");
}

/** Puts a table with a field above it into the page. `window.show(names)` draws it again, as new data would. */
async function stage(tab) {
  await tab.visit("t/find/why", "Name the topic");
  await tab.evaluate(async () => {
    const modules = ["dom", "live", "parts", "controls"].map((it) => import(new URL(`${it}.js`, document.baseURI)));
    const { h, redraw, table, button, field, input, dialog } = Object.assign({}, ...(await Promise.all(modules)));
    const element = document.querySelector("main").appendChild(h("div", { id: "stage" }));
    window.clicked = [];
    const actions = (name) => [
      button("Mark", () => window.clicked.push(name)),
      button("Ask", () => dialog("Question", (close) => button("Close", close))),
    ];
    const layout = [
      ["Name", (name) => name],
      ["Actions", actions, "actions"],
    ];
    window.show = (names) => redraw(element, [field("Note", input()), table(names, layout)]);
    window.show(["second", "third"]);
  });
  return (...names) => tab.evaluate((all) => window.show(all), names);
}

const focusedRow = (tab) => tab.evaluate(() => document.activeElement.closest("tr")?.cells[0].textContent);

export default function (shared) {
  it("finds connected clients and stored sessions by a part of their id, and clients by address", async () => {
    const { cluster, tab } = shared;
    await cluster.api("POST", "/v1/tenants", { name: "find" });
    const live = await device(cluster.nodes[1], "find", "hall-Pump-10");
    await live.subscribeAsync(["plant/+/state", "other/#"], { qos: 1 });
    await (await device(cluster.nodes[2], "find", HOSTILE)).subscribeAsync("$share/workers/plant/#");
    await (await device(cluster.nodes[2], "find-other", "foreign-pump")).subscribeAsync("#");
    const stored = await device(cluster.nodes[0], "find", "hall-PUMP-9", { isStored: true });
    await stored.subscribeAsync(["plant/1/state", "plant/2/state"]);
    await stored.endAsync();
    await tab.visit("t/find/clients", HOSTILE);
    await search(tab, "Part of the client id", "pUmP");
    await seesColumn(tab, ["hall-PUMP-9", "hall-Pump-10"]);
    await search(tab, "Connected from", `${live.stream.localAddress}:${live.stream.localPort}`);
    await seesColumn(tab, ["hall-Pump-10"]);
    await assertAccessible(tab, "the search");
    await search(tab, "Connected from", "10.1.");
    await tab.sees("a network such as 10.1.0.0/16");
    const listed = cluster.cli("client", "list", "--tenant", "find", "--search", "mp-9", "-o", "json");
    assert.equal(JSON.parse(listed).length, 1);
  });

  it("finds users of the registry and of a users file by a part of their name", async () => {
    const { cluster, tab } = shared;
    const user = (name) => `[[user]]\ntenant = "find"\nname = "${name}"\npassword = "none"\nacl = []\n`;
    const users = user("a-lamp") + user("b-lamp") + user("Tiefkühler");
    writeFileSync(`${cluster.nodes[2].folder}.users`, users);
    await cluster.api("PUT", "/v1/tenants/find/users/K%C3%9CHLRAUM", { password: "pw", roles: [] });
    await until("the file is read", () => cluster.api("GET", "/v1/tenants/find/users/a-lamp").catch(() => null));
    await tab.visit("t/find/users", "a-lamp");
    await search(tab, "Part of the name", "kühl");
    await seesColumn(tab, ["KÜHLRAUM", "Tiefkühler"]);
    await search(tab, "Part of the name", "nobody");
    await tab.sees("No user matches");
    const page = await cluster.api("GET", "/v1/tenants/find/users?search=TIEF&limit=1");
    assert.deepEqual([page.items[0]?.name, page.next], ["Tiefkühler", null], "the node with the file skips the others");
    assert.match(cluster.cli("user", "list", "--search", "B-LAMP"), /^TENANT.*\nfind +b-lamp[^\n]*$/);
    // The cluster counts as degraded while the files of its nodes differ.
    for (const node of cluster.nodes) writeFileSync(`${node.folder}.users`, users);
  });

  it("shows who subscribes to a topic", async () => {
    const { cluster, tab } = shared;
    await tab.visit("t/find/subscriptions", "other/#");
    await search(tab, "Who subscribes to the topic", "plant/1/state");
    await seesColumn(tab, ["$share/workers/plant/#", "plant/1/state", "plant/+/state"], 2);
    await seesColumn(tab, [HOSTILE, "hall-PUMP-9", "hall-Pump-10"]);
    await tab.sees("in the group workers");
    await assertAccessible(tab, "the subscribers");
    const listed = cluster.cli("subscription", "list", "--tenant", "find", "--topic", "other/x", "-o", "json");
    assert.equal(JSON.parse(listed).length, 1);
  });

  it("sorts a table, and says so if that leaves out other pages", async () => {
    const { tab } = shared;
    await tab.visit("t/find/clients?search=hall", "hall-PUMP-9");
    await tab.click("Client id");
    await tab.click("Client id");
    await seesColumn(tab, ["hall-Pump-10", "hall-PUMP-9"]);
    assert.doesNotMatch(await tab.innerText("main"), /Sorting applies/);
    await tab.visit("t/find/clients?after=a", "Sorting applies only to the 2 rows on this page");
    await seesColumn(tab, ["hall-Pump-10", "hall-PUMP-9"]);
    const show = await stage(tab);
    await tab.click("Name");
    await show("1.5 MiB", "–", "900 B", "2.0 KiB", "1,000 B");
    await seesColumn(tab, ["900 B", "1,000 B", "2.0 KiB", "1.5 MiB", "–"]);
  });

  it("refreshes a retained value, and deletes a subtree after it has counted it", async () => {
    const { cluster, tab } = shared;
    const retain = (topic, payload) => cluster.api("PUT", "/v1/tenants/find/retained/message", { topic, payload });
    for (const topic of ["site/a", "site/a/1", "site/a/2/x", "site/ab"]) await retain(topic, "old");
    await tab.visit("t/find/topics?topic=site/a", "old");
    await retain("site/a", `${"x".repeat(9000)}${HOSTILE}`);
    await tab.click("Show all");
    await tab.sees(HOSTILE, "dialog");
    await tab.click("Close", "dialog");
    await tab.click("Delete subtree");
    await tab.sees("Delete 3 retained messages?");
    await assertAccessible(tab, "the question");
    assert.equal(cluster.cli("retained", "count", "--tenant", "find"), "4 retained messages");
    await tab.click("Delete", "dialog");
    await tab.sees("This topic has no retained message");
    const { items } = await cluster.api("GET", "/v1/tenants/find/retained");
    assert.deepEqual(
      items.map((it) => it.topic),
      ["site/ab"],
    );
  });

  it("loses no click, focus, typed text or selection in a redraw", async () => {
    const { tab } = shared;
    const show = await stage(tab);
    const inRow = (name, label) => tab.getByRole("row", { name }).getByRole("button", { name: label });
    await inRow("third", "Mark").hover();
    await tab.mouse.down();
    await show("first", "second", "third");
    await tab.mouse.up();
    await seesColumn(tab, ["first", "second", "third"]);
    await tab.keyboard.down("Space");
    await show("third", "first");
    await tab.keyboard.up("Space");
    await seesColumn(tab, ["third", "first"]);
    assert.deepEqual(await tab.evaluate(() => window.clicked), ["third", "third"]);

    await inRow("first", "Ask").press("Enter");
    await show("first", "second");
    await tab.keyboard.press("Escape");
    await until("the focus is back", async () => (await focusedRow(tab)) === "first", 30);
    await show("second", "third");
    assert.equal(await focusedRow(tab), undefined, "the focus does not move to another row");

    await tab.getByLabel("Note").pressSequentially("ac");
    await tab.keyboard.press("ArrowLeft");
    await show("second", "fourth");
    await tab.keyboard.type("b");
    assert.equal(await tab.getByLabel("Note").inputValue(), "abc");

    await tab.getByText("fourth").selectText();
    await show("first", "fourth");
    await seesColumn(tab, ["first", "fourth"]);
    await show("first", "fifth");
    await seesColumn(tab, ["first", "fourth"]);
    assert.equal(await tab.evaluate(() => String(getSelection())), "fourth");
    await tab.locator("h1").click();
    await seesColumn(tab, ["first", "fifth"]);
  });

  it("has a menu that fits a screen of 768 pixels, also for an operator with a tenant", async () => {
    const { tab } = shared;
    const size = tab.viewportSize();
    await tab.setViewportSize({ width: 1366, height: 768 });
    await tab.visit("t/find/why", "Name the topic");
    const menu = tab.getByRole("navigation");
    await menu.getByRole("group", { name: "Access" }).getByRole("link", { name: "Users" }).waitFor();
    assert.ok(await menu.evaluate((it) => it.scrollHeight <= it.clientHeight && it.clientHeight < innerHeight));
    await tab.click("Cluster", "nav");
    await menu.getByRole("link", { name: "Plans" }).click();
    await tab.sees("Named sets of quotas");
    await tab.setViewportSize(size);
  });

  it("says before the form that a feature is turned off", async (test) => {
    const plain = await Cluster.start(1, { hasSelfService: false });
    test.after(() => plain.stop());
    const settings = { RetainEnabled: false, SharedSubscriptionEnabled: false };
    await plain.api("POST", "/v1/tenants", { name: "small", settings });
    const tab = await open(shared.browser, plain.cli("console"));
    test.after(() => tab.context().close());
    for (const page of ["hosts", "authorities", "methods", "sinks"]) {
      await tab.visit(`t/small/${page}`, "self_service.enabled");
      assert.equal(await tab.getByRole("button", { name: /^Add/ }).count(), 0, page);
    }
    await assertAccessible(tab, "a feature that is off");
    await tab.visit("t/small/topics", "RetainEnabled");
    await tab.visit("t/small/groups", "SharedSubscriptionEnabled");
    await shared.tab.visit("t/find/sinks", "Add sink");
    assert.doesNotMatch(await shared.tab.innerText("main"), /self_service/);
  });
}
