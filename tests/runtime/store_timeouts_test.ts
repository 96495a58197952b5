/**
 * Tests the timeouts of store calls when the process stalls (`internal/util/timeouts.ts`,
 * `features/idempotency/claims.ts`).
 *
 * During a _stall_, time passes but no timer fires, as when the event loop is blocked. The store is
 * not at fault, so a stall must not use up its timeout.
 *
 * @module
 * @level unit
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

/** A fake clock whose timers fire only when a stall is over. */
function stallingClock() {
  const inner = fakeClock();
  let stalled = Promise.resolve();
  return {
    ...inner,
    sleep: (ms: number, signal?: AbortSignal) => inner.sleep(ms, signal).then(() => stalled),
    stall: (ms: number) => stalled = inner.advance(ms),
  };
}

/**
 * Starts a publish or a delivery that calls the given kind of store. The store does not respond
 * until `respondAndClose()`. `timeoutEvents` collects the events that report a timeout.
 */
function startStoreCall(kind: string) {
  const clock = stallingClock();
  const called = Promise.withResolvers<void>();
  const mayRespond = Promise.withResolvers<void>();
  const withholdResponse = <A extends unknown[], R>(call: (...args: A) => R) => (...args: A) => {
    called.resolve();
    return mayRespond.promise.then(() => call(...args)) as never;
  };
  const companionStore = new MemoryCompanionStore();
  const idempotencyStore = new InMemoryStore();
  companionStore.replace = withholdResponse(companionStore.replace.bind(companionStore));
  idempotencyStore.claim = withholdResponse(idempotencyStore.claim.bind(idempotencyStore));
  const take = withholdResponse(() => ({ taken: 1, left: 1, waitMs: 0 }));
  const options: Record<string, BabelQueueOptions> = {
    "companion": { companion: defineCompanion(companionStore) },
    "rate limit": { rateLimit: { max: 2, perMs: 60_000, store: { take } } },
  };
  const timeoutEvents: unknown[] = [];
  const bq = new BabelQueue(memory(), {
    ...options[kind],
    clock,
    deadLetter: true,
    onEvent(event) {
      const { message } = Object(event).error ?? event;
      if (/no response within/.test(message)) timeoutEvents.push(event);
    },
  }).handle(URN, () => {});
  if (kind === "idempotency") bq.use(idempotent(idempotencyStore, { clock }));
  const work = kind === "companion"
    ? bq.publish(URN, {}, { delayMs: 60_000, cancelable: true })
    : bq.publish(URN, {}).then(() => bq.run());
  work.catch(() => {});
  const respondAndClose = async () => {
    mayRespond.resolve();
    await clock.advance(0);
    await Promise.all([bq.close(), clock.advance(60_000)]);
  };
  return { clock, storeCalled: called.promise, timeoutEvents, respondAndClose };
}

const STORES = [
  // `CALL_TIMEOUT_MS` plus `ABORT_GRACE_MS`, in `features/companion/store/store_calls.ts`.
  { kind: "companion", timeoutMs: 6_000 },
  // `STORE_TIMEOUT_MS` in `runtime/limits/shared_limit.ts`.
  { kind: "rate limit", timeoutMs: 5_000 },
  // The default of the option `storeTimeoutMs`.
  { kind: "idempotency", timeoutMs: 10_000 },
];

for (const { kind, timeoutMs } of STORES) {
  test(`a stall longer than the timeout does not fail a call to the ${kind} store`, async () => {
    const { clock, storeCalled, timeoutEvents, respondAndClose } = startStoreCall(kind);
    await storeCalled;
    await clock.stall(12_000);
    await clock.advance(100);
    await respondAndClose();
    assert.deepEqual(timeoutEvents, []);
  });

  test(`repeated 1 s stalls do not postpone the timeout of the ${kind} store`, async () => {
    const { clock, storeCalled, timeoutEvents, respondAndClose } = startStoreCall(kind);
    await storeCalled;
    await clock.advance(0);
    for (let ms = 0; ms < timeoutMs; ms += 1_000) {
      await clock.stall(1_000);
      await clock.advance(0);
    }
    const hasFailed = timeoutEvents.length > 0;
    await respondAndClose();
    assert.ok(hasFailed, `no timeout was reported within ${timeoutMs} ms`);
  });

  test(`an unresponsive ${kind} store times out after ${timeoutMs} ms`, async () => {
    const { clock, storeCalled, timeoutEvents, respondAndClose } = startStoreCall(kind);
    await storeCalled;
    await clock.advance(timeoutMs - 1);
    const failedEarly = timeoutEvents.length > 0;
    await clock.advance(1);
    const failedOnTime = timeoutEvents.length > 0;
    await respondAndClose();
    assert.deepEqual({ failedEarly, failedOnTime }, { failedEarly: false, failedOnTime: true });
  });
}
