// How fast each page opens in a large cluster, and what open consoles cost the nodes.

import { setTimeout as sleep } from "node:timers/promises";
import { PAGES, open } from "../browser.js";
import { each, fleet, sample } from "../devices.js";
import { ROUNDS, report, timed } from "./figures.js";

const [CONSOLES, SECONDS] = [50, 30];

async function populate(cluster, scaled) {
  const gateway = await sample(cluster);
  await cluster.api("PATCH", "/v1/tenants/acme", { quotas: { TotalRetainTopics: 200_000 } });
  const tenants = Array.from({ length: scaled(10_000) }, (_, at) => [`tenant-${at}`, {}]);
  await cluster.api("POST", "/v1/state/apply", { tenants: Object.fromEntries(tenants) });
  await each(
    scaled(100_000),
    (at) => gateway.publishAsync(`site-${at % 200}/meter-${at}`, "21.5", { qos: 1, retain: true }),
    100,
  );
  await fleet(cluster.nodes, "acme", scaled(15_000));
  await sleep(10_000);
}

async function measureFirstPage(cluster, browser) {
  const [firsts, sizes] = [[], []];
  let tab;
  for (let round = 0; round < ROUNDS; round++) {
    await tab?.context().close();
    tab = await open(browser, cluster.cli("console", "--tenant", "acme"));
    await tab.sees("TotalRetainTopics");
    firsts.push(await tab.evaluate(() => performance.now()));
    sizes.push(
      await tab.evaluate(() => performance.getEntries().reduce((sum, it) => sum + (it.transferSize ?? 0), 0) / 1000),
    );
  }
  report("the first page shows data after", firsts, "ms", 1000);
  report("the first page loads", sizes, "KB", 150);

  await tab.context().close();
}

/** The requests that a page repeats by itself within SECONDS, each with its time. */
async function recordRequests({ cluster, browser }, [page, text]) {
  const own = await open(browser, cluster.cli("console"));
  await own.visit(page, text);
  const [requests, began] = [[], performance.now()];
  own.on("request", (request) => requests.push({ url: request.url(), at: performance.now() - began }));
  await sleep(SECONDS * 1000 + 1000);
  await own.context().close();
  return { page, requests };
}

/** The share of a core that the nodes take in all while this many consoles send these requests. */
async function percent(cluster, requests, consoles, headers) {
  const [before, began] = [cluster.cpuSeconds(), performance.now()];
  const repeat = async ({ url, at }, offset) => {
    await sleep((at + offset) % (SECONDS * 1000));
    const response = await fetch(url, { headers });
    await response.arrayBuffer();
    if (!response.ok) throw new Error(`${url}: ${response.status}`);
  };
  const sent = Array.from({ length: consoles }, (_, number) => requests.map((it) => repeat(it, number * 397)));
  await Promise.all([...sent.flat(), sleep(SECONDS * 1000)]);
  return (100_000 * (cluster.cpuSeconds() - before)) / (performance.now() - began);
}

export default async function ({ cluster, browser, scaled }) {
  await populate(cluster, scaled);
  await measureFirstPage(cluster, browser);
  const tab = await open(browser, cluster.cli("console"));
  const pages = [...PAGES, ["t/acme/clients?search=r-0001", "meter-00012"], ["t/acme/topics?below=site-7", "meter-7"]];
  const times = pages.map(() => []);
  for (let round = 0; round < ROUNDS; round++) {
    for (const [at, [page, text]] of pages.entries()) times[at].push(await timed(() => tab.visit(page, text)));
  }
  pages.forEach(([page], at) => report(page, times[at], "ms", 1000));

  // 50 browsers would take both cores themselves, so one browser's requests are repeated with its cookie.
  const [{ name, value }] = await tab.context().cookies();
  const headers = { Cookie: `${name}=${value}`, "X-BifRust-Console": "1" };
  const recorded = await Promise.all(PAGES.map((page) => recordRequests({ cluster, browser }, page)));
  await tab.context().close();
  const idle = await percent(cluster, [], 0, headers);
  console.log(`without consoles, the three nodes take ${idle.toFixed(1)} % of a core`);
  for (const { page, requests } of recorded.filter((it) => it.requests.length)) {
    report(
      `${CONSOLES} consoles on ${page} add`,
      [(await percent(cluster, requests, CONSOLES, headers)) - idle],
      "% of a core",
      5,
    );
  }
}
