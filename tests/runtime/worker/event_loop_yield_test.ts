/**
 * Tests that busy loops yield to the event loop.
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

/** More rounds than one turn of the event loop can take, however fast. */
const ENDLESS = 500_000;

/** Checks whether a timer runs while something goes round and round without ever waiting. */
async function letsTimersRun(round: () => Promise<unknown>): Promise<boolean> {
  let ran = false;
  const timer = setTimeout(() => ran = true, 20);
  const start = performance.now();
  // A look at the time ends what would go on forever.
  while (!ran && performance.now() - start < 5_000) await round();
  clearTimeout(timer);
  return ran;
}

test("a loop of publish(), size(), peek() or consume() on memory lets timers run", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: () => {} });
  bq.handle(URN, () => {});
  const rounds: Record<string, () => Promise<unknown>> = {
    publish: () => bq.publish(URN, {}, { queue: "elsewhere" }),
    publishMany: () => bq.publishMany([{ message: URN, data: {}, queue: "elsewhere" }]),
    publishRaw: () => bq.publishRaw("elsewhere", new Uint8Array([1])),
    size: () => bq.size(),
    peek: () => Array.fromAsync(bq.peek()),
    consume: () => bq.consume({ waitMs: 0 }),
  };
  for (const [name, round] of Object.entries(rounds)) {
    assert.equal(await letsTimersRun(round), true, name);
  }
  await bq.close();
});

test("a loop of calls that a disconnected transport refuses at once lets timers run", async () => {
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
  const rounds: Record<string, () => Promise<unknown>> = {
    "a failed outcome": () => bq.publish(URN, {}),
    "a rejected publish": () => bq.publish(URN, {}, { queue: "rejects" }),
    size: () => bq.size("shop"),
    peek: () => Array.fromAsync(bq.peek("shop")),
  };
  for (const [name, round] of Object.entries(rounds)) {
    assert.ok(await letsTimersRun(() => assert.rejects(round, /no connection/)), name);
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
  let aborted = false;
  const { promise, resolve } = Promise.withResolvers<void>();
  bq.handle(URN, async (_, ctx) => {
    const start = performance.now();
    while (!ctx.signal.aborted && performance.now() - start < 5_000) {
      await ctx.publish(URN, {}, { queue: "elsewhere" });
    }
    aborted = ctx.signal.aborted;
    resolve();
  });
  await bq.publish(URN, {});
  await bq.consume({ waitMs: 0 });
  await promise;
  assert.equal(aborted, true);
  await bq.close();
});

test("a worker whose message fails again and again on memory lets timers run", async () => {
  const bq = new BabelQueue(memory(), {
    deadLetter: true,
    maxAttempts: ENDLESS,
    onEvent: () => {},
  });
  let attempts = 0;
  bq.handle(URN, () => {
    throw ++attempts;
  });
  await bq.publish(URN, {});
  const running = bq.run();
  await eventually(() => attempts > 1);
  await Promise.all([bq.close(), running]);
  assert.ok(attempts < ENDLESS);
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
