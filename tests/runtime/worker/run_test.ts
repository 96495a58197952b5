/**
 * Tests which queues `run()` consumes, how many messages it takes, and when it resolves
 * (`runtime/worker/worker_pool.ts`, `runtime/worker/worker.ts`).
 *
 * Each queue gets one worker. A worker has `concurrency` _slots_, each of which runs one handler at
 * a time.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { RunOptions } from "@bq/core";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  latch,
  NO_COUNTS,
  NOW_MS,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

/** Tracks the number of concurrent handlers of each queue. */
class ConcurrencyMeter {
  readonly running: Record<string, number> = {};
  readonly peak: Record<string, number> = {};

  async track(queue: string, work: Promise<void>): Promise<void> {
    const count = (this.running[queue] ?? 0) + 1;
    this.running[queue] = count;
    this.peak[queue] = Math.max(this.peak[queue] ?? 0, count);
    await work;
    this.running[queue]!--;
  }
}

const SLOT_CASES: readonly { options: RunOptions; slots: Record<string, number> }[] = [
  { options: { queues: { shop: 3, video: 1 } }, slots: { shop: 3, video: 1 } },
  { options: { queues: { shop: 3, video: 1 }, concurrency: 9 }, slots: { shop: 3, video: 1 } },
  { options: { queues: ["shop", "video"], concurrency: 4 }, slots: { shop: 4, video: 4 } },
  { options: { queues: ["shop", "video"] }, slots: { shop: 2, video: 2 } },
  { options: { concurrency: 5 }, slots: { shop: 5 } },
  { options: {}, slots: { shop: 2 } },
];

