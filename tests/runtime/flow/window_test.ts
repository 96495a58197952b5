/**
 * Tests how many messages a worker receives, and when it requeues them (`runtime/flow/window.ts`
 * and `prefetch.ts`).
 *
 * The _window_ is the number of messages that a worker holds or has room for. It includes the
 * _prefetch_: messages received before a handler slot is free. On some brokers _a requeue counts_
 * as a delivery (`returnCounts`), or a message may stay unsettled only for `maxHoldMs`.
 *
 * `put(count)` publishes messages whose `n` counts from 0. In `calls`, `asked` has the size of each
 * receive, `returned` the `n` of each requeued message, and `sizes` each window that the broker was
 * given.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, DependencyError, monitor, RateLimitError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import type { RateLimitStore } from "@bq/core/rate-limit";
import { advanceUntilSettled, latch, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import { numbersBelow, transportWithLatency } from "./latency_transport.ts";
import { withFlow } from "./fixture.ts";

const HOUR = 3_600_000;
/** A broker with a round trip of 2 ms, which allows a prefetch of 1,000 messages. */
const REMOTE_BROKER = { roundTripMs: 2, policy: { maxLookAhead: 1_000 } };
const CLICK = "urn:babel:site:click";
const VIEW = "urn:babel:site:view";

test("with a quick handler, the window grows and the messages stay in order", () => {
  const { transport, calls } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport }, async ({ bq, clock, put, start }) => {
    const handled: unknown[] = [];
    bq.handle(URN, ({ n }) => void handled.push(n));
    await put(5_000);
    await start();
    // One round trip for each message would take ten seconds.
    await clock.advance(100);
    assert.deepEqual(handled, numbersBelow(5_000));
    // Each run adds at most one message to the prefetch, so the receives can at most double.
    assert.ok(
      calls.asked.every((max, index) => max <= 2 ** index),
      `receive sizes: ${calls.asked}`,
    );
    // The limit is the broker's prefetch, plus one handler slot.
    assert.ok(calls.mostUnsettled <= 1_001, `${calls.mostUnsettled} messages were unsettled`);
  });
});

test("with slow handlers, the worker does not prefetch", () => {
  const { transport, calls } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport, concurrency: 4 }, async ({ bq, clock, put, start }) => {
    bq.handle(URN, () => clock.sleep(500));
    await put(40);
    await start();
    await clock.advance(6_000);
    assert.equal(calls.mostUnsettled, 4);
    assert.deepEqual(calls.returned, []);
    assert.equal(bq.health().queues[0]!.window, 4);
  });
});

test("handlers of 5 ms do not wait for the round trip", () => {
  const { transport } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => clock.sleep(5));
    await put(3_000);
    await start();
    await clock.advance(1_000);
    // Ten handlers that never wait would finish 2,000 messages. The difference is a margin.
    const handled = seen.of("handled").length;
    assert.ok(handled >= 1_950, `only ${handled} messages were handled`);
    // The prefetch is limited to 50 ms of work, which is 100 messages here.
    const { inFlight } = bq.health().queues[0]!;
    assert.ok(inFlight <= 10 + 100, `${inFlight} messages are in flight`);
  });
});

test("health() and the bq_window metric show the window as it grows and shrinks", () => {
  const { transport } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put, start }) => {
    const serveMonitor = monitor(bq, { queues: [] });
    const currentWindow = (): number => bq.health().queues[0]!.window;
    const assertMetricMatchesHealth = async (): Promise<void> => {
      const response = await serveMonitor(new Request("http://host/metrics"));
      const metrics = await response.text();
      assert.match(metrics, new RegExp(`^bq_window{queue="shop"} ${currentWindow()}$`, "m"));
    };
    let handlerMs = 5;
    bq.handle(URN, () => clock.sleep(handlerMs));
    await put(1_000);
    await start();
    await clock.advance(200);
    await assertMetricMatchesHealth();
    assert.ok(currentWindow() > 20, `the window is ${currentWindow()}`);

    // The handlers become slow, so the window shrinks to the concurrency.
    handlerMs = 2_000;
    await clock.advance(1_500);
    await assertMetricMatchesHealth();
    assert.equal(currentWindow(), 10);
  });
});

