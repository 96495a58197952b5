/**
 * The companion's counts of crashes: shared ones make a suspect, and only those alone raise its count.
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

/** A worker that has received the message. One that never settles has crashed. */
interface Holder {
  readonly crashes: number;
  runsAlone(): Promise<void>;
  settle(settlement: Settlement): Promise<unknown>;
}

/** Returns a function that redelivers one message to a new worker. `onSettle` runs when the broker gets a settle. */
function fleet(
  store: MemoryCompanionStore = new MemoryCompanionStore(),
): (onSettle?: () => Promise<unknown>) => Promise<Holder> {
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

test("two shared crashes make a suspect, and only a crash alone raises its count", async () => {
  const next = fleet();
  for (const count of [0, 0, 1, 1, 1]) assert.equal((await next()).crashes, count);
  for (const count of [2, 3]) {
    await (await next()).runsAlone();
    assert.equal((await next()).crashes, count);
  }
  await (await next()).settle({ kind: "ack" });
  assert.equal((await next()).crashes, 0);
});

test("requeues neither make a suspect nor clear one", async () => {
  const next = fleet();
  for (const count of [0, 0, 1]) {
    for (let n = 0; n < 5; n++) await (await next()).settle({ kind: "return" });
    assert.equal((await next()).crashes, count);
  }
});

test("requeues make no suspect while the store changes its counters without an answer", async () => {
  const store = new MemoryCompanionStore();
  const change = store.change.bind(store);
  store.change = (changes) => change(changes).then(() => Promise.reject(new Error("too late")));
  const next = fleet(store);
  for (let n = 0; n < 3; n++) await (await next()).settle({ kind: "return" });
  store.change = change;
  assert.equal((await next()).crashes, 0);
});

test("a run alone that ends in a requeue is no crash for a worker that gets the message at once", async () => {
  const next = fleet();
  await next();
  await next();
  let successor: Holder | undefined;
  const holder = await next(async () => successor = await next());
  await holder.runsAlone();
  await holder.settle({ kind: "return" });
  assert.equal(successor?.crashes, 1);
});
