// Opens the console in Chromium.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import axe from "axe-core";
import { chromium } from "playwright-core";

export const HOSTILE = `<img src=x onerror="alert(1)"><script>alert(2)</script>'"&amp;`;

/** Each page but those of objects.test.js, with a text that it shows once it has the data of `sample`. */
export const PAGES = [
  ["t/acme/overview", "TotalRetainTopics"],
  ["t/acme/problems", "plant/pump-8/pressure"],
  ["t/acme/why?topic=plant/hall-a/pump-1&to=billing-1", "subscription"],
  ["t/acme/clients", "archive-1"],
  ["t/acme/client?id=billing-1", "tariffs/night"],
  ["t/acme/topics?topic=plant/hall-a/pump-3", "pump-12"],
  ["t/acme/subscriptions?topic=plant/hall-a/pump-1", "archive-2"],
  ["t/acme/groups", "8 waiting"],
  ["t/acme/group?filter=$share/billing/readings/%23", "readings/6"],
  ["t/acme/trace", "No trace runs"],
  ["t/acme/mqtt", "User name"],
  ["t/acme/users", "plant/%c/#"],
  ["t/acme/passwords", "No user needs an old password"],
  ["t/acme/keys", "dashboard"],
  ["t/acme/usage", "From (UTC)"],
  ["t/acme/settings", "MaxInflight"],
  ["dashboard", "Nodes that answer"],
  ["tenants", "acme"],
  ["nodes", "zone-c"],
  ["keys", "root"],
  ["audit", "POST /v1/"],
];

export async function assertAccessible(tab, what) {
  await tab.evaluate(`window.axe || (() => { ${axe.source} })()`);
  const { violations } = await tab.evaluate(() => window.axe.run({ resultTypes: ["violations"] }));
  assert.deepEqual(
    violations.map((it) => `${what}: ${it.id} at ${it.nodes[0].html}`),
    [],
  );
}

/** Connects the topic explorer of a tenant. */
export async function explore(tab, tenant, user, password, filter = "#") {
  await tab.visit(`t/${tenant}/mqtt`, "User name");
  await tab.getByLabel("User name").fill(user);
  await tab.getByLabel("Password").fill(password);
  await tab.getByLabel("Topic filter").fill(filter);
  await tab.click("Connect");
}

export function launch() {
  const found = execFileSync("sh", ["-c", 'command -v "${CHROMIUM:-chromium}"'], { encoding: "utf8" });
  return chromium.launch({ executablePath: found.trim(), args: ["--disable-quic", "--no-proxy-server"] });
}

/**
 * A tab with cookies of its own. `tab.faults` collects exceptions and violations of the content security policy.
 * `tab.sees` waits for a text, and `tab.visit` opens a page and waits for its data.
 */
export async function open(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, ...options });
  context.setDefaultTimeout(30_000);
  const tab = await context.newPage();
  tab.faults = [];
  tab.on("pageerror", (error) => tab.faults.push(String(error)));
  tab.on("console", (line) => /Content Security|Trusted/.test(line.text()) && tab.faults.push(line.text()));
  tab.sees = (text, within = "body") =>
    tab
      .locator(within)
      .getByText(text)
      .filter({ visible: true })
      .first()
      .waitFor()
      .catch(async (error) => {
        throw new Error(`${text} is not in: ${(await tab.innerText("body")).slice(0, 3000)}`, { cause: error });
      });
  tab.click = (name, within = "main") => tab.locator(within).getByRole("button", { name, exact: true }).first().click();
  tab.visit = async (page, text) => {
    await tab.evaluate((hash) => {
      if (location.hash === hash) return;
      document.querySelector("main").replaceChildren();
      location.hash = hash;
    }, `#/${page}`);
    await tab.sees(text, "main");
    await tab.locator("[aria-busy]").first().waitFor({ state: "detached" });
  };
  await tab.goto(url);
  await tab.locator("h1").waitFor();
  return tab;
}
