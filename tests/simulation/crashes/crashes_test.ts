/**
 * Judges crash isolation by the whole table of events, with the traits of each broker, and against release 0.5.0.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "../../fixtures/harness.ts";
import { KINDS } from "./evidence.ts";
import { Fleet } from "./fleet.ts";
import { costOf, ROWS, supervise } from "./rows.ts";

/** The output of `table.ts` on 0.5.0. A backlog that was not gone after 1,000 s has too few crashes there. */
const [columns, ...lines] = readFileSync(new URL("costs_2e75915.txt", import.meta.url), "utf8")
  .trim().split("\n").map((line) => line.split(/ {2,}/));

function before(row: string, broker: string) {
  const cell = lines.find(([name]) => name === row)![columns!.indexOf(broker)]!;
  const [dead = NaN, crashes = NaN, seconds = NaN] = cell.split("/").map(Number);
  return { dead, crashes, seconds };
}

for (const [name, row] of Object.entries(ROWS)) {
  for (const [broker, kind] of Object.entries(KINDS)) {
    test(`${broker}: ${name}`, async () => {
      const [cost, old] = [await costOf(kind, row), before(name, broker)];
      const atMost = (field: keyof typeof cost, most: number) =>
        assert.ok(cost[field] <= most, `${field} is above ${most}: ${JSON.stringify(cost)}`);
      atMost("dead", old.dead);
      if (name === "1 eviction") atMost("seconds", old.seconds);
      if (/evictions, .* s$/.test(name)) {
        atMost("seconds", 99 * row.workMs / 1_000);
        // A new client waits five seconds. In a partition or a group, new messages wait behind the backlog.
        if (!kind.units) atMost("waited", 6 + 2 * row.workMs / 1_000);
      }
      if (name.endsWith("long jobs") && !kind.units) atMost("waited", 8);
      if (name.startsWith("release,") && !kind.maxDeliveries) atMost("dead", 0);
      if (!name.startsWith("poison")) return;
      atMost("dead", 0);
      atMost("seconds", 300);
      const alone = before("poison alone", broker).crashes;
      // Where a copy takes its place, the broker counts a poison message from 0 once more.
      const again = name.includes("200") ? kind.maxDeliveries ?? 0 : 0;
      atMost("crashes", alone + again + (name.includes("200") ? Math.ceil(Math.log2(200)) : 0));
    });
  }
}

const QUEUES = ["default", "mails", "videos"];

for (const [broker, kind] of Object.entries(KINDS)) {
  for (const [poisonMs, workMs] of [[500, 40_000], [3_000, 5_000], [35_000, 50_000]] as const) {
    test(`${broker}: poison of ${poisonMs} ms spares the jobs of ${workMs} ms in other queues`, async () => {
      for (const poisoned of QUEUES) {
        const fleet = new Fleet(kind);
        for (const queue of QUEUES) {
          if (queue === poisoned) fleet.publish(1, poisonMs, { queue, isPoison: true });
          else fleet.publish(2, workMs, { queue });
        }
        supervise(fleet, 1, { queues: QUEUES });
        const { clock, jobs } = fleet;
        while (jobs.some(({ end }) => !end) && clock.elapsed() < 1e6) await clock.advance(5_000);
        assert.deepEqual({ ends: jobs.map(({ end }) => end?.as), crashes: fleet.crashes }, {
          ends: jobs.map(({ isPoison }) => isPoison ? "dead" : "handled"),
          crashes: before("poison alone", broker).crashes,
        });
      }
    });
  }
}