test("if a requeue counts, each receive requests messages for nearly all handler slots", () => {
  const policy = { maxLookAhead: 10, returnCounts: true };
  const { transport, calls } = transportWithLatency({ roundTripMs: 4, policy });
  return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put, start, seen }) => {
    // Handlers that finish one after another make room for a few messages at a time.
    bq.handle(URN, ({ n }) => clock.sleep(5 + Number(n) % 10 / 50));
    await put(3_000);
    await start();
    await clock.advance(1_000);
    const handled = seen.of("handled").length;
    // The ideal is about 2,000 messages, at 10 per receive. Both bounds leave a margin of 10 %.
    assert.ok(handled >= 1_800, `only ${handled} messages were handled`);
    assert.ok(
      9 * calls.asked.length <= handled,
      `${handled} messages took receives of ${calls.asked}`,
    );
    // Ten messages run, and ten are prefetched.
    assert.ok(calls.mostUnsettled <= 20, `${calls.mostUnsettled} messages were unsettled`);
  });
});

test("when a handler becomes slow, the prefetch is requeued within a second, once and in order", () => {
  const { transport, calls } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport }, async ({ bq, clock, put, start, seen }) => {
    const started: unknown[] = [];
    bq.handle(URN, ({ n }) => {
      started.push(n);
      return n === 300 || n === 400 ? clock.sleep(5_000) : undefined;
    });
    await put(700);
    await start();
    await clock.advance(1_000);
    assert.ok(calls.returned.length > 100, `only ${calls.returned.length} messages were requeued`);
    // Message 300 is still running, and messages 301 to 699 are in the queue.
    assert.equal(calls.unsettled, 1);
    assert.equal((await bq.size()).ready, 399);
    assert.deepEqual(new Set(seen.of("returned").map(({ cause }) => cause)), new Set(["surplus"]));

    // Message 400 is slow too, but no message is requeued a second time.
    await clock.advance(12_000);
    assert.deepEqual(started, numbersBelow(700));
    assert.equal(new Set(calls.returned).size, calls.returned.length);
  });
});

test("prefetched messages do not overtake a message that waits in its slot for a dependency", () => {
  const { transport } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport }, async ({ bq, clock, put, start }) => {
    const handled: unknown[] = [];
    let failures = 0;
    bq.handle(URN, ({ n }) => {
      if (n === 300 && failures < 3) {
        failures++;
        throw new DependencyError("the database is down");
      }
      handled.push(n);
    });
    await put(700);
    await start();
    await clock.advance(5_000);
    assert.deepEqual(handled, numbersBelow(700));
  });
});

test("after consume() has received maxMessages, it still requeues excess prefetch and reports a stall", () => {
  const { transport, calls } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport, stallAfterMs: 1_000 }, async ({ bq, clock, put, seen }) => {
    bq.handle(URN, ({ n }) => n === 300 ? clock.sleep(5_000) : undefined);
    await put(700);
    const consumed = bq.consume({ maxMessages: 350 });
    await clock.advance(4_000);
    assert.equal(calls.unsettled, 1);
    assert.equal(seen.of("stalled").length, 1);

    await clock.advance(2_000);
    assert.equal((await consumed).handled, 350);
  });
});

test("consume({ waitMs: 0 }) runs its own retries, even with concurrent receives", () => {
  const { transport: remote } = transportWithLatency(REMOTE_BROKER);
  const subscribe: typeof remote.subscribe = async (...args) =>
    withOverrides(await remote.subscribe(...args), { maxConcurrentReceives: 2 });
  return withFlow(
    { transport: withOverrides(remote, { subscribe }) },
    async ({ bq, clock, put }) => {
      bq.handle(URN, ({ n }) => n === 499 && Promise.reject(new Error("no")));
      await put(500);
      const consumed = bq.consume({ waitMs: 0 });
      await clock.advance(1_000);
      const { handled, failed } = await consumed;
      // The last message fails on each of its three attempts.
      assert.deepEqual({ handled, failed }, { handled: 499, failed: 3 });
    },
  );
});