for (const { options, slots } of SLOT_CASES) {
  const given = JSON.stringify(options);
  // Contract: C171, G53.
  test(`run(${given}) fills each queue's slots, and never runs more handlers`, async () => {
    await withClient({ concurrency: 2 }, async ({ bq, clock, transport }) => {
      const meter = new ConcurrencyMeter();
      bq.handle(URN, (_, ctx) => meter.track(ctx.queue, clock.sleep(100)));
      for (const queue of Object.keys(slots)) {
        for (let n = 0; n < 20; n++) await bq.publish(URN, {}, { queue });
      }
      const running = bq.run(options);
      await clock.advance(99);
      assert.deepEqual(meter.running, slots);

      // This is long enough for even a single slot to handle all 20 messages.
      await clock.advance(100 * 20);
      assert.deepEqual(meter.peak, slots);
      for (const queue of Object.keys(slots)) {
        assert.deepEqual(await transport.size(queue), { ready: 0, delayed: 0, inFlight: 0 });
      }
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  });
}

for (const maxConcurrentReceives of [1, 2, 3]) {
  test(`run() requests one message per free slot, within a maxConcurrentReceives of ${maxConcurrentReceives}`, async () => {
    let openReceives = 0;
    let peakOpenReceives = 0;
    let requestedMessages = 0;
    const transport = new ScriptedTransport({}, { maxConcurrentReceives });
    transport.script.receive = (_queue, max) => {
      openReceives++;
      requestedMessages += max;
      peakOpenReceives = Math.max(peakOpenReceives, openReceives);
      return transport.context!.clock.sleep(50).then(() => {
        openReceives--;
        requestedMessages -= max;
        return [];
      });
    };
    await withClient({ transport, concurrency: 7 }, async ({ bq, clock }) => {
      const running = bq.run();

      // Sample at different points within the receives, which take 50 ms each.
      for (let n = 0; n < 20; n++) {
        await clock.advance(13);
        assert.equal(requestedMessages, 7, `sample ${n}: ${requestedMessages} requested, not 7`);
      }
      assert.equal(peakOpenReceives, maxConcurrentReceives);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  });
}

test("a slot is freed when its settlement is sent, so the next receive starts in the same event-loop turn", async () => {
  const order: string[] = [];
  const transport = new ScriptedTransport();
  transport.script.settle = () => {
    order.push("settle");
    setTimeout(() => order.push("next turn"), 0);
    return Promise.resolve("settled");
  };
  transport.script.receive = () => {
    order.push("receive");
    return undefined;
  };
  await withClient({ transport }, async ({ bq, clock }) => {
    const handlerMayReturn = latch();
    bq.handle(URN, () => handlerMayReturn.opened);
    const running = bq.run();
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(0);

    order.length = 0;
    handlerMayReturn.open();
    await clock.advance(0);
    await clock.advance(0);
    assert.deepEqual(order, ["settle", "receive", "next turn"]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("the worker stops receiving while its pending settlements equal concurrency plus prefetch", async () => {
  const settlesMayFinish = latch();
  const transport = new ScriptedTransport({
    settle: () => settlesMayFinish.opened.then(() => "settled"),
  });
  await withClient({ transport, concurrency: 2, prefetch: 3 }, async ({ bq, clock }) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    const running = bq.run();
    await clock.advance(0);
    for (let n = 0; n < 20; n++) transport.put("shop");
    await clock.advance(0);
    assert.equal(bq.health().queues[0]!.settling, 2 + 3);
    assert.equal(handled, 2 + 3);

    settlesMayFinish.open();
    await clock.advance(1_000);
    assert.equal(handled, 20);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

// Contract: C171, G53.
test("run() and consume() reject a queue that already has a worker, but accept other queues", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    const alreadyHasWorker = {
      name: "BabelQueueError",
      code: "invalid_option",
      message: "Cannot consume 'shop': it already has a worker",
    };
    await assert.rejects(bq.run({ queues: ["shop", "video", "shop"] }), alreadyHasWorker);
    const shopRun = bq.run({ queues: ["shop"] });
    await assert.rejects(bq.run({ queues: ["shop"] }), alreadyHasWorker);
    await assert.rejects(bq.run({ queues: { video: 1, shop: 1 } }), alreadyHasWorker);
    await assert.rejects(bq.consume({ queue: "shop" }), alreadyHasWorker);

    // A rejected `run()` reserves none of its queues, so "video" is still free.
    const videoRun = bq.run({ queues: ["video"] });
    const consuming = bq.consume({ queue: "mail", waitMs: 0 });
    await clock.advance(0);
    assert.deepEqual(bq.health().queues.map(({ queue }) => queue), ["shop", "video"]);
    assert.equal((await advanceUntilSettled(consuming, clock)).handled, 0);
    await advanceUntilSettled(bq.stop(), clock);
    await Promise.all([shopRun, videoRun]);

    // After the stop, both queues are free again.
    const restarted = bq.run({ queues: ["shop", "video"] });
    await clock.advance(0);
    assert.deepEqual(bq.health().queues.map(({ state }) => state), ["working", "working"]);
    await advanceUntilSettled(Promise.all([bq.stop(), restarted]), clock);
  });
});

test("run() and consume() reject a queue that is its own dead-letter queue, without connecting", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, deadLetter: "dead" }, async ({ bq }) => {
    const refusal = {
      code: "invalid_option",
      message: /^Cannot consume 'dead': it is its own dead-letter queue/,
    };
    await assert.rejects(bq.run({ queues: ["shop", "dead"] }), refusal);
    await assert.rejects(bq.consume({ queue: "dead" }), refusal);
    assert.equal(transport.opens, 0);
    assert.equal(transport.subscriptions.length, 0);
  });
});

test("run() rejects if the client's default queue is its own dead-letter queue", async () => {
  await withClient({ queue: "dead", deadLetter: "dead" }, async ({ bq }) => {
    await assert.rejects(bq.run(), { code: "invalid_option" });
  });
});

test("consume() accepts shop.dlq, and dead-letters its failures to shop.dlq.dlq", async () => {
  await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, transport, clock }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await advanceUntilSettled(bq.consume({ queue: "shop.dlq", waitMs: 0 }), clock);
    assert.equal((await queuedBodies(transport, "shop.dlq.dlq")).length, 1);
  });
});

test("run() and consume() resolve immediately and receive nothing if their signal is already aborted", async () => {
  await withClient({}, async ({ bq, transport, clock, seen }) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    await bq.publishRaw("shop", bytes(DEFAULT_BODY));
    const signal = AbortSignal.abort();
    await advanceUntilSettled(bq.run({ signal }), clock);
    await advanceUntilSettled(bq.run({ forceSignal: signal }), clock);
    assert.deepEqual(await advanceUntilSettled(bq.consume({ signal }), clock), NO_COUNTS);
    assert.equal(clock.now(), NOW_MS);
    assert.equal(handled, 0);
    assert.deepEqual(await queuedBodies(transport, "shop"), [DEFAULT_BODY]);
    assert.equal(seen.of("returned").length, 0);
  });
});

test("after its signal aborts, run() resolves once the running handlers' messages are settled", async () => {
  await withClient({ concurrency: 2 }, async ({ bq, transport, clock }) => {
    const stop = new AbortController();
    const handlersAborted: boolean[] = [];
    bq.handle(URN, async (_, ctx) => {
      await clock.sleep(5_000);
      handlersAborted.push(ctx.signal.aborted);
    });
    for (let n = 0; n < 6; n++) await bq.publish(URN, {});
    let hasResolved = false;
    const running = bq.run({ signal: stop.signal }).then(() => hasResolved = true);
    await clock.advance(1_000);

    // The two running handlers have 4 s left.
    stop.abort();
    await clock.advance(3_999);
    assert.equal(hasResolved, false);
    await clock.advance(1);
    assert.equal(hasResolved, true);
    await running;
    assert.deepEqual(handlersAborted, [false, false]);
    assert.deepEqual(await transport.size("shop"), { ready: 4, delayed: 0, inFlight: 0 });
  });
});

test("run() emits started and stopped events that list its queues", async () => {
  await withClient({}, async ({ bq, clock, seen }) => {
    const running = bq.run({ queues: ["shop", "video"] });
    await clock.advance(0);
    assert.deepEqual(seen.of("started").map(({ queues }) => queues), [["shop", "video"]]);
    assert.equal(seen.of("stopped").length, 0);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    assert.deepEqual(seen.of("stopped").map(({ queues }) => queues), [["shop", "video"]]);
  });
});

test("20,000 poison messages that arrive together are all dead-lettered", async () => {
  const count = 20_000;
  const transport = new ScriptedTransport();
  await withClient({ transport, concurrency: count, deadLetter: true }, async ({ bq, clock }) => {
    await bq.connect();
    for (let n = 0; n < count; n++) transport.put("shop", "not json");
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.deadLettered, count);
    assert.equal(new Set(transport.settled.map(({ delivery }) => delivery)).size, count);
  });
});
