/**
 * The time in which the process stands still does not count against a store.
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

/** Publishes and handles one message. One of its stores answers its first call only when the test says so. */
function waitingFor(kind: string) {
  const clock = stallingClock();
  const [asked, answer] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const late = <A extends unknown[], R>(call: (...given: A) => R) => (...given: A) =>
    (asked.resolve(), answer.promise.then(() => call(...given))) as never;
  const [timers, marks] = [new MemoryCompanionStore(), new InMemoryStore()];
  timers.put = late(timers.put.bind(timers));
  marks.claim = late(marks.claim.bind(marks));
  const take = late(() => ({ taken: 1, left: 1, waitMs: 0 }));
  const options: Record<string, BabelQueueOptions> = {
    "companion": { companion: defineCompanion(timers) },
    "rate limit": { rateLimit: { max: 2, perMs: 60_000, store: { take } } },
  };
  const failures: unknown[] = [];
  const bq = new BabelQueue(memory(), {
    ...options[kind],
    clock,
    deadLetter: true,
    onEvent(event) {
      const { message } = Object(event).error ?? event;
      if (/no response within/.test(message)) failures.push(event);
    },
  }).handle(URN, () => {});
  if (kind === "idempotency") bq.use(idempotent(marks, { clock }));
  const work = kind === "companion"
    ? bq.publish(URN, {}, { delayMs: 60_000, cancelable: true })
    : bq.publish(URN, {}).then(() => bq.run());
  work.catch(() => {});
  const end = async () => {
    answer.resolve();
    await clock.advance(0);
    await Promise.all([bq.close(), clock.advance(60_000)]);
  };
  return { clock, asked: asked.promise, failures, end };
}

for (
  const [kind, limitMs] of [["companion", 6_000], ["rate limit", 5_000], [
    "idempotency",
    10_000,
  ]] as const
) {
  test(`a stall of 12 s is no failure of the ${kind} store`, async () => {
    const { clock, asked, failures, end } = waitingFor(kind);
    await asked;
    await clock.stall(12_000);
    await clock.advance(100);
    await end();
    assert.deepEqual(failures, []);
  });

  test(`late timers do not put off the failure of a silent ${kind} store`, async () => {
    const { clock, asked, failures, end } = waitingFor(kind);
    await asked;
    await clock.advance(0);
    for (let ms = 0; ms < limitMs; ms += 1_000) {
      await clock.stall(1_000);
      await clock.advance(0);
    }
    const hasFailed = failures.length > 0;
    await end();
    assert.ok(hasFailed);
  });

  test(`a silent ${kind} store fails after ${limitMs} ms`, async () => {
    const { clock, asked, failures, end } = waitingFor(kind);
    await asked;
    await clock.advance(limitMs - 1);
    const before = failures.length > 0;
    await clock.advance(1);
    const after = failures.length > 0;
    await end();
    assert.deepEqual({ before, after }, { before: false, after: true });
  });
}
