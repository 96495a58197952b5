/**
 * Tests `DependencyError`: the worker keeps the message, backs off and uses no attempt.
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

/** Adds a plugin whose dependency is down until the test says otherwise, and a handler. */
function withOutage(bq: BabelQueue): { down: boolean; tries: number; attempts: number[] } {
  const outage = { down: true, tries: 0, attempts: [] as number[] };
  bq.use(async (_, next) => {
    outage.tries++;
    if (outage.down) throw new DependencyError("store down");
    await next();
  });
  bq.handle(URN, (_, ctx) => void outage.attempts.push(ctx.attempt));
  return outage;
}

test("under every policy, an outage settles nothing, receives nothing more and uses no attempt", async () => {
  for (const [broker, policy] of Object.entries(POLICIES)) {
    const transport = new ScriptedTransport({}, { policy, leaseMs: 30_000 });
    const options = { transport, maxAttempts: 1, deadLetter: true, concurrency: 2 };
    await withClient(options, async ({ bq, clock, seen }) => {
      const outage = withOutage(bq);
      await bq.connect();
      for (let n = 0; n < 5; n++) {
        transport.put("shop", DEFAULT_BODY, n < 2 ? {} : { leaseUntilMs: Infinity });
      }
      void bq.run();
      await clock.advance(600_000);
      assert.deepEqual([transport.settlements, transport.receives.length], [[], 1], broker);
      const waits = seen.of("dependencyFailed").map(({ backOffMs }) => backOffMs);
      assert.ok(waits[0]! <= 100 && waits.at(-1)! >= 15_000 && waits.length < 50, `${waits}`);
      assert.equal(outage.tries, 2 * waits.length, "one event for each round");
      const { state, lastError, inFlight } = bq.health().queues[0]!;
      assert.deepEqual([state, lastError?.message, inFlight], ["backingOff", "store down", 2]);

      outage.down = false;
      await clock.advance(30_000);
      assert.deepEqual(outage.attempts, [1, 1, 1, 1, 1], broker);
      assert.deepEqual(transport.settlements, Array(5).fill("ack"), broker);
      assert.equal(bq.health().queues[0]?.state, "working");
      assert.deepEqual([seen.of("failed"), seen.of("leaseLost")], [[], []]);

      outage.down = true;
      transport.put("shop");
      await clock.advance(0);
      assert.ok(seen.of("dependencyFailed").at(-1)!.backOffMs <= 100, "it starts short again");
    });
  }
});

test("a stop returns the messages that wait for a dependency at once, and those that fail later", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, concurrency: 2 }, async ({ bq, clock }) => {
    const door = latch();
    const slow = transport.put("shop", DEFAULT_BODY.replace("1042", "0"));
    transport.put("shop");
    bq.handle(URN, async ({ order_id }) => {
      if (order_id === 0) await door.opened;
      throw new DependencyError("down");
    });
    const stop = new AbortController();
    const running = bq.run({ signal: stop.signal });
    await clock.advance(60_000);
    stop.abort();
    await clock.advance(0);
    assert.deepEqual(transport.settlements, ["return"]);
    door.open();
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
      counts.add(++(data as { count: number }).count);
      throw new DependencyError("down");
    });
    for (let n = 0; n < 10; n++) await bq.publish(URN, { stuck: n === 0, count: 0 });
    void bq.run();
    await clock.advance(0);
    assert.equal(seen.of("handled").length, 9);
    await clock.advance(1_000);
    assert.ok(seen.of("dependencyFailed").length > 1);
    assert.deepEqual([...counts], [1]);
  });
});

test("a message whose lease is lost during the backoff does not run again, and frees its slot", async () => {
  const transport = new ScriptedTransport({}, { leaseMs: 5_000, extends: false });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const outage = withOutage(bq);
    await bq.connect();
    transport.put("shop");
    void bq.run();
    await clock.advance(5_000);
    assert.equal(seen.of("leaseLost").length, 1);
    outage.down = false;
    transport.put("shop");
    await clock.advance(60_000);
    assert.deepEqual([outage.attempts, transport.settlements], [[1], ["ack"]]);
  });
});

