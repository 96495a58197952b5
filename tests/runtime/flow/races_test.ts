/**
 * The control of the flow where two things meet: a pause and a stop, a limit and an end, a batch and its plugins.
 *
 * @module
 * @level unit
 * @portable long
 */

import { DependencyError, RateLimitError } from "@bq/core";
import type { Delivery } from "@bq/core/transport";
import assert from "node:assert/strict";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  latch,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { withFlow } from "./fixture.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

const grant = { taken: 100, left: 100, waitMs: 0 };

test("handlers from before and after a pause that end together settle on their own subscriptions", () =>
  withFlow({ concurrency: 2 }, async ({ bq, clock, put, start }) => {
    const [both, settled] = [latch(), [] as number[]];
    let subscriptions = 0;
    bq.use({
      name: "counting",
      subscription(inner) {
        const number = ++subscriptions;
        return {
          maxConcurrentReceives: 1,
          receive: (max, waitMs) => inner.receive(max, waitMs),
          settle(batch) {
            settled.push(...batch.map(() => number));
            return inner.settle(batch);
          },
          close: (options) => inner.close(options),
        };
      },
    });
    bq.handle(URN, () => both.opened);
    await put(1);
    await start();
    bq.pause();
    await clock.advance(0);
    bq.resume();
    await put(1);
    await clock.advance(0);
    both.open();
    await clock.advance(0);
    assert.deepEqual(settled, [2, 1]);
  }));

test("a receive that answers during a pause has its messages returned before its subscription closes", () => {
  const answer = Promise.withResolvers<Delivery[]>();
  const transport = new ScriptedTransport({ receive: () => answer.promise });
  return withClient({ transport }, async ({ bq, clock }) => {
    transport.script.settle = () => void transport.log.push("settle");
    bq.handle(URN, () => {});
    void bq.run();
    await clock.advance(0);
    bq.pause();
    await clock.advance(0);
    answer.resolve([transport.put("elsewhere")]);
    await clock.advance(0);
    assert.deepEqual(transport.log, ["subscribe shop", "settle", "unsubscribe shop"]);
  });
});

test("a listener that pauses all queues during a resume of all has the last word", () =>
  withFlow({}, async ({ bq, start }) => {
    bq.handle(URN, () => {});
    await start({ queues: ["a", "b"] });
    bq.pause();
    let again = 1;
    bq.use({
      name: "again",
      event: ({ type }) => void (type === "resumed" && again-- && bq.pause()),
    });
    bq.resume();
    assert.deepEqual(bq.health().queues.map(({ state }) => state), ["paused", "paused"]);
  }));

test("where each return counts, a failed probe waits in the worker until the circuit closes", () => {
  const policy = { returnCounts: true, retryDelay: { kind: "local" } } as const;
  const transport = new ScriptedTransport({}, { policy });
  const circuitBreaker = { window: 1, openMs: 1_000 };
  const retry = { baseMs: 0, maxLocalDelayMs: 10 };
  return withClient({ transport, circuitBreaker, retry }, async ({ bq, clock }) => {
    let calls = 0;
    bq.handle(URN, () => {
      if (++calls <= 2) throw new Error("down");
    });
    for (let i = 0; i < 3; i++) transport.put("shop");
    void bq.run();
    await clock.advance(2_000);
    assert.deepEqual([calls, transport.settlements], [2, ["retry"]]);
    bq.resume();
    await clock.advance(0);
    assert.deepEqual(transport.settlements, ["retry", "ack", "ack"]);
  });
});

test("where each return counts, no message goes back for a Retry-After", async () => {
  for (const pauseMs of [1_000, 3_600_000]) {
    const transport = new ScriptedTransport({}, { policy: { returnCounts: true } });
    const concurrency = { perKey: 1, key: (): string => "one" };
    await withClient({ transport, concurrency }, async ({ bq, clock }) => {
      let calls = 0;
      bq.handle(URN, async () => {
        await clock.sleep(10);
        if (++calls === 1) throw new RateLimitError(pauseMs);
      });
      for (let i = 0; i < 3; i++) transport.put("shop");
      void bq.run();
      await clock.advance(pauseMs);
      assert.deepEqual([calls, transport.settlements], [1, []]);
      await clock.advance(100);
      assert.deepEqual([calls, transport.settlements], [4, ["ack", "ack", "ack"]]);
    });
  }
});