test("with a CPU-bound handler, timers still run between prefetched messages", async () => {
  const { transport } = transportWithLatency(REMOTE_BROKER);
  let computedMs = 0;
  const { elapsed } = systemClock;
  // A custom clock that follows real time. The handler adds to it to simulate CPU-bound work.
  const clock = { ...systemClock, elapsed: () => elapsed() + computedMs };
  const bq = new BabelQueue(transport, { clock, onEvent() {} });
  await bq.publishMany(numbersBelow(2_000).map((n) => ({ message: URN, data: { n } })));
  let runsSinceTimer = 0;
  let maxRunsSinceTimer = 0;
  bq.handle(URN, ({ n }) => {
    // The first messages are quick, so that the prefetch grows.
    if (Number(n) < 1_900) return;
    computedMs += 100;
    if (runsSinceTimer === 0) setTimeout(() => runsSinceTimer = 0);
    runsSinceTimer++;
    maxRunsSinceTimer = Math.max(maxRunsSinceTimer, runsSinceTimer);
  });
  systemClock.elapsed = clock.elapsed;
  const { handled } = await bq.consume({ waitMs: 0 }).finally(() => systemClock.elapsed = elapsed);
  await bq.close();
  await systemClock.sleep(0);
  assert.equal(handled, 2_000);
  // The worker yields after 100 ms of work, which is one run. The bound leaves a margin.
  assert.ok(maxRunsSinceTimer <= 3, `${maxRunsSinceTimer} handlers ran before a timer could fire`);
});

test("with large messages, the prefetch stays within 8 MiB", () => {
  const { transport, calls } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport }, async ({ bq, clock, start, seen }) => {
    bq.handle(URN, () => {});
    const large = "x".repeat(2 ** 20);
    for (let n = 0; n < 40; n++) await bq.publish(URN, { n, large });
    await start();
    await clock.advance(100);
    assert.equal(seen.of("handled").length, 40);
    // Each body is slightly over 1 MiB, so seven are prefetched while one runs.
    assert.equal(calls.mostUnsettled, 8);
  });
});

test("the prefetch option fixes the window, even with slow handlers", () => {
  const { transport, calls } = transportWithLatency({ ...REMOTE_BROKER, resizes: true });
  return withFlow(
    { transport, prefetch: 20, concurrency: 2 },
    async ({ bq, clock, put, start }) => {
      bq.handle(URN, () => clock.sleep(1_000));
      await put(100);
      await start();
      await clock.advance(10_000);
      assert.equal(calls.mostUnsettled, 20);
      assert.deepEqual(calls.returned, []);
      assert.deepEqual(calls.sizes, [20]);
    },
  );
});

test("consume() receives at most maxMessages, and resolves only after its retries have run", () => {
  const { transport, calls } = transportWithLatency(REMOTE_BROKER);
  return withFlow({ transport }, async ({ bq, clock, put }) => {
    bq.handle(
      URN,
      ({ n }, { attempt }) => n === 499 && attempt < 3 && Promise.reject(new Error("no")),
    );
    await put(500);
    const limited = await advanceUntilSettled(bq.consume({ maxMessages: 300, waitMs: 0 }), clock);
    assert.equal(limited.handled, 300);
    assert.deepEqual(calls.returned, []);
    assert.equal((await bq.size()).ready, 200);

    // The last of the remaining messages succeeds on its third attempt.
    const { handled, retried } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual({ handled, retried }, { handled: 200, retried: 2 });
  });
});

// The handler of message `last` interrupts the worker. In some rows, it is the first of several
// handlers that start together while a receive is pending.
const INTERRUPTIONS = [
  { concurrency: 1, last: 100 },
  { concurrency: 8, last: 100 },
  { concurrency: 8, last: 203 },
  { concurrency: 8, last: 306 },
];

for (const action of ["stop", "abort", "pause"] as const) {
  for (const { concurrency, last } of INTERRUPTIONS) {
    test(`if a requeue does not count, no handler starts after message ${last} calls ${action}() at concurrency ${concurrency}`, async () => {
      const { transport, calls } = transportWithLatency(REMOTE_BROKER);
      await withFlow({ transport, concurrency }, async ({ bq, clock, put, start }) => {
        const handled: unknown[] = [];
        const aborter = new AbortController();
        const interrupt = (): unknown => action === "abort" ? aborter.abort() : bq[action]();
        bq.handle(URN, ({ n }) => {
          handled.push(n);
          if (n === last) interrupt();
        });
        await put(1_000);
        await start({ signal: aborter.signal });
        await clock.advance(500);
        const { ready } = await bq.size();
        assert.deepEqual(handled, numbersBelow(last + 1));
        assert.equal(ready, 999 - last);
        assert.ok(calls.returned.length > 0, "no prefetched message was requeued");
      });
    });
  }
}

