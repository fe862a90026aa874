// Takes and prints the figures of scale.js.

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
