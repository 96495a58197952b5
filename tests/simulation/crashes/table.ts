/**
 * Prints the cost of each event on each broker: `deno run tests/simulation/crashes/table.ts [part of a row's name]`.
 * A cell has the healthy dead letters, the crashes, the seconds until the backlog is gone, and the longest wait of a new message.
 *
 * @module
 */

import { KINDS } from "./evidence.ts";
import { costOf, ROWS } from "./rows.ts";

function print(name: string, cells: string[]): void {
  console.log((name.padEnd(32) + cells.map((cell) => cell.padEnd(17)).join("")).trimEnd());
}

print("dead/crashes/seconds/waited", Object.keys(KINDS));
for (const [name, row] of Object.entries(ROWS)) {
  if (!name.includes(Deno.args[0] ?? "")) continue;
  const cells: string[] = [];
  for (const kind of Object.values(KINDS)) {
    cells.push(Object.values(await costOf(kind, row)).join("/"));
  }
  print(name, cells);
}
