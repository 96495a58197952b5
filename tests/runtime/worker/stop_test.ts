/**
 * Tests graceful and forced stops (`runtime/worker/worker.ts`, `runtime/worker/shutdown.ts`).
 *
 * The last tenth of `shutdownTimeoutMs`, but at most 1 s, is reserved for cleanup. A handler that
 * still runs at that _deadline_ is aborted, and its message is requeued with a "return" settlement.
 * If the handler finishes afterwards, the worker only emits `lateResult`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, type HandlerContext } from "@bq/core";
import { inject } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  envelope,
  latch,
  NOW_MS,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

test("stop() on an idle client resolves, even repeatedly, and consume() works afterwards", async () => {
  await withClient({}, async ({ bq, clock }) => {
    await bq.stop();
    await bq.stop();
    bq.handle(URN, () => {});
    await bq.publish(URN, {});
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 1);
    await bq.stop();
    await bq.publish(URN, {});
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 1);
  });
});

test("an earlier stop() does not stop a later run()", async () => {
  await withClient({}, async ({ bq, clock, seen }) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    for (let round = 1; round <= 2; round++) {
      await bq.stop();
      const running = bq.run();
      await bq.publish(URN, {});
      await clock.advance(60_000);
      assert.equal(handled, round);
      assert.equal(bq.health().state, "working");
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    }
    assert.equal(seen.of("stopped").length, 2);
  });
});

// Contract: C164, G49.
test("stop() lets running handlers finish, settles their messages, and receives no more", async () => {
  await withClient({ concurrency: 3 }, async ({ bq, transport, clock, seen }) => {
    const signals: AbortSignal[] = [];
    bq.handle(URN, async ({ n }, ctx) => {
      signals.push(ctx.signal);
      await clock.sleep(10_000);
      if (n === 1) throw new Error("boom");
    });
    for (let n = 0; n < 5; n++) await bq.publish(URN, { n });
    const running = bq.run();
    await clock.advance(1_000);

    // The three running handlers have 9 s left.
    const stopping = bq.stop();
    await clock.advance(8_999);
    assert.equal(bq.health().state, "stopping");
    assert.ok(
      signals.every(({ aborted }) => !aborted),
      `the handlers' abort flags are ${signals.map(({ aborted }) => aborted)}`,
    );

    await clock.advance(1);
    await Promise.all([stopping, running]);
    assert.equal(clock.now(), NOW_MS + 10_000);
    assert.equal(seen.of("handled").length, 2);
    assert.equal(seen.of("retried").length, 1);

    // The queue holds the retry and the two messages that never started.
    assert.deepEqual(await transport.size("shop"), { ready: 3, delayed: 0, inFlight: 0 });
  });
});

// Contract: C167.
test("stop() requeues a message that waits for a handler slot or arrives later, without running it", async () => {
  const secondReceiveMayReturn = latch();
  const transport = new ScriptedTransport({}, { maxConcurrentReceives: 2 });
  await withClient({ transport, concurrency: 2 }, async ({ bq, clock, seen }) => {
    await bq.connect();
    const handlersMayReturn = latch();
    let handled = 0;
    bq.handle(URN, () => {
      handled++;
      return handlersMayReturn.opened;
    });

    // The queue names only label the messages. "a" and "b" take the two slots, and "c" waits.
    const batches = [
      () => Promise.resolve(["a", "b", "c"].map((queue) => transport.put(queue))),
      () => secondReceiveMayReturn.opened.then(() => [transport.put("late")]),
    ];
    transport.script.receive = () => batches.shift()?.();
    const running = bq.run();
    await clock.advance(0);
    assert.equal(handled, 2);
    assert.equal(bq.health().queues[0]?.inFlight, 3);

    const stopping = bq.stop();
    await clock.advance(0);
    secondReceiveMayReturn.open();
    await clock.advance(0);
    const settlements = (): string[] =>
      transport.settled.map(({ delivery, settlement }) => `${delivery.queue} ${settlement.kind}`);
    assert.deepEqual(settlements(), ["c return", "late return"]);

    handlersMayReturn.open();
    await advanceUntilSettled(Promise.all([stopping, running]), clock);
    assert.deepEqual(settlements().slice(2).sort(), ["a ack", "b ack"]);
    assert.equal(handled, 2);
    assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["shutdown", "shutdown"]);
  });
});

const HANDLER_DEADLINES = [
  { shutdownTimeoutMs: 30_000, abortsAfterMs: 29_000 },
  { shutdownTimeoutMs: 10_000, abortsAfterMs: 9_000 },
  { shutdownTimeoutMs: 5_000, abortsAfterMs: 4_500 },
  { shutdownTimeoutMs: 500, abortsAfterMs: 450 },
  { shutdownTimeoutMs: 0, abortsAfterMs: 0 },
];

for (const { shutdownTimeoutMs, abortsAfterMs } of HANDLER_DEADLINES) {
  // Contract: C58, C165, C168, C169, G49.
  test(`stop() aborts a handler after ${abortsAfterMs} ms and requeues its message unchanged, if shutdownTimeoutMs is ${shutdownTimeoutMs}`, async () => {
    // Parsing and re-encoding this body would change its whitespace and its numbers.
    const data = '{"n":12345678901234567890, "x":1.0}';
    const body = ` ${envelope({ data, extra: "[1e400]" })}\n`;
    await withClient({ shutdownTimeoutMs }, async ({ bq, transport, clock, seen }) => {
      const contexts: HandlerContext[] = [];
      const handlerMayReturn = latch();
      bq.handle(URN, (_, ctx) => {
        contexts.push(ctx);
        void ctx.signal;
        return handlerMayReturn.opened;
      });
      await inject(bq, "shop", body, { headers: { tenant: "7" } });
      const running = bq.run();
      await clock.advance(50);

      const stopCalledAtMs = clock.now();
      const stopping = bq.stop();
      if (abortsAfterMs > 0) {
        await clock.advance(abortsAfterMs - 1);
        assert.equal(contexts[0]!.signal.aborted, false);
        await clock.advance(1);
      }
      const reason: unknown = contexts[0]!.signal.reason;
      assert.ok(reason instanceof BabelQueueError, `the abort reason is ${reason}`);
      assert.equal(reason.code, "shutdown");
      await clock.advance(0);
      await Promise.all([stopping, running]);
      assert.equal(clock.now() - stopCalledAtMs, abortsAfterMs);
      assert.deepEqual(await queuedBodies(transport, "shop"), [body]);
      const [requeued] = await Array.fromAsync(transport.peek("shop"));
      assert.deepEqual({ ...requeued?.headers }, { tenant: "7" });

      // The handler succeeds too late, so its message stays on the queue.
      handlerMayReturn.open();
      await clock.advance(0);
      assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["shutdown"]);
      assert.equal(seen.of("lateResult").length, 1);
      assert.equal(seen.of("handled").length, 0);
      assert.equal(seen.of("shutdownTimedOut").length, 0);
      assert.deepEqual(await queuedBodies(transport, "shop"), [body]);
    });
  });
}

test("a message that is requeued at the deadline reaches the next worker as attempt 1", async () => {
  await withClient({ shutdownTimeoutMs: 100 }, async ({ bq, clock }) => {
    const attempts: number[] = [];
    bq.handle(URN, (_, ctx) => {
      attempts.push(ctx.attempt);
      return attempts.length === 1 ? hangForever() : undefined;
    });
    await bq.publish(URN, {});
    const running = bq.run();
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(attempts, [1, 1]);
  });
});

test("a handler that rejects when aborted at the deadline causes a requeue and lateResult, not a failure", async () => {
  const transport = new ScriptedTransport();
  await withClient(
    { transport, shutdownTimeoutMs: 100, maxAttempts: 1 },
    async ({ bq, clock, seen }) => {
      bq.handle(
        URN,
        (_, { signal }) =>
          new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason))),
      );
      const running = bq.run();
      await clock.advance(0);
      transport.put("shop");
      await clock.advance(0);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      assert.deepEqual(transport.settlements, ["return"]);
      assert.equal(seen.of("failed").length, 0);
      assert.equal(seen.of("lateResult").length, 1);
    },
  );
});

for (const stopsFirst of [false, true]) {
  const when = stopsFirst ? "during a graceful stop" : "without an earlier stop";
  // Contract: C166.
  test(`forceSignal aborts handlers and requeues their messages immediately, ${when}`, async () => {
    const transport = new ScriptedTransport();
    await withClient({ transport, concurrency: 2 }, async ({ bq, clock }) => {
      const stop = new AbortController();
      const force = new AbortController();
      const signals: AbortSignal[] = [];
      bq.handle(URN, (_, ctx) => {
        signals.push(ctx.signal);
        return hangForever();
      });
      const running = bq.run({ signal: stop.signal, forceSignal: force.signal });
      await clock.advance(0);
      for (let n = 0; n < 2; n++) transport.put("shop");
      await clock.advance(0);
      if (stopsFirst) stop.abort();
      await clock.advance(100);
      assert.equal(transport.settled.length, 0);

      force.abort();
      assert.deepEqual(transport.settlements, ["return", "return"]);
      assert.ok(
        signals.every(({ aborted }) => aborted),
        `the handlers' abort flags are ${signals.map(({ aborted }) => aborted)}`,
      );
      await clock.advance(0);
      await running;
      assert.equal(clock.now(), NOW_MS + 100);
    });
  });
}

test("a second stop() waits for the first, and does not extend its deadline", async () => {
  await withClient({ shutdownTimeoutMs: 10_000 }, async ({ bq, clock }) => {
    bq.handle(URN, () => hangForever());
    await bq.publish(URN, {});
    const running = bq.run();
    await clock.advance(0);
    const first = bq.stop();
    await clock.advance(5_000);
    const second = bq.stop();

    // The handler is aborted 9 s after the first call: the 10 s timeout minus 1 s for cleanup.
    let hasEitherResolved = false;
    void Promise.race([first, second]).then(() => hasEitherResolved = true);
    await clock.advance(3_999);
    assert.equal(hasEitherResolved, false);
    await clock.advance(1);
    await Promise.all([first, second, running]);
    assert.equal(clock.now(), NOW_MS + 9_000);
  });
});

const STOP_TIMEOUTS = [
  { shutdownTimeoutMs: 20_000, givesUpAfterMs: 20_000 },
  { shutdownTimeoutMs: 5_000, givesUpAfterMs: 5_000 },
  // A shutdown may always take 1 s.
  { shutdownTimeoutMs: 0, givesUpAfterMs: 1_000 },
];

for (const { shutdownTimeoutMs, givesUpAfterMs } of STOP_TIMEOUTS) {
  test(`stop() gives up on hung settlements after ${givesUpAfterMs} ms and reports them as unfinished, if shutdownTimeoutMs is ${shutdownTimeoutMs}`, async () => {
    const transport = new ScriptedTransport({ settle: () => hangForever() });
    await withClient(
      { transport, shutdownTimeoutMs, concurrency: 2 },
      async ({ bq, clock, seen }) => {
        bq.handle(URN, ({ hangs }) => hangs ? hangForever() : undefined);
        const running = bq.run();
        await clock.advance(0);
        transport.put("shop", envelope({ data: '{"hangs":true}' }));
        transport.put("shop");
        await clock.advance(0);

        const stopCalledAtMs = clock.now();
        const stopping = bq.stop();
        await advanceUntilSettled(Promise.all([stopping, running]), clock);
        assert.equal(clock.now() - stopCalledAtMs, givesUpAfterMs);
        assert.deepEqual(transport.settlements, ["ack", "return"]);
        assert.deepEqual(seen.of("shutdownTimedOut"), [
          { level: "error", type: "shutdownTimedOut", unfinished: 2 },
        ]);
      },
    );
  });
}

const fails = (): Promise<never> => Promise.reject(new Error("down"));

const OUTAGES = [
  { when: "receiving keeps failing", script: { receive: fails } },
  { when: "subscribing keeps failing", script: { subscribe: fails } },
  { when: "connecting keeps failing", script: { open: fails } },
  { when: "connecting hangs", script: { open: () => hangForever<void>() } },
];

for (const { when, script } of OUTAGES) {
  test(`stop() resolves immediately while ${when}`, async () => {
    const transport = new ScriptedTransport(script);
    await withClient({ transport, random: () => 0 }, async ({ bq, clock }) => {
      const running = bq.run();
      await clock.advance(5_000);
      const stopping = bq.stop();
      await clock.advance(0);
      await Promise.all([stopping, running]);
      assert.equal(clock.now(), NOW_MS + 5_000);
      const health = bq.health();
      assert.equal(health.state, "idle");
      assert.deepEqual(health.queues, []);
    });
  });
}

test("stop() resolves within shutdownTimeoutMs if a subscribe hangs", async () => {
  const transport = new ScriptedTransport({ subscribe: () => hangForever() });
  await withClient({ transport, shutdownTimeoutMs: 2_000 }, async ({ bq, clock }) => {
    const running = bq.run();
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    assert.ok(clock.now() <= NOW_MS + 2_000, `the shutdown took ${clock.now() - NOW_MS} ms`);
  });
});

test("a handler that calls stop() without awaiting it finishes, and the next message stays queued", async () => {
  await withClient({}, async ({ bq, transport, clock }) => {
    let stopping: Promise<void> | undefined;
    bq.handle(URN, async () => {
      stopping = bq.stop();
      await clock.sleep(100);
    });
    for (let n = 0; n < 2; n++) await bq.publish(URN, {});
    const running = bq.run();
    await clock.advance(100);
    await Promise.all([running, stopping]);
    assert.deepEqual(await transport.size("shop"), { ready: 1, delayed: 0, inFlight: 0 });
  });
});

test("a handler that awaits stop() has its message requeued at the deadline, and then resumes", async () => {
  await withClient({ shutdownTimeoutMs: 5_000 }, async ({ bq, transport, clock, seen }) => {
    let hasHandlerResumed = false;
    bq.handle(URN, async () => {
      await bq.stop();
      hasHandlerResumed = true;
    });
    await inject(bq, "shop", DEFAULT_BODY);
    const running = bq.run();
    await clock.advance(0);

    // The deadline is the 5 s timeout minus 500 ms for cleanup.
    await clock.advance(4_499);
    assert.equal(hasHandlerResumed, false);
    assert.equal(seen.of("returned").length, 0);
    await clock.advance(1);
    assert.equal(seen.of("returned").length, 1);

    await advanceUntilSettled(running, clock);
    assert.deepEqual(await queuedBodies(transport, "shop"), [DEFAULT_BODY]);
    await clock.advance(0);
    assert.equal(hasHandlerResumed, true);
    assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["shutdown"]);
    assert.equal(seen.of("lateResult").length, 1);
  });
});

test("stop() stops every run() and consume(), but leaves the transport open for publishing", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    const runs = [
      bq.run({ queues: ["a", "b"] }),
      bq.run({ queues: ["c"] }),
      bq.consume({ queue: "d", waitMs: 3_600_000 }),
    ];
    await clock.advance(0);
    await advanceUntilSettled(bq.stop(), clock);
    await Promise.all(runs);
    assert.equal(clock.now(), NOW_MS);
    assert.equal(transport.log.includes("close"), false);
    await bq.publish(URN, {});
    assert.equal(transport.published.length, 1);
  });
});

test("stop() leaves an unfinished message instead of requeuing it, if the transport's shutdown policy is 'leave'", async () => {
  const transport = new ScriptedTransport({}, { policy: { shutdown: "leave" } });
  await withClient({ transport, shutdownTimeoutMs: 100 }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => hangForever());
    const running = bq.run();
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    assert.deepEqual(transport.settlements, ["leave"]);
    assert.equal(seen.of("left").length, 1);
  });
});
