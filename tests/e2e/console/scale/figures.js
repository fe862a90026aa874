// Takes and prints the figures of scale.js.

import { loadavg } from "node:os";

export const ROUNDS = 3;

export function report(what, values, unit, goal) {
  const worst = Math.max(...values);
  console.log(
    `${what}: ${values.map((it) => it.toFixed(1)).join(", ")} ${unit}${worst > goal ? `, above ${goal}` : ""}`,
  );
  if (worst > goal) process.exitCode = 1;
}

export async function timed(action) {
  const began = performance.now();
  await action();
  return performance.now() - began;
}

/** Runs a step and prints its duration. The CPU time and the load average show whether other work has slowed the step. */
export async function withCost(cluster, what, action) {
  const before = cluster.cpuSeconds();
  const figures = [(await timed(action)) / 1000, cluster.cpuSeconds() - before, loadavg()[0]];
  const [seconds, cpu, load] = figures.map((it) => it.toFixed(1));
  console.log(`${what}: ${seconds} s; CPU time of all nodes ${cpu} s; load average ${load}`);
}
