/**
 * The child process of `compare_traces.ts`. It runs the simulation of one checkout, and writes each
 * seed's trace to a file of that name. Its arguments are the checkout, the output folder, the kind
 * of history, and the seeds.
 *
 * @module
 */

import { pathToFileURL } from "node:url";
import type * as history from "../../tests/simulation/history.ts";
import type { HistoryKind } from "../../tests/simulation/simulated_broker.ts";

const [checkout, folder, kind, ...seeds] = Deno.args;
const { simulate }: typeof history = await import(
  pathToFileURL(`${checkout}tests/simulation/history.ts`).href
);
for (const seed of seeds) {
  const { trace } = await simulate(Number(seed), true, kind as HistoryKind);
  // A stack trace names the checkout, which differs between the two sides.
  await Deno.writeTextFile(`${folder}/${seed}`, trace.join("\n").replaceAll(checkout!, ""));
}
