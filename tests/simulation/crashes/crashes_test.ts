/**
 * Tests crash isolation (`runtime/isolation/`) on a model of each broker. A worker must find the
 * message that crashes it (called _poison_ here) without dead-lettering healthy messages or
 * delaying them for long. A _suspect_ is a message that may have crashed a worker.
 *
 * `fleet.publish(count, workMs)` adds messages whose handlers run for `workMs`, and
 * `supervise(fleet, 1)` keeps one worker process (a _pod_) running by replacing it after a crash.
 *
 * The first tests run each scenario of `rows.ts`, and check its `Cost` (dead-lettered healthy
 * messages, crashes, time to clear the backlog, longest wait) against `budgets.txt` or a bound.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { test } from "../../fixtures/harness.ts";
import { BROKER_MODELS } from "./evidence.ts";
import { Fleet } from "./fleet.ts";
import { measureCost, SCENARIOS, supervise } from "./rows.ts";

/**
 * `budgets.txt` is the saved output of `table.ts`. A scenario is cut off after 1,000 s, so a cell
 * whose backlog had not cleared by then understates the crashes.
 */
const [columns, ...rows] = readFileSync(new URL("budgets.txt", import.meta.url), "utf8")
  .trim().split("\n").map((line) => line.split(/ {2,}/));

function budgetOf(rowName: string, broker: string) {
  const cell = rows.find(([name]) => name === rowName)![columns!.indexOf(broker)]!;
  const [dead = NaN, crashes = NaN, seconds = NaN] = cell.split("/").map(Number);
  return { dead, crashes, seconds };
}

for (const [name, scenario] of Object.entries(SCENARIOS)) {
  for (const [broker, model] of Object.entries(BROKER_MODELS)) {
    test(`${broker}: the cost of recovering from '${name}' stays within its limits`, async () => {
      const cost = await measureCost(model, scenario);
      const budget = budgetOf(name, broker);
      const assertAtMost = (field: keyof typeof cost, limit: number) =>
        assert.ok(cost[field] <= limit, `${field} is above ${limit}: ${JSON.stringify(cost)}`);

      // A limit that is neither from `budgets.txt` nor explained below is only a margin.
      assertAtMost("dead", budget.dead);
      if (name === "1 eviction") assertAtMost("seconds", budget.seconds);
      if (/evictions, .* s$/.test(name)) {
        assertAtMost("seconds", 99 * scenario.workMs / 1_000);
        // A new client waits five seconds before it runs suspects. With partitions or groups, new
        // messages also wait for the backlog, so their wait is not checked.
        if (!model.units) assertAtMost("waited", 6 + 2 * scenario.workMs / 1_000);
      }
      if (name.endsWith("long jobs") && !model.units) assertAtMost("waited", 8);
      if (name.startsWith("release,") && !model.maxDeliveries) assertAtMost("dead", 0);

      if (!name.startsWith("poison")) return;
      assertAtMost("dead", 0);
      assertAtMost("seconds", 300);
      let maxCrashes = budgetOf("poison alone", broker).crashes;
      if (name.includes("200")) {
        // If the poison message is requeued as a copy, the broker counts its deliveries from 0
        // again. Also allow log2(200) crashes for finding it among 200 suspects.
        maxCrashes += (model.maxDeliveries ?? 0) + Math.ceil(Math.log2(200));
      }
      assertAtMost("crashes", maxCrashes);
    });
  }
}

const QUEUES = ["default", "mails", "videos"];

/** How long the poison runs before it crashes the worker, and how long a healthy message runs. */
const HANDLER_DURATIONS = [
  { poisonMs: 500, workMs: 40_000 },
  { poisonMs: 3_000, workMs: 5_000 },
  { poisonMs: 35_000, workMs: 50_000 },
];