test("a message is requeued without running if the rate limit's store answers after stop()", () => {
  const { transport, calls } = transportWithLatency({ roundTripMs: 50 });
  const answer = Promise.withResolvers<void>();
  let permitsRequested = 0;
  const store: RateLimitStore = {
    async take(_, { count }) {
      permitsRequested += count;
      if (count > 0) await answer.promise;
      return { taken: count, left: 99, waitMs: 0 };
    },
  };
  const rateLimit = { max: 100, perMs: 1_000, store };
  return withFlow({ transport, concurrency: 4, rateLimit }, async ({ bq, clock, put, start }) => {
    let starts = 0;
    bq.handle(URN, () => void starts++);
    await put(1);
    await start();
    await clock.advance(60);
    const stopped = bq.stop();
    answer.resolve();
    await advanceUntilSettled(stopped, clock);
    assert.deepEqual({ permitsRequested, starts, returned: calls.returned }, {
      permitsRequested: 1,
      starts: 0,
      returned: [0],
    });
  });
});

test("if a requeue counts, stop() runs the waiting messages, except those that its timeout might abort", () => {
  const { transport, calls } = transportWithLatency({
    policy: { returnCounts: true, returnsInPlace: false },
  });
  const concurrency = { max: 2, perKey: 1, key: () => "one" };
  return withFlow({ transport, concurrency }, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => clock.sleep(6_000));
    await put(5);
    await start();
    await advanceUntilSettled(bq.stop(), clock);
    // Runs start at 0, 6 and 12 s. None starts at 18 s, because a stopping worker starts waiting
    // messages only in the first half of its shutdown timeout of 30 s.
    assert.equal(seen.of("handled").length, 3);
    assert.deepEqual(calls.returned, [3, 4]);
  });
});

test("a batch handler does not enlarge the window for the messages of a plain handler", () => {
  const { transport, calls } = transportWithLatency();
  return withFlow({ transport }, async ({ bq, clock, put, start }) => {
    bq.handleBatch(CLICK, () => {});
    bq.handle(URN, () => clock.sleep(1_000));
    await put(100);
    await start();
    await clock.advance(10_000);
    assert.equal(calls.mostUnsettled, 1);
  });
});

for (const hasPlainHandler of [false, true]) {
  test(`two interleaved URNs fill their batches without waiting, ${hasPlainHandler ? "with" : "without"} a plain handler`, async () => {
    await withFlow({}, async ({ bq, start }) => {
      const sizes: number[] = [];
      for (const urn of [CLICK, VIEW]) {
        bq.handleBatch(urn, (items) => void sizes.push(items.length));
      }
      if (hasPlainHandler) bq.handle(URN, () => {});
      await bq.publishMany(
        numbersBelow(1_000).map((n) => ({ message: n % 2 ? CLICK : VIEW, data: { n } })),
      );
      await start();
      // The default batch size is 100.
      assert.deepEqual(sizes, Array(10).fill(100));
    });
  });
}

test("messages for a slow plain handler are requeued if they were received to fill a batch", () => {
  const { transport, calls } = transportWithLatency();
  return withFlow({ transport }, async ({ bq, clock, start }) => {
    bq.handleBatch(CLICK, () => {});
    bq.handle(URN, () => clock.sleep(10_000));
    await bq.publishMany(
      numbersBelow(400).map((n) => ({ message: n < 200 ? CLICK : URN, data: { n } })),
    );
    await start();
    await clock.advance(1_000);
    assert.equal(calls.unsettled, 1);
  });
});