test("RabbitMQ gets a message back uncounted before its consumer timeout", async () => {
  const transport = new ScriptedTransport({}, { policy: POLICIES["rabbitmq"]! });
  await withClient({ transport, maxAttempts: 1 }, async ({ bq, clock }) => {
    withOutage(bq);
    transport.put("shop");
    void bq.run();
    await clock.advance(931_000);
    assert.deepEqual(transport.settlements, ["release"]);
  });
});

test("RabbitMQ gets it back once, uncounted, when its last backoff ends with the worker's review", async () => {
  const transport = new ScriptedTransport({}, { policy: POLICIES["rabbitmq"]! });
  // The worker reviews its messages each second. With a third backoff of 300 ms, the last ends at 921 s.
  const jitter = [0, 0, 0.5];
  const random = () => jitter.shift() ?? 0;
  await withClient({ transport, maxAttempts: 1, random }, async ({ bq, clock, seen }) => {
    withOutage(bq);
    transport.put("shop");
    void bq.run();
    await clock.advance(931_000);
    assert.deepEqual([transport.settlements, seen.of("failed")], [["return"], []]);

    transport.put("shop");
    const rounds = seen.of("dependencyFailed").length;
    await clock.advance(1_000);
    assert.ok(seen.of("dependencyFailed").length > rounds, "the worker receives again");
  });
});

test("consume() waits for a short outage, and ends in a long one with the messages on the queue", async () => {
  await withClient({ maxAttempts: 1, deadLetter: true, concurrency: 4 }, async ({ bq, clock }) => {
    const outage = withOutage(bq);
    for (let n = 0; n < 2; n++) await bq.publish(URN, {});
    assert.deepEqual(await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock), {
      ...NO_COUNTS,
      returned: 2,
    });
    const consuming = bq.consume({ waitMs: 0, maxMessages: 2 });
    await clock.advance(5_000);
    outage.down = false;
    assert.deepEqual(await advanceUntilSettled(consuming, clock), { ...NO_COUNTS, handled: 2 });
    assert.deepEqual(outage.attempts, [1, 1]);
  });
});

test("the sender of a pushed message is asked at once to try later, at any attempt", async () => {
  await withClient({ maxAttempts: 2, deadLetter: true }, async ({ bq, seen }) => {
    withOutage(bq);
    const results = await receiveMessages(bq, [{ body: DEFAULT_BODY }, {
      body: DEFAULT_BODY,
      attempt: 9,
    }]);
    assert.deepEqual(results, Array(2).fill({ status: "retry", delayMs: 10_000 }));
    assert.deepEqual([seen.of("dependencyFailed").length, seen.of("failed").length], [2, 0]);
  });
});

test("a worker is ready again when the job that met the outage reaches its handler", async () => {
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
      assert.equal(bq.health().ok, false, `after ${second} s of the outage`);
      await clock.advance(1_000);
    }
    isDown = false;
    await clock.advance(11_000);
    assert.deepEqual(bq.health().reasons, []);
    await clock.advance(100_000);
  });
});

test("after a handler's own outage, a worker is ready when a run has outlasted the failed ones", async () => {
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
      assert.equal(bq.health().ok, false, `after ${step} steps of the outage`);
      await clock.advance(250);
    }
    isDown = false;
    await clock.advance(10_000);
    assert.deepEqual(bq.health().reasons, []);
    await clock.advance(100_000);
  });
});

test("a job that fails after a minute makes its worker ready once, and not in each run", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(URN, async (_, { signal }) => {
      await clock.sleep(60_000, signal);
      throw new DependencyError("no answer");
    });
    await bq.publish(URN, {});
    void bq.run();
    await clock.advance(121_000);
    for (let step = 0; step < 30; step++) {
      assert.equal(bq.health().ok, false, `after ${step} steps`);
      await clock.advance(10_000);
    }
    await Promise.all([bq.stop(), clock.advance(60_000)]);
  });
});
