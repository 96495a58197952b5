/**
 * The worker takes what it can start soon, and gives back what it cannot.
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
import { numbersBelow, transportWithLatency } from "./distant.ts";
import { withFlow } from "./fixture.ts";

const HOUR = 3_600_000;
const FAR = { roundTripMs: 2, policy: { maxLookAhead: 1_000 } };
const [CLICK, VIEW] = ["urn:babel:site:click", "urn:babel:site:view"];

test("quick handlers open the window, and one handler keeps the order of its queue", () => {
  const { transport, calls } = transportWithLatency(FAR);
  return withFlow({ transport }, async ({ bq, clock, put, start }) => {
    const handled: unknown[] = [];
    bq.handle(URN, ({ n }) => void handled.push(n));
    await put(5_000);
    await start();
    // One round trip for each message would take ten seconds.
    await clock.advance(100);
    assert.deepEqual(handled, numbersBelow(5_000));
    assert.ok(calls.asked.every((max, at) => max <= 2 ** at), `${calls.asked}`);
    assert.ok(calls.mostUnsettled <= 1_001, `${calls.mostUnsettled}`);
  });
});

test("slow handlers get no look-ahead", () => {
  const { transport, calls } = transportWithLatency(FAR);
  return withFlow({ transport, concurrency: 4 }, async ({ bq, clock, put, start }) => {
    bq.handle(URN, () => clock.sleep(500));
    await put(40);
    await start();
    await clock.advance(6_000);
    assert.deepEqual([calls.mostUnsettled, calls.returned, bq.health().queues[0]!.window], [
      4,
      [],
      4,
    ]);
  });
});

test("handlers of 5 ms do not wait for the round trip", () => {
  const { transport } = transportWithLatency(FAR);
  return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => clock.sleep(5));
    await put(3_000);
    await start();
    await clock.advance(1_000);
    assert.ok(seen.of("handled").length >= 1_950, `${seen.of("handled").length}`);
    assert.ok(bq.health().queues[0]!.inFlight <= 10 + 100, "more than 50 ms of work waits");
  });
});

test("health() and the metric show the window as it opens and closes", () => {
  const { transport } = transportWithLatency(FAR);
  return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put, start }) => {
    const ask = monitor(bq, { queues: [] });
    const shown = async (): Promise<number> => {
      const metrics = await (await ask(new Request("http://host/metrics"))).text();
      const { window } = bq.health().queues[0]!;
      assert.match(metrics, new RegExp(`^bq_window{queue="shop"} ${window}$`, "m"));
      return window;
    };
    let handlerMs = 5;
    bq.handle(URN, () => clock.sleep(handlerMs));
    await put(1_000);
    await start();
    await clock.advance(200);
    assert.ok(await shown() > 20);
    handlerMs = 2_000;
    await clock.advance(1_500);
    assert.equal(await shown(), 10);
  });
});

test("where a return counts, one receive asks for a whole round of the handlers", () => {
  const policy = { maxLookAhead: 10, returnCounts: true };
  const { transport, calls } = transportWithLatency({ roundTripMs: 4, policy });
  return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put, start, seen }) => {
    // Handlers that end one after another make room for a few messages at a time.
    bq.handle(URN, ({ n }) => clock.sleep(5 + Number(n) % 10 / 50));
    await put(3_000);
    await start();
    await clock.advance(1_000);
    const handled = seen.of("handled").length;
    assert.ok(handled >= 1_800, `${handled}`);
    assert.ok(9 * calls.asked.length <= handled, `${calls.asked}`);
    assert.ok(calls.mostUnsettled <= 20, `${calls.mostUnsettled}`);
  });
});

test("when handlers turn slow, the surplus goes back once, within a second and in order", () => {
  const { transport, calls } = transportWithLatency(FAR);
  return withFlow({ transport }, async ({ bq, clock, put, start, seen }) => {
    const started: unknown[] = [];
    bq.handle(
      URN,
      ({ n }) => (started.push(n), n === 300 || n === 400 ? clock.sleep(5_000) : undefined),
    );
    await put(700);
    await start();
    await clock.advance(1_000);
    assert.ok(calls.returned.length > 100, `${calls.returned.length}`);
    assert.deepEqual([calls.unsettled, (await bq.size()).ready], [1, 399]);
    assert.deepEqual(new Set(seen.of("returned").map(({ cause }) => cause)), new Set(["surplus"]));
    await clock.advance(12_000);
    assert.deepEqual(started, numbersBelow(700));
    assert.equal(new Set(calls.returned).size, calls.returned.length);
  });
});

test("a message that waits for a dependency keeps its slot, and the look-ahead does not pass it", () => {
  const { transport } = transportWithLatency(FAR);
  return withFlow({ transport }, async ({ bq, clock, put, start }) => {
    const handled: unknown[] = [];
    let failures = 0;
    bq.handle(URN, ({ n }) => {
      if (n === 300 && failures++ < 3) throw new DependencyError("the database is down");
      handled.push(n);
    });
    await put(700);
    await start();
    await clock.advance(5_000);
    assert.deepEqual(handled, numbersBelow(700));
  });
});

test("a consume that has taken its last message still gives a surplus back, and reports a stall", () => {
  const { transport, calls } = transportWithLatency(FAR);
  return withFlow({ transport, stallAfterMs: 1_000 }, async ({ bq, clock, put, seen }) => {
    bq.handle(URN, ({ n }) => n === 300 ? clock.sleep(5_000) : undefined);
    await put(700);
    const consumed = bq.consume({ maxMessages: 350 });
    await clock.advance(4_000);
    assert.deepEqual([calls.unsettled, seen.of("stalled").length], [1, 1]);
    await clock.advance(2_000);
    assert.equal((await consumed).handled, 350);
  });
});

test("a consume without a wait runs its own retries, also beside several open receives", () => {
  const { transport: far } = transportWithLatency(FAR);
  const subscribe: typeof far.subscribe = async (...args) =>
    withOverrides(await far.subscribe(...args), { maxConcurrentReceives: 2 });
  return withFlow({ transport: withOverrides(far, { subscribe }) }, async ({ bq, clock, put }) => {
    bq.handle(URN, ({ n }) => n === 499 && Promise.reject(new Error("no")));
    await put(500);
    const consumed = bq.consume({ waitMs: 0 });
    await clock.advance(1_000);
    const { handled, failed } = await consumed;
    assert.deepEqual({ handled, failed }, { handled: 499, failed: 3 });
  });
});

test("handlers that compute let timers run between the messages of the look-ahead", async () => {
  const { transport } = transportWithLatency(FAR);
  let computedMs = 0;
  const { elapsed } = systemClock;
  // A clock of the user that follows the real time.
  const clock = { ...systemClock, elapsed: () => elapsed() + computedMs };
  const bq = new BabelQueue(transport, { clock, onEvent() {} });
  await bq.publishMany(numbersBelow(2_000).map((n) => ({ message: URN, data: { n } })));
  let [inARow, most] = [0, 0];
  bq.handle(URN, ({ n }) => {
    if (Number(n) < 1_900) return;
    computedMs += 100;
    if (inARow++ === 0) setTimeout(() => inARow = 0);
    most = Math.max(most, inARow);
  });
  systemClock.elapsed = clock.elapsed;
  const { handled } = await bq.consume({ waitMs: 0 }).finally(() => systemClock.elapsed = elapsed);
  await bq.close();
  await systemClock.sleep(0);
  assert.ok(handled === 2_000 && most <= 3, `${handled} handled, ${most} in a row`);
});

test("the look-ahead stays within 8 MiB", () => {
  const { transport, calls } = transportWithLatency(FAR);
  return withFlow({ transport }, async ({ bq, clock, start, seen }) => {
    bq.handle(URN, () => {});
    const large = "x".repeat(2 ** 20);
    for (let n = 0; n < 40; n++) await bq.publish(URN, { n, large });
    await start();
    await clock.advance(100);
    assert.deepEqual([seen.of("handled").length, calls.mostUnsettled], [40, 8]);
  });
});

test("an explicit prefetch is the window, whatever the handlers take", () => {
  const { transport, calls } = transportWithLatency({ ...FAR, resizes: true });
  return withFlow(
    { transport, prefetch: 20, concurrency: 2 },
    async ({ bq, clock, put, start }) => {
      bq.handle(URN, () => clock.sleep(1_000));
      await put(100);
      await start();
      await clock.advance(10_000);
      assert.deepEqual([calls.mostUnsettled, calls.returned, calls.sizes], [20, [], [20]]);
    },
  );
});

test("consume() takes no more than it was asked for, and ends only when its retries are done", () => {
  const { transport, calls } = transportWithLatency(FAR);
  return withFlow({ transport }, async ({ bq, clock, put }) => {
    bq.handle(
      URN,
      ({ n }, { attempt }) => n === 499 && attempt < 3 && Promise.reject(new Error("no")),
    );
    await put(500);
    assert.equal(
      (await advanceUntilSettled(bq.consume({ maxMessages: 300, waitMs: 0 }), clock)).handled,
      300,
    );
    assert.deepEqual([calls.returned, (await bq.size()).ready], [[], 200]);
    const { handled, retried } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual([handled, retried], [200, 2]);
  });
});

test("where a return is harmless, no handler starts after a stop, an abort or a pause", async () => {
  for (const action of ["stop", "abort", "pause"] as const) {
    // Some of these handlers are the first of several that start in one go, while a receive is open.
    for (const [concurrency, last] of [[1, 100], [8, 100], [8, 203], [8, 306]] as const) {
      const { transport, calls } = transportWithLatency(FAR);
      await withFlow({ transport, concurrency }, async ({ bq, clock, put, start }) => {
        const handled: unknown[] = [];
        const aborter = new AbortController();
        const act = (): unknown => action === "abort" ? aborter.abort() : bq[action]();
        bq.handle(URN, ({ n }) => void (handled.push(n), n === last && act()));
        await put(1_000);
        await start({ signal: aborter.signal });
        await clock.advance(500);
        const { ready } = await bq.size();
        assert.deepEqual(
          { action, handled, ready, hadPrefetched: calls.returned.length > 0 },
          { action, handled: numbersBelow(last + 1), ready: 999 - last, hadPrefetched: true },
        );
      });
    }
  }
});

test("a message for which a shared limit answers after the stop does not start", () => {
  const { transport, calls } = transportWithLatency({ roundTripMs: 50 });
  const answer = Promise.withResolvers<void>();
  let asked = 0;
  const store: RateLimitStore = {
    async take(_, { count }) {
      asked += count;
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
    assert.deepEqual({ asked, starts, returned: calls.returned }, {
      asked: 1,
      starts: 0,
      returned: [0],
    });
  });
});

test("where a return counts, a stop runs what waits, but starts nothing that its deadline would cut off", () => {
  const { transport, calls } = transportWithLatency({
    policy: { returnCounts: true, returnsInPlace: false },
  });
  const concurrency = { max: 2, perKey: 1, key: () => "one" };
  return withFlow({ transport, concurrency }, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => clock.sleep(6_000));
    await put(5);
    await start();
    await advanceUntilSettled(bq.stop(), clock);
    assert.deepEqual([seen.of("handled").length, calls.returned], [3, [3, 4]]);
  });
});

test("a batch handler does not make the worker hoard another kind", () => {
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

test("two kinds fill their batches without a wait, also beside a plain handler", async () => {
  for (const hasPlain of [false, true]) {
    await withFlow({}, async ({ bq, start }) => {
      const sizes: number[] = [];
      for (const urn of [CLICK, VIEW]) {
        bq.handleBatch(urn, (items) => void sizes.push(items.length));
      }
      if (hasPlain) bq.handle(URN, () => {});
      await bq.publishMany(
        numbersBelow(1_000).map((n) => ({ message: n % 2 ? CLICK : VIEW, data: { n } })),
      );
      await start();
      assert.deepEqual(sizes, Array(10).fill(100));
    });
  }
});

test("what came in place of a batch's kind goes back", () => {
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

test("a broker that pushes hears of room for keys only while a key is blocked", () => {
  const { transport, calls } = transportWithLatency({ resizes: true });
  const concurrency = {
    max: 4,
    perKey: 1,
    key: ({ data }: { data: Record<string, unknown> }) => data.tenant,
  };
  return withFlow({ transport, concurrency }, async ({ bq, clock, put, start }) => {
    const blocking = latch();
    bq.handle(URN, ({ tenant }) => tenant === "z" ? blocking.opened : clock.sleep(100));
    await put("abcdefghijkl");
    await start();
    await clock.advance(3_000);
    assert.deepEqual(calls.sizes, [4]);
    await put("z".repeat(50));
    await clock.advance(3_000);
    assert.ok(calls.sizes.at(-1)! >= 53 && calls.sizes.length < 12, `${calls.sizes}`);
    blocking.open();
    await clock.advance(3_000);
    assert.equal(calls.sizes.at(-1), 4);
  });
});

test("under a limit that outlasts the broker's timeout, the worker has no consumer between its turns", () => {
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
    assert.deepEqual([seen.of("handled").length, calls.sizes, calls.returned], [15, [5, 5, 5], []]);
    assert.deepEqual([bq.health().ok, bq.health().queues[0]!.state], [true, "working"]);
  });
});

test("what has waited until near the broker's timeout goes back in its order", () => {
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
    await clock.advance(240_000);
    assert.deepEqual(handled, [0, 1, 2, 3]);
  });
});

test("a batch does not wait for the broker's timeout, and the worker says so", () => {
  const { transport, calls } = transportWithLatency({ policy: { maxHoldMs: 60_000 } });
  return withFlow({ transport }, async ({ bq, clock, put, start, seen }) => {
    bq.handleBatch(URN, () => {}, { maxWaitMs: HOUR });
    await put(3);
    await start();
    await clock.advance(59_000);
    assert.deepEqual([seen.of("handled").length, calls.returned], [3, []]);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["delayCut"]);
  });
});

test("where a return counts, a limit by key gives a message back at its first delivery only", () => {
  const deliveries = new Map<number, number>();
  const marks = (n: number) => {
    const floor = deliveries.get(n) ?? 0;
    deliveries.set(n, floor + 1);
    return { counting: { floor } };
  };
  const { transport } = transportWithLatency({
    marks,
    policy: { returnCounts: true, returnsInPlace: false },
  });
  const rateLimit = { max: 1, perMs: 20_000, key: () => "one" };
  return withFlow({ transport, rateLimit }, async ({ bq, clock, put, start, seen }) => {
    // Each 429 delays all turns, so the messages that went back come too early.
    let calls = 0;
    bq.handle(URN, () => calls++ % 2 === 0 && Promise.reject(new RateLimitError(100_000)));
    await put(10);
    await start();
    await clock.advance(HOUR / 2);
    assert.deepEqual([seen.of("handled").length, Math.max(...deliveries.values())], [10, 2]);
  });
});
