/**
 * Tests races and interactions among pauses, rate limits, the circuit breaker and batches
 * (`runtime/flow/`).
 *
 * A _probe_ is the trial message of an open circuit. A _pushed_ message comes from a webhook or a
 * serverless platform, through `consumeFrom`. A _grant_ is a rate limit store's permission to
 * start.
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

const AMPLE_GRANT = { taken: 100, left: 100, waitMs: 0 };

test("messages from before and after a pause are each settled on their own subscription, even if they finish together", () =>
  withFlow({ concurrency: 2 }, async ({ bq, clock, put, start }) => {
    const bothHandlers = latch();
    const settledOnSubscription: number[] = [];
    let subscriptions = 0;
    bq.use({
      name: "counting",
      subscription(inner) {
        const number = ++subscriptions;
        return {
          maxConcurrentReceives: 1,
          receive: (max, waitMs) => inner.receive(max, waitMs),
          settle(batch) {
            settledOnSubscription.push(...batch.map(() => number));
            return inner.settle(batch);
          },
          close: (options) => inner.close(options),
        };
      },
    });
    bq.handle(URN, () => bothHandlers.opened);
    await put(1);
    await start();
    bq.pause();
    await clock.advance(0);
    bq.resume();
    await put(1);
    await clock.advance(0);
    bothHandlers.open();
    await clock.advance(0);
    assert.deepEqual(settledOnSubscription, [2, 1]);
  }));

test("a message that arrives during a pause is requeued before its subscription closes", () => {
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
    assert.deepEqual(transport.settlements, ["return"]);
  });
});

test("all queues stay paused if an event listener calls pause() during resume()", () =>
  withFlow({}, async ({ bq, start }) => {
    bq.handle(URN, () => {});
    await start({ queues: ["a", "b"] });
    bq.pause();
    let hasPausedAgain = false;
    bq.use({
      name: "again",
      event({ type }) {
        if (type !== "resumed" || hasPausedAgain) return;
        hasPausedAgain = true;
        bq.pause();
      },
    });
    bq.resume();
    assert.deepEqual(bq.health().queues.map(({ state }) => state), ["paused", "paused"]);
  }));

test("on a broker that counts requeues, a failed probe waits in the worker until the circuit closes", () => {
  const policy = { returnCounts: true, retryDelay: { kind: "local" } } as const;
  const transport = new ScriptedTransport({}, { policy });
  const circuitBreaker = { window: 1, openMs: 1_000 };
  const retry = { baseMs: 0, maxLocalDelayMs: 10 };
  return withClient({ transport, circuitBreaker, retry }, async ({ bq, clock }) => {
    let calls = 0;
    bq.handle(URN, () => {
      calls++;
      if (calls <= 2) throw new Error("down");
    });
    for (let i = 0; i < 3; i++) transport.put("shop");
    void bq.run();
    await clock.advance(2_000);
    // The first message opened the circuit and was retried. The second failed as the probe.
    assert.equal(calls, 2);
    assert.deepEqual(transport.settlements, ["retry"]);
    bq.resume();
    await clock.advance(0);
    assert.deepEqual(transport.settlements, ["retry", "ack", "ack"]);
  });
});

for (const pauseMs of [1_000, 3_600_000]) {
  test(`on a broker that counts requeues, messages stay in the worker through a RateLimitError of ${pauseMs} ms`, async () => {
    const transport = new ScriptedTransport({}, { policy: { returnCounts: true } });
    const concurrency = { perKey: 1, key: (): string => "one" };
    await withClient({ transport, concurrency }, async ({ bq, clock }) => {
      let calls = 0;
      bq.handle(URN, async () => {
        await clock.sleep(10);
        calls++;
        if (calls === 1) throw new RateLimitError(pauseMs);
      });
      for (let i = 0; i < 3; i++) transport.put("shop");
      void bq.run();
      await clock.advance(pauseMs);
      assert.equal(calls, 1);
      assert.deepEqual(transport.settlements, []);

      // After the pause, the first message runs again, followed by the other two.
      await clock.advance(100);
      assert.equal(calls, 4);
      assert.deepEqual(transport.settlements, ["ack", "ack", "ack"]);
    });
  });
}

test("consume() that has received maxMessages requeues them and returns if the rate limit store stays down", () =>
  withFlow({}, async ({ bq, clock, put }) => {
    let calls = 0;
    const store = {
      take() {
        calls++;
        return calls === 1 ? Promise.resolve(AMPLE_GRANT) : Promise.reject(new Error("down"));
      },
    };
    bq.handle(URN, () => {});
    await put("a");
    const consuming = bq.consume({
      maxMessages: 1,
      concurrency: { perKey: 1, key: ({ data }) => data.tenant },
      rateLimit: { max: 1, perMs: 1_000, store },
    });
    let returned = 0;
    void consuming.then((counts) => {
      returned = counts.returned;
    });
    // `consume()` waits 30 s for a failed dependency. The rest is a margin.
    await clock.advance(40_000);
    assert.equal(returned, 1);
  }));

test("a pushed message is returned immediately if its key's rate limit would delay it beyond maxLocalDelayMs", () => {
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

test("a pushed message counts towards the rate limit of a run() on the same queue", () =>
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

test("a batch does not use one key's grant after it has waited for another key's request to time out", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    let isKeyBHanging = true;
    let handled = 0;
    const take = (name: string) =>
      isKeyBHanging && name.endsWith("/b") ? hangForever<never>() : Promise.resolve(AMPLE_GRANT);
    bq.handleBatch(URN, (items) => {
      handled += items.length;
    }, { maxSize: 2 });
    await put("ab");
    await start({
      rateLimit: { max: 1, perMs: 100, key: ({ data }) => data.tenant, store: { take } },
    });
    isKeyBHanging = false;

    // The request for key b times out after 5 s. By then, the grant for key a is stale.
    await clock.advance(5_000);
    assert.equal(handled, 0);
    await clock.advance(5_000);
    assert.equal(handled, 2);
  }));

test("a RateLimitError from a batch calls the store's pause() once, not once per item", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const pauses: number[] = [];
    const store = {
      take: () => Promise.resolve(AMPLE_GRANT),
      pause: (_: string, forMs: number) => Promise.resolve(void pauses.push(forMs)),
    };
    bq.handleBatch(URN, () => Promise.reject(new RateLimitError(5_000)), { maxSize: 5 });
    await put(5);
    await start({ rateLimit: { max: 100, perMs: 1_000, store } });
    await clock.advance(1_000);
    assert.deepEqual(pauses, [5_000]);
  }));

test("a batch handler that is registered while its message waits in the worker gets it as a batch", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const firstHandler = latch();
    const sizes: number[] = [];
    const transport = bq.transport;
    bq.handle("urn:first", () => firstHandler.opened);
    bq.use({
      name: "eager",
      subscription: (inner) => ({
        maxConcurrentReceives: 1,
        // Receives both messages, although the worker has only one slot.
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
    firstHandler.open();
    await clock.advance(0);
    assert.deepEqual(sizes, [1]);
  }));

test("an item that misses its batch does not overtake an earlier item of its key that waits for a dependency", () =>
  withFlow({ concurrency: { perKey: 1, key: () => "one" } }, async ({ bq, clock, put, start }) => {
    const calls: string[] = [];
    bq.use(async (ctx, next) => {
      // A batch waits 1 s for an item in a middleware, so item 1 just misses the call.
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
