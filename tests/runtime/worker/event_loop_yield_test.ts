/**
 * Tests that a loop of client calls does not starve timers (`internal/util/event_loop_yield.ts`).
 *
 * Calls on the memory transport, and calls that fail immediately, do no I/O. Unless they yield to
 * the event loop now and then, a loop that awaits them would run only microtasks.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { eventually, test } from "../../fixtures/harness.ts";
import { URN } from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

/** More attempts than a worker can make in one event-loop turn, however fast the machine is. */
const UNREACHABLE_ATTEMPTS = 500_000;

/** Awaits `call` in a tight loop, and returns true if a timer fires meanwhile. */
async function letsTimersRun(call: () => Promise<unknown>): Promise<boolean> {
  let hasTimerFired = false;
  const timer = setTimeout(() => hasTimerFired = true, 20);
  const startMs = performance.now();
  // Give up after 5 s, because the loop would never end if timers are starved.
  while (!hasTimerFired && performance.now() - startMs < 5_000) await call();
  clearTimeout(timer);
  return hasTimerFired;
}

test("a loop of publish(), size(), peek() or consume() on memory lets timers run", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: () => {} });
  bq.handle(URN, () => {});
  const calls: Record<string, () => Promise<unknown>> = {
    publish: () => bq.publish(URN, {}, { queue: "elsewhere" }),
    publishMany: () => bq.publishMany([{ message: URN, data: {}, queue: "elsewhere" }]),
    publishRaw: () => bq.publishRaw("elsewhere", new Uint8Array([1])),
    size: () => bq.size(),
    peek: () => Array.fromAsync(bq.peek()),
    consume: () => bq.consume({ waitMs: 0 }),
  };
  for (const [name, call] of Object.entries(calls)) {
    assert.equal(await letsTimersRun(call), true, `looping on ${name}() starved the timer`);
  }
  await bq.close();
});

test("a loop of calls that a disconnected transport rejects immediately lets timers run", async () => {
  const error = new Error("no connection");
  const refuse = () => Promise.reject(error);
  const transport = Object.assign(
    new ScriptedTransport({
      publish: (queue) =>
        queue === "rejects" ? refuse() : Promise.resolve([{ status: "failed", error }]),
    }),
    { size: refuse, peek: () => ({ [Symbol.asyncIterator]: () => ({ next: refuse }) }) },
  );
  const bq = new BabelQueue(transport, { onEvent: () => {} });
  const calls: Record<string, () => Promise<unknown>> = {
    "a failed outcome": () => bq.publish(URN, {}),
    "a rejected publish": () => bq.publish(URN, {}, { queue: "rejects" }),
    size: () => bq.size("shop"),
    peek: () => Array.fromAsync(bq.peek("shop")),
  };
  for (const [name, call] of Object.entries(calls)) {
    const hasTimerFired = await letsTimersRun(() => assert.rejects(call, /no connection/));
    assert.ok(hasTimerFired, `looping on ${name} starved the timer`);
  }
  await bq.close();
});

test("a handler that publishes in a loop on memory is aborted by its timeout", async () => {
  const bq = new BabelQueue(memory(), {
    deadLetter: true,
    maxAttempts: 1,
    handlerTimeoutMs: 100,
    onEvent: () => {},
  });
  let wasAborted = false;
  const handlerFinished = Promise.withResolvers<void>();
  bq.handle(URN, async (_, ctx) => {
    const startMs = performance.now();
    while (!ctx.signal.aborted && performance.now() - startMs < 5_000) {
      await ctx.publish(URN, {}, { queue: "elsewhere" });
    }
    wasAborted = ctx.signal.aborted;
    handlerFinished.resolve();
  });
  await bq.publish(URN, {});
  await bq.consume({ waitMs: 0 });
  await handlerFinished.promise;
  assert.equal(wasAborted, true);
  await bq.close();
});

test("a worker that keeps retrying a failing message on memory lets timers run", async () => {
  const bq = new BabelQueue(memory(), {
    deadLetter: true,
    maxAttempts: UNREACHABLE_ATTEMPTS,
    onEvent: () => {},
  });
  let attempts = 0;
  bq.handle(URN, () => {
    attempts++;
    throw attempts;
  });
  await bq.publish(URN, {});
  const running = bq.run();

  // `eventually` polls on a timer. If timers starve, it returns only after the last attempt.
  await eventually(() => attempts > 1);
  await Promise.all([bq.close(), running]);
  assert.ok(attempts < UNREACHABLE_ATTEMPTS, `no timer fired during ${attempts} attempts`);
});

test("run() waits 10 ms for a message when pollTimeoutMs is 0", async () => {
  const transport = new ScriptedTransport();
  const bq = new BabelQueue(transport, { deadLetter: true, pollTimeoutMs: 0, onEvent: () => {} });
  const stop = new AbortController();
  const waits: number[] = [];
  bq.use({
    name: "waits",
    subscription: (inner) =>
      Object.assign(inner, {
        receive(_max: number, waitMs: number) {
          waits.push(waitMs);
          stop.abort();
          return Promise.resolve([]);
        },
      }),
  });
  await bq.run({ signal: stop.signal });
  await bq.close();
  assert.deepEqual(waits, [10]);
});
