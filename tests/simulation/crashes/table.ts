/**
 * Prints the cost of each crash scenario in `rows.ts` on each broker:
 * `deno run tests/simulation/crashes/table.ts [part of a row's name]`.
 *
 * A cell shows the healthy messages that were dead-lettered, the crashes, the seconds until the
 * backlog cleared, and the longest wait of a new message in seconds.
 *
 * @module
 */

import { BROKER_MODELS } from "./evidence.ts";
import { measureCost, SCENARIOS } from "./rows.ts";

function printRow(name: string, cells: string[]): void {
  console.log((name.padEnd(32) + cells.map((cell) => cell.padEnd(17)).join("")).trimEnd());
}

printRow("dead/crashes/seconds/waited", Object.keys(BROKER_MODELS));
for (const [name, scenario] of Object.entries(SCENARIOS)) {
  if (!name.includes(Deno.args[0] ?? "")) continue;
  const cells: string[] = [];
  for (const model of Object.values(BROKER_MODELS)) {
    cells.push(Object.values(await measureCost(model, scenario)).join("/"));
  }
  printRow(name, cells);
}