test("a pushing broker gets a larger window only while a concurrency key is blocked", () => {
  const { transport, calls } = transportWithLatency({ resizes: true });
  const concurrency = {
    max: 4,
    perKey: 1,
    key: ({ data }: { data: Record<string, unknown> }) => data.tenant,
  };
  return withFlow({ transport, concurrency }, async ({ bq, clock, put, start }) => {
    const blocking = latch();
    bq.handle(URN, ({ tenant }) => tenant === "z" ? blocking.opened : clock.sleep(100));
    // Each letter is the tenant of one message.
    await put("abcdefghijkl");
    await start();
    await clock.advance(3_000);
    assert.deepEqual(calls.sizes, [4]);

    // The window must cover the 50 messages of the blocked tenant, and the 3 free slots.
    await put("z".repeat(50));
    await clock.advance(3_000);
    assert.ok(calls.sizes.at(-1)! >= 53, `the last window is too small: ${calls.sizes}`);
    // This is a budget: the window must not be resized for every message.
    assert.ok(calls.sizes.length < 12, `too many resizes: ${calls.sizes}`);

    blocking.open();
    await clock.advance(3_000);
    assert.equal(calls.sizes.at(-1), 4);
  });
});

test("if a rate limit's period exceeds maxHoldMs, the worker unsubscribes while it waits, and stays healthy", () => {
  const { transport, calls } = transportWithLatency({
    resizes: true,
    policy: { maxHoldMs: HOUR / 4 },
  });
  const options = { transport, concurrency: 20, rateLimit: { max: 5, perMs: HOUR } };
  return withFlow(options, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => {});
    await put(50);
    await start();
    await clock.advance(2.5 * HOUR);
    // The worker subscribes at 0, 1 and 2 hours, each time for five messages.
    assert.equal(seen.of("handled").length, 15);
    assert.equal(calls.subscriptions, 3);
    assert.deepEqual(calls.sizes, [5, 5, 5]);
    assert.deepEqual(calls.returned, []);
    assert.equal(bq.health().ok, true);
    assert.equal(bq.health().queues[0]!.state, "working");
  });
});

test("messages that have waited for nearly maxHoldMs are requeued in order", () => {
  const { transport, calls } = transportWithLatency({ policy: { maxHoldMs: 60_000 } });
  const key = () => "one";
  const options = {
    transport,
    concurrency: { perKey: 1, key },
    rateLimit: { max: 1, perMs: 100_000, key },
  };
  return withFlow(options, async ({ bq, clock, put, start }) => {
    const handled: unknown[] = [];
    bq.handle(URN, ({ n }) => void handled.push(n));
    await put(4);
    await start();
    await clock.advance(61_000);
    assert.deepEqual(calls.returned, [1, 2, 3]);

    // At one message per 100 s, the last message runs at 300 s.
    await clock.advance(240_000);
    assert.deepEqual(handled, [0, 1, 2, 3]);
  });
});

test("a batch whose maxWaitMs exceeds maxHoldMs runs early, with a delayCut warning", () => {
  const { transport, calls } = transportWithLatency({ policy: { maxHoldMs: 60_000 } });
  return withFlow({ transport }, async ({ bq, clock, put, start, seen }) => {
    bq.handleBatch(URN, () => {}, { maxWaitMs: HOUR });
    await put(3);
    await start();
    await clock.advance(59_000);
    assert.equal(seen.of("handled").length, 3);
    assert.deepEqual(calls.returned, []);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["delayCut"]);
  });
});

test("if a requeue counts, a rate limit by key requeues a message only on its first delivery", () => {
  const deliveries = new Map<number, number>();
  const countDelivery = (n: number) => {
    const floor = deliveries.get(n) ?? 0;
    deliveries.set(n, floor + 1);
    return { counting: { floor } };
  };
  const { transport } = transportWithLatency({
    marks: countDelivery,
    policy: { returnCounts: true, returnsInPlace: false },
  });
  const rateLimit = { max: 1, perMs: 20_000, key: () => "one" };
  return withFlow({ transport, rateLimit }, async ({ bq, clock, put, start, seen }) => {
    // Each `RateLimitError` postpones all starts, so the requeued messages come back too early.
    let runs = 0;
    bq.handle(URN, () => {
      const isRateLimited = runs % 2 === 0;
      runs++;
      return isRateLimited && Promise.reject(new RateLimitError(100_000));
    });
    await put(10);
    await start();
    await clock.advance(HOUR / 2);
    assert.equal(seen.of("handled").length, 10);
    assert.equal(Math.max(...deliveries.values()), 2);
  });
});
