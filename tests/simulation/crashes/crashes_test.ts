/**
 * Judges crash isolation by the whole table of events, with the traits of each broker, and against release 0.5.0.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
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
        await endsWithOnlyPoisonDead(fleet);
        assert.equal(fleet.crashes, before("poison alone", broker).crashes);
      }
    });
  }

  test(`${broker}: poison is found although it and its neighbours wait for their dead claims`, async () => {
    for (const jitter of [0.1, 0.5, 0.9]) {
      const fleet = new Fleet(kind);
      fleet.random = () => jitter;
      const store = new InMemoryStore({ clock: fleet.clock });
      fleet.equip = (bq, clock) => bq.use(idempotent(store, { clock }));
      fleet.publish(8, 800);
      fleet.publish(1, 400, { isPoison: true });
      fleet.publish(11, 800);
      supervise(fleet, 1);
      await endsWithOnlyPoisonDead(fleet);
      // A copy counts from 0, as in the table.
      const most = before("poison alone", broker).crashes + (kind.maxDeliveries ?? 0) +
        Math.ceil(Math.log2(20));
      assert.ok(fleet.crashes <= most, `${fleet.crashes} crashes`);
    }
  });

  // SQS and Service Bus dead-letter such a message themselves.
  if (!kind.maxDeliveries) {
    test(`${broker}: a hook that crashes too is called once`, async () => {
      const fleet = new Fleet(kind);
      let hooks = 0;
      fleet.hook = (kill) => (hooks++, kill(), new Promise(() => {}));
      fleet.publish(1, 400, { isPoison: true });
      supervise(fleet, 1);
      await endsWithOnlyPoisonDead(fleet);
      assert.deepEqual({ hooks, crashes: fleet.crashes }, {
        hooks: 1,
        crashes: before("poison alone", broker).crashes + 1,
      });
    });
  }

  // The other brokers count a crash for each message in the worker.
  if (["redis", "zset", "pulsar", "kafka"].includes(broker)) {
    test(`${broker}: kills do not convict a suspect that only waits for a claim`, async () => {
      const fleet = new Fleet(kind);
      const { clock } = fleet;
      const store = new InMemoryStore({ clock });
      fleet.equip = (bq, clock) => bq.use(idempotent(store, { clock, leaseMs: 200_000 }));
      fleet.publish(1, 10_000);
      for (let kills = 0; kills < 10; kills++) {
        const { bq, kill } = fleet.pod();
        void bq.run();
        await clock.advance(8_000);
        kill();
        await clock.advance(5_000);
      }
      supervise(fleet, 1);
      await endsWithOnlyPoisonDead(fleet);
    });
  }

  test(`${broker}: a long suspect, and one that waits for it, do not halt a third queue`, async () => {
    const fleet = new Fleet(kind);
    const { clock } = fleet;
    fleet.publish(1, 200_000, { queue: "videos" });
    fleet.publish(1, 20_000, { queue: "mails" });
    for (let left = kind.maxDeliveries ?? 5; left > 2; left--) {
      const { bq, kill } = fleet.pod();
      void bq.run({ queues: QUEUES });
      await clock.advance(8_000);
      kill();
      await clock.advance(5_000);
    }
    supervise(fleet, 1, { queues: QUEUES });
    await clock.advance(60_000);
    const [fresh] = fleet.publish(1, 10);
    await clock.advance(1_000);
    assert.equal(fresh!.end?.as, "handled");
  });
}

async function endsWithOnlyPoisonDead({ clock, jobs }: Fleet): Promise<void> {
  while (jobs.some(({ end }) => !end) && clock.elapsed() < 2e6) await clock.advance(5_000);
  assert.deepEqual(
    jobs.map(({ end }) => end?.as),
    jobs.map(({ isPoison }) => isPoison ? "dead" : "handled"),
  );
}
