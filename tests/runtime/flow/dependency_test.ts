/**
 * Tests how a worker treats a `DependencyError` (`runtime/worker/outage_waits.ts` and
 * `runtime/flow/outage_backoff.ts`).
 *
 * During an _outage_, the worker keeps the failed messages and runs them again without using an
 * attempt. They share one backoff per _round_. The worker is healthy again once a repeated handler
 * has run for the _proof time_: 2 s plus twice the duration of the failed run.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BabelQueue, DependencyError } from "@bq/core";
import { receiveMessages } from "@bq/core/webhook";
import { POLICIES } from "../../contract/decisions.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  latch,
  NO_COUNTS,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { ScriptedTransport } from "../scripted.ts";

/** Adds a middleware that fails while `isDown` is true, and a handler that records its attempts. */
function startOutage(bq: BabelQueue): { isDown: boolean; tries: number; attempts: number[] } {
  const outage = { isDown: true, tries: 0, attempts: [] as number[] };
  bq.use(async (_, next) => {
    outage.tries++;
    if (outage.isDown) throw new DependencyError("store down");
    await next();
  });
  bq.handle(URN, (_, ctx) => void outage.attempts.push(ctx.attempt));
  return outage;
}

for (const [broker, policy] of Object.entries(POLICIES)) {
  test(`${broker}: during an outage the worker settles nothing, receives no more and uses no attempt`, async () => {
    const transport = new ScriptedTransport({}, { policy, leaseMs: 30_000 });
    const options = { transport, maxAttempts: 1, deadLetter: true, concurrency: 2 };
    await withClient(options, async ({ bq, clock, seen }) => {
      const outage = startOutage(bq);
      await bq.connect();
      for (let n = 0; n < 5; n++) {
        transport.put("shop", DEFAULT_BODY, n < 2 ? {} : { leaseUntilMs: Infinity });
      }
      void bq.run();
      await clock.advance(600_000);
      assert.deepEqual(transport.settlements, []);
      assert.equal(transport.receives.length, 1);
      // The backoff doubles from 100 ms to 30 s, and jitter shortens it by up to half.
      const backoffsMs = seen.of("dependencyFailed").map(({ backOffMs }) => backOffMs);
      assert.ok(backoffsMs[0]! <= 100, `the first backoff is ${backoffsMs[0]} ms`);
      assert.ok(backoffsMs.at(-1)! >= 15_000, `the last backoff is ${backoffsMs.at(-1)} ms`);
      assert.ok(backoffsMs.length < 50, `there were ${backoffsMs.length} rounds`);
      // Each round tries both messages, and emits one event.
      assert.equal(outage.tries, 2 * backoffsMs.length);
      const { state, lastError, inFlight } = bq.health().queues[0]!;
      assert.equal(state, "backingOff");
      assert.equal(lastError?.message, "store down");
      assert.equal(inFlight, 2);

      // The dependency recovers.
      outage.isDown = false;
      await clock.advance(30_000);
      assert.deepEqual(outage.attempts, [1, 1, 1, 1, 1]);
      assert.deepEqual(transport.settlements, Array(5).fill("ack"));
      assert.equal(bq.health().queues[0]?.state, "working");
      assert.deepEqual(seen.of("failed"), []);
      assert.deepEqual(seen.of("leaseLost"), []);

      // The next outage starts with a short backoff again.
      outage.isDown = true;
      transport.put("shop");
      await clock.advance(0);
      const { backOffMs } = seen.of("dependencyFailed").at(-1)!;
      assert.ok(backOffMs <= 100, `the second outage starts with a backoff of ${backOffMs} ms`);
    });
  });
}

test("a shutdown requeues a waiting message immediately, and a running message when its dependency fails", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, concurrency: 2 }, async ({ bq, clock }) => {
    const slowHandler = latch();
    const slow = transport.put("shop", DEFAULT_BODY.replace("1042", "0"));
    transport.put("shop");
    bq.handle(URN, async ({ order_id }) => {
      if (order_id === 0) await slowHandler.opened;
      throw new DependencyError("down");
    });
    const stop = new AbortController();
    const running = bq.run({ signal: stop.signal });
    await clock.advance(60_000);
    stop.abort();
    await clock.advance(0);
    assert.deepEqual(transport.settlements, ["return"]);
    slowHandler.open();
    await running;
    assert.deepEqual(transport.settlements, ["return", "return"]);
    assert.equal(transport.settled[1]?.delivery, slow);
  });
});

test("a message that waits for a dependency takes one slot, and each run gets fresh data", async () => {
  await withClient({ concurrency: 2 }, async ({ bq, clock, seen }) => {
    const counts = new Set();
    bq.handle(URN, (data) => {
      if (!data.stuck) return;
      const payload = data as { count: number };
      payload.count++;
      counts.add(payload.count);
      throw new DependencyError("down");
    });
    for (let n = 0; n < 10; n++) await bq.publish(URN, { stuck: n === 0, count: 0 });
    void bq.run();
    await clock.advance(0);
    assert.equal(seen.of("handled").length, 9);
    await clock.advance(1_000);
    const rounds = seen.of("dependencyFailed").length;
    assert.ok(rounds > 1, `there were ${rounds} rounds`);
    // No run has seen an earlier run's increment.
    assert.deepEqual([...counts], [1]);
  });
});

test("a message whose lease is lost during the backoff does not run again, and frees its slot", async () => {
  const transport = new ScriptedTransport({}, { leaseMs: 5_000, extends: false });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const outage = startOutage(bq);
    await bq.connect();
    transport.put("shop");
    void bq.run();
    await clock.advance(5_000);
    assert.equal(seen.of("leaseLost").length, 1);
    outage.isDown = false;
    transport.put("shop");
    await clock.advance(60_000);
    assert.deepEqual(outage.attempts, [1]);
    assert.deepEqual(transport.settlements, ["ack"]);
  });
});