test("consume() that has received its maximum gives up on a store that stays down", () =>
  withFlow({}, async ({ bq, clock, put }) => {
    let calls = 0;
    const store = {
      take: () => calls++ ? Promise.reject(new Error("down")) : Promise.resolve(grant),
    };
    bq.handle(URN, () => {});
    await put("a");
    const counts = bq.consume({
      maxMessages: 1,
      concurrency: { perKey: 1, key: ({ data }) => data.tenant },
      rateLimit: { max: 1, perMs: 1_000, store },
    });
    let returned = 0;
    void counts.then((all) => returned = all.returned);
    await clock.advance(40_000);
    assert.equal(returned, 1);
  }));

test("pushed work does not wait for the limit of a key for longer than maxLocalDelayMs", () => {
  const key = (): string => "one";
  const flow = { concurrency: { perKey: 1, key }, rateLimit: { max: 1, perMs: 3_600_000, key } };
  const transport = new ScriptedTransport();
  return withClient({ transport, ...flow }, async ({ bq, clock }) => {
    bq.handle(URN, () => {});
    await bq.connect();
    for (let i = 0; i < 2; i++) transport.put("shop", DEFAULT_BODY);
    void bq.internals.consumeFrom(transport, { maxMessages: 2 });
    await clock.advance(0);
    assert.deepEqual(transport.settlements, ["ack", "return"]);
  });
});

test("pushed work counts in the limits of a run on its queue", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const source = new ScriptedTransport();
    let calls = 0;
    bq.handle(URN, () => void calls++);
    await start({ rateLimit: { max: 1, perMs: 1_000 } });
    source.put("shop");
    await source.open({ clock } as never);
    await advanceUntilSettled(bq.internals.consumeFrom(source, { maxMessages: 1 }), clock);
    await put(1);
    await clock.advance(0);
    assert.equal(calls, 1);
  }));

test("a grant is not used after it has waited for a request that hangs", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    let [hangs, calls] = [true, 0];
    const take = (name: string) =>
      hangs && name.endsWith("/b") ? hangForever<never>() : Promise.resolve(grant);
    bq.handleBatch(URN, (items) => void (calls += items.length), { maxSize: 2 });
    await put("ab");
    await start({
      rateLimit: { max: 1, perMs: 100, key: ({ data }) => data.tenant, store: { take } },
    });
    hangs = false;
    await clock.advance(5_000);
    assert.equal(calls, 0);
    await clock.advance(5_000);
    assert.equal(calls, 2);
  }));

test("a batch that meets a 429 tells the store of the pause once", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const pauses: number[] = [];
    const store = {
      take: () => Promise.resolve(grant),
      pause: (_: string, forMs: number) => Promise.resolve(void pauses.push(forMs)),
    };
    bq.handleBatch(URN, () => Promise.reject(new RateLimitError(5_000)), { maxSize: 5 });
    await put(5);
    await start({ rateLimit: { max: 100, perMs: 1_000, store } });
    await clock.advance(1_000);
    assert.deepEqual(pauses, [5_000]);
  }));

test("a batch handler that is added while its message waits gets a batch", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const [first, sizes] = [latch(), [] as number[]];
    const transport = bq.transport;
    bq.handle("urn:first", () => first.opened);
    bq.use({
      name: "eager",
      subscription: (inner) => ({
        maxConcurrentReceives: 1,
        receive: (_, waitMs) => inner.receive(2, waitMs),
        settle: (batch) => inner.settle(batch),
        close: (options) => inner.close(options),
      }),
    });
    await bq.publish("urn:first", {});
    await put(1);
    await start();
    assert.equal((await transport.size!("shop")).inFlight, 2);
    bq.handleBatch(URN, (items) => void sizes.push(items.length));
    first.open();
    await clock.advance(0);
    assert.deepEqual(sizes, [1]);
  }));

test("a late item does not overtake one of its key whose call has met a failed dependency", () =>
  withFlow({ concurrency: { perKey: 1, key: () => "one" } }, async ({ bq, clock, put, start }) => {
    const calls: string[] = [];
    bq.use(async (ctx, next) => {
      if (calls.length === 0 && (ctx.data as { n: number }).n === 1) await clock.sleep(1_010);
      await next();
    });
    bq.handleBatch(URN, (items) => {
      calls.push(items.map(({ data }) => data.n).join(""));
      if (calls.length === 1) throw new DependencyError("no database");
    }, { maxSize: 2 });
    await put(2);
    await start();
    await clock.advance(10_000);
    assert.deepEqual(calls, ["0", "01"]);
  }));
