/**
 * Tests how the companion counts a message's crashes
 * (`features/companion/workers/crash_counts.ts`).
 *
 * A crash is _shared_ if any message in the worker may have caused it. Two shared crashes make a
 * message a _suspect_, which a worker runs alone. `crashes` is 1 for a suspect, plus the number of
 * its crashes while it ran alone.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import type { Delivery, Settlement, Subscription } from "@bq/core/transport";
import { CrashCounts } from "../../../features/companion/workers/crash_counts.ts";
import { MemoryCompanionStore } from "../../../features/companion/store/memory_store.ts";
import { StoreCalls } from "../../../features/companion/store/store_calls.ts";
import { withCompanion } from "../../../features/companion/subscription.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

/** A worker that has received the message. It counts as crashed unless it calls `settle`. */
interface ReceivingWorker {
  readonly crashes: number;
  runsAlone(): Promise<void>;
  settle(settlement: Settlement): Promise<unknown>;
}

/**
 * Returns a function that redelivers the same message to a new worker on each call. `onSettle` runs
 * when the broker receives that worker's settlement.
 */
function setUp(
  store: MemoryCompanionStore = new MemoryCompanionStore(),
): (onSettle?: () => Promise<unknown>) => Promise<ReceivingWorker> {
  const { signal } = new AbortController();
  const host = { clock: systemClock, closing: signal, emit: () => {} };
  return async (onSettle = () => Promise.resolve()) => {
    const calls = new StoreCalls(store, host as never);
    const delivery: Delivery = {
      queue: "orders",
      body: bytes("{}"),
      headers: {},
      counting: {},
      redelivered: true,
    };
    const source: Partial<Subscription> = {
      receive: () => Promise.resolve([delivery]),
      settle: () => [onSettle().then(() => "settled")],
    };
    const subscription = withCompanion(source as Subscription, {
      retries: { write: () => undefined } as never,
      crashes: new CrashCounts(calls, systemClock, "orders"),
      receiving: signal,
      due: undefined,
    });
    await subscription.receive(1, 0);
    return {
      crashes: delivery.crashes ?? 0,
      runsAlone: () => subscription.runsAlone!(delivery),
      settle: (settlement) => subscription.settle([{ delivery, settlement }])[0]!,
    };
  };
}

test("two shared crashes make a message a suspect, and then only crashes while it runs alone count", async () => {
  const redeliver = setUp();
  const counts: number[] = [];
  for (let n = 0; n < 5; n++) counts.push((await redeliver()).crashes);
  assert.deepEqual(counts, [0, 0, 1, 1, 1]);

  // Two workers crash while the message runs alone.
  for (const count of [2, 3]) {
    await (await redeliver()).runsAlone();
    assert.equal((await redeliver()).crashes, count);
  }

  // An acknowledgement resets the count.
  await (await redeliver()).settle({ kind: "ack" });
  assert.equal((await redeliver()).crashes, 0);
});

test("requeues between crashes neither raise nor reset the crash count", async () => {
  const redeliver = setUp();
  const counts: number[] = [];
  for (let crash = 0; crash < 3; crash++) {
    for (let n = 0; n < 5; n++) await (await redeliver()).settle({ kind: "return" });
    counts.push((await redeliver()).crashes);
  }
  assert.deepEqual(counts, [0, 0, 1]);
});

test("requeues do not make a message a suspect if the store applies each change but its reply is lost", async () => {
  const store = new MemoryCompanionStore();
  const change = store.change.bind(store);
  store.change = (changes) => change(changes).then(() => Promise.reject(new Error("too late")));
  const redeliver = setUp(store);
  for (let n = 0; n < 3; n++) await (await redeliver()).settle({ kind: "return" });
  store.change = change;
  assert.equal((await redeliver()).crashes, 0);
});

test("requeuing a suspect that ran alone adds no crash, even if another worker receives it immediately", async () => {
  const redeliver = setUp();
  // Two shared crashes make the message a suspect.
  await redeliver();
  await redeliver();

  // The successor receives the message before the broker has confirmed the requeue.
  let successor: ReceivingWorker | undefined;
  const worker = await redeliver(async () => {
    successor = await redeliver();
  });
  await worker.runsAlone();
  await worker.settle({ kind: "return" });
  assert.equal(successor?.crashes, 1);
});