for (const [broker, model] of Object.entries(BROKER_MODELS)) {
  for (const { poisonMs, workMs } of HANDLER_DURATIONS) {
    for (const poisonedQueue of QUEUES) {
      test(`${broker}: poison that crashes after ${poisonMs} ms in '${poisonedQueue}' is dead-lettered, and ${workMs} ms messages in other queues are handled`, async () => {
        const fleet = new Fleet(model);
        for (const queue of QUEUES) {
          if (queue === poisonedQueue) fleet.publish(1, poisonMs, { queue, isPoison: true });
          else fleet.publish(2, workMs, { queue });
        }
        supervise(fleet, 1, { queues: QUEUES });
        await assertOnlyPoisonIsDead(fleet);
        assert.equal(fleet.crashes, budgetOf("poison alone", broker).crashes);
      });
    }
  }

  for (const jitter of [0.1, 0.5, 0.9]) {
    test(`${broker}: only poison is dead-lettered when messages wait for a dead worker's idempotency claims (jitter ${jitter})`, async () => {
      const fleet = new Fleet(model);
      fleet.random = () => jitter;
      const store = new InMemoryStore({ clock: fleet.clock });
      fleet.addPlugins = (bq, clock) => bq.use(idempotent(store, { clock }));
      fleet.publish(8, 800);
      fleet.publish(1, 400, { isPoison: true });
      fleet.publish(11, 800);
      supervise(fleet, 1);
      await assertOnlyPoisonIsDead(fleet);
      // Allow for a copy whose delivery count restarts at 0, and for a search among 20 suspects.
      const maxCrashes = budgetOf("poison alone", broker).crashes + (model.maxDeliveries ?? 0) +
        Math.ceil(Math.log2(20));
      assert.ok(
        fleet.crashes <= maxCrashes,
        `${fleet.crashes} crashes, but at most ${maxCrashes} are allowed`,
      );
    });
  }

  // SQS and Service Bus are skipped, because they dead-letter such a message themselves.
  if (!model.maxDeliveries) {
    test(`${broker}: an onFinalFailure hook that also crashes the worker is called only once`, async () => {
      const fleet = new Fleet(model);
      let hookCalls = 0;
      fleet.hook = (kill) => {
        hookCalls++;
        kill();
        return new Promise(() => {});
      };
      fleet.publish(1, 400, { isPoison: true });
      supervise(fleet, 1);
      await assertOnlyPoisonIsDead(fleet);
      assert.equal(hookCalls, 1);
      // The hook adds one crash to those that the handler causes.
      assert.equal(fleet.crashes, budgetOf("poison alone", broker).crashes + 1);
    });
  }

  // The other brokers count a crash against every message that the worker holds.
  if (["redis", "zset", "pulsar", "kafka"].includes(broker)) {
    test(`${broker}: a healthy suspect is still handled if workers are killed while it waits for an idempotency claim`, async () => {
      const fleet = new Fleet(model);
      const { clock } = fleet;
      const store = new InMemoryStore({ clock });
      fleet.addPlugins = (bq, clock) => bq.use(idempotent(store, { clock, leaseMs: 200_000 }));
      fleet.publish(1, 10_000);
      // The first pod dies while it holds the claim, whose 200 s lease outlasts all ten kills.
      for (let kills = 0; kills < 10; kills++) {
        const { bq, kill } = fleet.createPod();
        void bq.run();
        await clock.advance(8_000);
        kill();
        await clock.advance(5_000);
      }
      supervise(fleet, 1);
      await assertOnlyPoisonIsDead(fleet);
    });
  }

  test(`${broker}: a third queue keeps running while one suspect waits for another, long-running suspect`, async () => {
    const fleet = new Fleet(model);
    const { clock } = fleet;
    fleet.publish(1, 200_000, { queue: "videos" });
    fleet.publish(1, 20_000, { queue: "mails" });
    // Crash until two deliveries remain, or 3 times without `maxDeliveries`. That makes both
    // messages suspects, except on a quorum queue, whose threshold is higher.
    for (let deliveriesLeft = model.maxDeliveries ?? 5; deliveriesLeft > 2; deliveriesLeft--) {
      const { bq, kill } = fleet.createPod();
      void bq.run({ queues: QUEUES });
      await clock.advance(8_000);
      kill();
      await clock.advance(5_000);
    }
    supervise(fleet, 1, { queues: QUEUES });
    await clock.advance(60_000);

    // The new message goes to the third queue, "default".
    const [newMessage] = fleet.publish(1, 10);
    await clock.advance(1_000);
    assert.equal(newMessage!.end?.as, "handled");
  });
}

/** Runs for up to 2,000 s, then checks that poison was dead-lettered and the rest was handled. */
async function assertOnlyPoisonIsDead({ clock, jobs }: Fleet): Promise<void> {
  while (jobs.some(({ end }) => !end) && clock.elapsed() < 2e6) await clock.advance(5_000);
  assert.deepEqual(
    jobs.map(({ end }) => end?.as),
    jobs.map(({ isPoison }) => isPoison ? "dead" : "handled"),
  );
}
