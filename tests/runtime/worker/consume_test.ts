/**
 * Tests the counts that `consume()` returns, and when it stops (`runtime/worker/worker.ts`).
 *
 * `consume()` works until a receive finds no message within `waitMs`, which is 1 s by default, or
 * until it has received `maxMessages`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inject } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  envelope,
  latch,
  NO_COUNTS,
  NOW_MS,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

test("consume() counts the outcome of every delivery", async () => {
  await withClient({ deadLetter: true, onUnknownUrn: "dead_letter" }, async ({ bq, clock }) => {
    bq.handle(URN, ({ fails }, ctx) => {
      if (ctx.attempt <= Number(fails)) throw new Error("boom");
    });
    await inject(bq, "shop", envelope({ data: '{"fails":0}' }));
    await inject(bq, "shop", envelope({ data: '{"fails":1}' }));
    await inject(bq, "shop", envelope({ data: '{"fails":9}' }));
    await inject(bq, "shop", envelope({ job: '"urn:babel:unknown"' }));
    await inject(bq, "shop", "not json");

    // The second message fails once, and is retried once. The third fails all 3 attempts, so it
    // is retried twice and then dead-lettered. The last two are dead-lettered without running.
    assert.deepEqual(await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock), {
      ...NO_COUNTS,
      handled: 2,
      failed: 4,
      retried: 3,
      deadLettered: 3,
    });
    assert.deepEqual(await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock), NO_COUNTS);
  });
});

test("consume() counts failed, poison and unknown messages as dropped if dead-lettering is off", async () => {
  await withClient(
    { onUnknownUrn: "delete", deadLetter: false, maxAttempts: 1 },
    async ({ bq, clock, seen }) => {
      bq.handle(URN, () => {
        throw new Error("boom");
      });
      for (const body of [DEFAULT_BODY, "not json", envelope({ job: '"urn:babel:unknown"' })]) {
        await inject(bq, "shop", body);
      }
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(counts, { ...NO_COUNTS, failed: 1, dropped: 3 });
      assert.deepEqual(seen.of("dropped").map(({ reason }) => reason), [
        "failed",
        "poison",
        "unknown_urn",
      ]);
    },
  );
});

// Contract: C170.
test("consume() on an empty queue resolves after waitMs, or immediately if waitMs is 0", async () => {
  await withClient({}, async ({ bq, clock }) => {
    assert.deepEqual(await bq.consume({ waitMs: 0 }), NO_COUNTS);

    const waits = [{ options: { waitMs: 250 }, waitMs: 250 }, { options: {}, waitMs: 1_000 }];
    for (const { options, waitMs } of waits) {
      let hasResolved = false;
      const consuming = bq.consume(options).then(() => hasResolved = true);
      await clock.advance(waitMs - 1);
      assert.equal(hasResolved, false, `consume() resolved before ${waitMs} ms`);
      await clock.advance(1);
      assert.equal(hasResolved, true, `consume() is still pending after ${waitMs} ms`);
      await consuming;
    }
  });
});

test("consume() restarts its wait after each message, and stops at the first empty receive", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(URN, () => {});

    // The gaps are 80, 80 and 101 ms, so only the third message misses the wait of 100 ms.
    for (const delayMs of [80, 160, 261]) await bq.publish(URN, {}, { delayMs });
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 100 }), clock);
    assert.equal(counts.handled, 2);
  });
});

// Contract: C170.
const PARALLELISM = [
  { concurrency: 1, maxConcurrentReceives: 1 },
  { concurrency: 2, maxConcurrentReceives: 1 },
  { concurrency: 3, maxConcurrentReceives: 2 },
  { concurrency: 8, maxConcurrentReceives: 3 },
  { concurrency: 50, maxConcurrentReceives: 1 },
];

for (const { concurrency, maxConcurrentReceives } of PARALLELISM) {
  for (const maxMessages of [1, 3, 7, 20]) {
    test(`consume() takes exactly maxMessages (${maxMessages}), with concurrency ${concurrency} and maxConcurrentReceives ${maxConcurrentReceives}`, async () => {
      const transport = new ScriptedTransport({}, { maxConcurrentReceives });
      await withClient({ transport }, async ({ bq, clock }) => {
        await bq.connect();
        let peakHandlers = 0;
        let runningHandlers = 0;
        bq.handle(URN, async () => {
          runningHandlers++;
          peakHandlers = Math.max(peakHandlers, runningHandlers);
          await clock.sleep(100);
          runningHandlers--;
        });
        for (let n = 0; n < 20; n++) transport.put("shop");
        const consuming = bq.consume({ concurrency, maxMessages, waitMs: 1_000 });
        assert.deepEqual(await advanceUntilSettled(consuming, clock), {
          ...NO_COUNTS,
          handled: maxMessages,
        });
        assert.equal(transport.settled.length, maxMessages);
        assert.ok(
          transport.settlements.every((kind) => kind === "ack"),
          `the settlements were ${transport.settlements}`,
        );
        assert.equal(peakHandlers, Math.min(concurrency, maxMessages));
      });
    });
  }
}

test("consume() stops before maxMessages if the queue runs empty", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(URN, () => {});
    for (let n = 0; n < 2; n++) await bq.publish(URN, {});
    const counts = await advanceUntilSettled(
      bq.consume({ maxMessages: 5, concurrency: 4, waitMs: 0 }),
      clock,
    );
    assert.equal(counts.handled, 2);
  });
});

test("a retry of the same message counts towards maxMessages", async () => {
  await withClient({}, async ({ bq, transport, clock }) => {
    const attempts: number[] = [];
    bq.handle(URN, (_, ctx) => {
      attempts.push(ctx.attempt);
      throw new Error("boom");
    });
    await inject(bq, "shop", DEFAULT_BODY);
    const counts = await advanceUntilSettled(bq.consume({ maxMessages: 2, waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, failed: 2, retried: 2 });
    assert.deepEqual(attempts, [1, 2]);
    assert.deepEqual(await queuedBodies(transport, "shop"), [envelope({ attempts: "2" })]);
  });
});

test("when its signal aborts, consume() finishes the running handlers and leaves the rest queued", async () => {
  await withClient({ concurrency: 2 }, async ({ bq, transport, clock }) => {
    const handlersMayReturn = latch();
    const stop = new AbortController();
    bq.handle(URN, () => handlersMayReturn.opened);
    for (let n = 0; n < 5; n++) await bq.publish(URN, {});
    const consuming = bq.consume({ signal: stop.signal });
    await clock.advance(0);
    stop.abort();
    handlersMayReturn.open();
    assert.equal((await advanceUntilSettled(consuming, clock)).handled, 2);
    assert.deepEqual(await transport.size("shop"), { ready: 3, delayed: 0, inFlight: 0 });
  });
});

test("consume() with the queue option reads that queue, and not the default queue", async () => {
  await withClient({}, async ({ bq, transport, clock }) => {
    const queues: string[] = [];
    bq.handle(URN, (_, ctx) => void queues.push(ctx.queue));
    await bq.publish(URN, {});
    await bq.publish(URN, {}, { queue: "video" });
    assert.equal(
      (await advanceUntilSettled(bq.consume({ queue: "video", waitMs: 0 }), clock)).handled,
      1,
    );
    assert.deepEqual(queues, ["video"]);
    assert.equal((await transport.size("shop")).ready, 1);
  });
});

test("each consume() returns its own counts, which a later call does not change", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(URN, () => {});
    await bq.publish(URN, {});
    const first = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await bq.publish(URN, {});
    const second = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(first.handled, 1);
    assert.equal(second.handled, 1);
  });
});

test("consume() does not wait for a message that is delayed beyond waitMs", async () => {
  await withClient({}, async ({ bq, transport, clock }) => {
    bq.handle(URN, () => {});
    await bq.publish(URN, {}, { delayMs: 5_000 });
    assert.deepEqual(await advanceUntilSettled(bq.consume(), clock), NO_COUNTS);
    assert.equal(clock.now(), NOW_MS + 1_000);
    assert.equal((await transport.size("shop")).delayed, 1);
  });
});
