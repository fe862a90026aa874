// Does the everyday jobs of operators and tenants in a browser against three nodes. Each file in jobs/ has the tests of
// one area. To run one area: node --test-name-pattern=health jobs.test.js

import assert from "node:assert/strict";
import { after, afterEach, before, describe } from "node:test";
import { launch, open } from "./browser.js";
import { Cluster } from "./cluster.js";
import { closeDevices } from "./devices.js";

/** The tests of health stop nodes, so they come last. */
const AREAS = ["diagnosis", "imports", "users", "roles", "search", "explorer", "groups", "health"];

/** `tab` is logged in as an admin of the cluster. Each area creates tenants of its own. */
const shared = { cluster: undefined, browser: undefined, tab: undefined };

describe("jobs", async () => {
  before(async () => {
    [shared.cluster, shared.browser] = await Promise.all([Cluster.start(3), launch()]);
    shared.tab = await open(shared.browser, shared.cluster.cli("console"));
    await shared.tab.sees("Log out");
  });

  afterEach(() => assert.deepEqual(shared.tab.faults.splice(0), []));

  after(async () => {
    closeDevices();
    await Promise.all([shared.browser?.close(), shared.cluster?.stop()]);
  });

  const files = await Promise.all(AREAS.map((area) => import(`./jobs/${area}.js`)));
  AREAS.forEach((area, at) => describe(area, () => files[at].default(shared)));
});