test("RabbitMQ: a long outage releases the message before the consumer timeout, and uses no attempt", async () => {
  const transport = new ScriptedTransport({}, { policy: POLICIES["rabbitmq"]! });
  await withClient({ transport, maxAttempts: 1 }, async ({ bq, clock }) => {
    startOutage(bq);
    transport.put("shop");
    void bq.run();
    // The policy's `maxHoldMs` is 900 s, and the last backoff can add 30 s.
    await clock.advance(931_000);
    assert.deepEqual(transport.settlements, ["release"]);
  });
});

test("RabbitMQ: a message is requeued only once if its last backoff coincides with the worker's periodic check", async () => {
  const transport = new ScriptedTransport({}, { policy: POLICIES["rabbitmq"]! });
  // The worker checks its messages every second. This jitter makes the third backoff 300 ms, so
  // the last backoff expires at exactly 921 s.
  const jitter = [0, 0, 0.5];
  const random = () => jitter.shift() ?? 0;
  await withClient({ transport, maxAttempts: 1, random }, async ({ bq, clock, seen }) => {
    startOutage(bq);
    transport.put("shop");
    void bq.run();
    await clock.advance(931_000);
    assert.deepEqual(transport.settlements, ["return"]);
    assert.deepEqual(seen.of("failed"), []);

    // The worker receives again, so a new message starts new rounds.
    transport.put("shop");
    const roundsBefore = seen.of("dependencyFailed").length;
    await clock.advance(1_000);
    const rounds = seen.of("dependencyFailed").length;
    assert.ok(rounds > roundsBefore, `the number of rounds is still ${rounds}`);
  });
});

test("consume() requeues its messages and returns in a long outage, but waits out a short one", async () => {
  await withClient({ maxAttempts: 1, deadLetter: true, concurrency: 4 }, async ({ bq, clock }) => {
    const outage = startOutage(bq);
    for (let n = 0; n < 2; n++) await bq.publish(URN, {});
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, returned: 2 });

    // This time the dependency recovers after 5 s, within the 30 s that `consume()` waits.
    const consuming = bq.consume({ waitMs: 0, maxMessages: 2 });
    await clock.advance(5_000);
    outage.isDown = false;
    assert.deepEqual(await advanceUntilSettled(consuming, clock), { ...NO_COUNTS, handled: 2 });
    assert.deepEqual(outage.attempts, [1, 1]);
  });
});

test("in an outage, receiveMessages() immediately asks the sender to retry in 10 s, even past maxAttempts", async () => {
  await withClient({ maxAttempts: 2, deadLetter: true }, async ({ bq, seen }) => {
    startOutage(bq);
    const messages = [{ body: DEFAULT_BODY }, { body: DEFAULT_BODY, attempt: 9 }];
    const results = await receiveMessages(bq, messages);
    assert.deepEqual(results, Array(2).fill({ status: "retry", delayMs: 10_000 }));
    assert.equal(seen.of("dependencyFailed").length, 2);
    assert.equal(seen.of("failed").length, 0);
  });
});

test("after an outage in a middleware, the worker is healthy as soon as the message reaches its handler", async () => {
  await withClient({}, async ({ bq, clock }) => {
    let isDown = true;
    bq.use(async (_, next) => {
      if (!isDown) return await next();
      await clock.sleep(10_000);
      throw new DependencyError("no answer");
    });
    bq.handle(URN, () => clock.sleep(100_000));
    await bq.publish(URN, {});
    void bq.run();
    await clock.advance(10_000);
    for (let second = 0; second < 40; second++) {
      assert.equal(bq.health().ok, false, `healthy after ${second} s of the outage`);
      await clock.advance(1_000);
    }
    isDown = false;
    // This allows for a try that is still failing, which takes 10 s, and for its backoff.
    await clock.advance(11_000);
    assert.deepEqual(bq.health().reasons, []);
    await clock.advance(100_000);
  });
});

test("after an outage in the handler, the worker is healthy once a run has lasted for the proof time", async () => {
  await withClient({}, async ({ bq, clock }) => {
    let isDown = true;
    bq.handle(URN, async () => {
      await clock.sleep(3_000);
      if (isDown) throw new DependencyError("no answer");
      await clock.sleep(100_000);
    });
    await bq.publish(URN, {});
    void bq.run();
    await clock.advance(3_000);
    for (let step = 0; step < 40; step++) {
      assert.equal(bq.health().ok, false, `healthy after ${step * 250} ms of the outage`);
      await clock.advance(250);
    }

    // The failed runs took 3 s, so the proof time is 8 s.
    isDown = false;
    await clock.advance(10_000);
    assert.deepEqual(bq.health().reasons, []);
    await clock.advance(100_000);
  });
});

test("if each run fails only after a minute, the worker wrongly turns healthy once, and not in every run", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(URN, async (_, { signal }) => {
      await clock.sleep(60_000, signal);
      throw new DependencyError("no answer");
    });
    await bq.publish(URN, {});
    void bq.run();
    // The first proof time is capped at 30 s, so the second run looks like a recovery. Its failure
    // at about 120 s lifts the cap.
    await clock.advance(100_000);
    assert.equal(bq.health().ok, true);
    await clock.advance(21_000);
    for (let step = 0; step < 30; step++) {
      assert.equal(bq.health().ok, false, `healthy at ${121 + step * 10} s`);
      await clock.advance(10_000);
    }
    await Promise.all([bq.stop(), clock.advance(60_000)]);
  });
});
