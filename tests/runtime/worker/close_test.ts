/**
 * Tests the order of steps and the timeout of `close()` (`runtime/lifecycle.ts`,
 * `runtime/worker/shutdown.ts`).
 *
 * The last tenth of `shutdownTimeoutMs`, but at most 1 s, is reserved for cleanup. A handler that
 * still runs at that _deadline_ is aborted, and its message is requeued with a "return" settlement.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { fakeClock, inject } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  captureConsoleWarnings,
  DEFAULT_BODY,
  envelope,
  NOW_MS,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

test("close() on an unused client closes the transport once, however often it is called", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, seen }) => {
    const first = bq.close();
    assert.equal(bq.close(), first);
    assert.equal(bq[Symbol.asyncDispose](), first);
    await first;
    await bq.close();

    assert.deepEqual(transport.log, ["close"]);
    assert.equal(transport.opens, 0);
    assert.equal(seen.events.length, 0);
    assert.deepEqual(bq.health(), {
      ok: false,
      reasons: ["the client is closed"],
      alive: false,
      state: "closed",
      connected: false,
      queues: [],
    });
  });
});

test("close() lets a running handler finish, settles its message, unsubscribes, then disconnects", async () => {
  const transport = new ScriptedTransport();
  transport.script.settle = () => {
    transport.log.push("settle");
    return undefined;
  };
  await withClient({ transport }, async ({ bq, clock }) => {
    bq.handle(URN, async (_, ctx) => {
      await clock.sleep(2_000);
      // A running handler can still publish after `close()` is called.
      await ctx.publish("urn:babel:orders:paid", {});
      transport.log.push("handled");
    });
    const running = bq.run();
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
    assert.equal(clock.now(), NOW_MS + 2_000);
    assert.equal(transport.published.length, 1);
    assert.deepEqual(transport.log, [
      "subscribe shop",
      "handled",
      "settle",
      "unsubscribe shop",
      "close",
    ]);
  });
});

test("close() requeues a hung handler's message and disconnects within shutdownTimeoutMs", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, shutdownTimeoutMs: 3_000 }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => hangForever());
    const running = bq.run();
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
    assert.ok(clock.now() <= NOW_MS + 3_000, `the shutdown took ${clock.now() - NOW_MS} ms`);
    assert.deepEqual(transport.settlements, ["return"]);
    assert.equal(transport.log.at(-1), "close");
    assert.equal(seen.of("shutdownTimedOut").length, 0);
  });
});

const CLOSE_TIMEOUTS = [
  { shutdownTimeoutMs: 4_000, givesUpAfterMs: 4_000 },
  // A shutdown may always take 1 s.
  { shutdownTimeoutMs: 0, givesUpAfterMs: 1_000 },
];

for (const { shutdownTimeoutMs, givesUpAfterMs } of CLOSE_TIMEOUTS) {
  test(`close() gives up on a hung transport after ${givesUpAfterMs} ms and emits shutdownTimedOut, if shutdownTimeoutMs is ${shutdownTimeoutMs}`, async () => {
    let signal: AbortSignal | undefined;
    const transport = new ScriptedTransport({
      close(given) {
        signal = given;
        return hangForever();
      },
    });
    await withClient({ transport, shutdownTimeoutMs }, async ({ bq, clock, seen }) => {
      await bq.connect();
      let hasClosed = false;
      const closing = bq.close().then(() => hasClosed = true);
      await clock.advance(givesUpAfterMs - 1);
      assert.equal(hasClosed, false);
      assert.equal(signal?.aborted, false);

      await clock.advance(1);
      assert.equal(hasClosed, true);
      assert.equal(signal?.aborted, true);
      await closing;
      assert.deepEqual(seen.of("shutdownTimedOut").map(({ unfinished }) => unfinished), [0]);
      assert.equal(bq.health().state, "closed");
    });
  });
}

test("close() aborts a hung unsubscribe and disconnects within shutdownTimeoutMs", async () => {
  let signal: AbortSignal | undefined;
  const transport = new ScriptedTransport({
    endSubscription(_queue, given) {
      signal = given;
      return hangForever();
    },
  });
  await withClient({ transport, shutdownTimeoutMs: 4_000 }, async ({ bq, clock }) => {
    const running = bq.run();
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
    assert.ok(clock.now() <= NOW_MS + 4_000, `the shutdown took ${clock.now() - NOW_MS} ms`);
    assert.equal(signal?.aborted, true);
    assert.equal(transport.log.at(-1), "close");
  });
});

test("a subscription that fails to close causes a warning, and consume() still resolves", async () => {
  const transport = new ScriptedTransport({
    endSubscription: () => Promise.reject(new Error("refused")),
  });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const warnings = seen.of("warning").filter(({ code }) => code === "transport");
    assert.deepEqual(warnings.map(({ message }) => message), [
      "the subscription to 'shop' did not close: refused",
    ]);
  });
});

test("if the transport fails to close, every call of close() rejects with that error", async () => {
  const failure = new Error("cannot disconnect");
  const transport = new ScriptedTransport({ close: () => Promise.reject(failure) });
  const bq = new BabelQueue(transport, { clock: fakeClock() });
  await bq.connect();
  for (let n = 0; n < 2; n++) await assert.rejects(bq.close(), (error) => error === failure);
  assert.equal(bq.health().state, "closed");
});

test("a handler that calls close() without awaiting it finishes, and its message is acknowledged", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    let closing: Promise<void> | undefined;
    bq.handle(URN, async () => {
      closing = bq.close();
      await clock.sleep(100);
    });
    const running = bq.run();
    await clock.advance(0);
    for (let n = 0; n < 2; n++) transport.put("shop");
    await clock.advance(100);
    await Promise.all([running, closing]);
    assert.equal(clock.now(), NOW_MS + 100);
    assert.deepEqual(transport.settlements, ["ack"]);
    assert.equal(transport.log.at(-1), "close");
  });
});

test("a handler that awaits close() has its message requeued at the deadline, and then resumes", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, shutdownTimeoutMs: 5_000 }, async ({ bq, clock }) => {
    let hasHandlerResumed = false;
    bq.handle(URN, async () => {
      await bq.close();
      hasHandlerResumed = true;
    });
    const running = bq.run();
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(0);

    // The deadline is the 5 s timeout minus 500 ms for cleanup.
    await clock.advance(4_499);
    assert.equal(hasHandlerResumed, false);
    assert.deepEqual(transport.settlements, []);
    await clock.advance(1);
    assert.deepEqual(transport.settlements, ["return"]);

    await advanceUntilSettled(running, clock);
    await clock.advance(0);
    assert.equal(hasHandlerResumed, true);
    assert.ok(clock.now() <= NOW_MS + 5_000, `the shutdown took ${clock.now() - NOW_MS} ms`);
    assert.deepEqual(transport.settlements, ["return"]);
  });
});

test("close() resolves immediately while the worker backs off after a failed receive", async () => {
  const transport = new ScriptedTransport({ receive: () => Promise.reject(new Error("down")) });
  await withClient({ transport }, async ({ bq, clock }) => {
    const running = bq.run();
    await clock.advance(60_000);
    await bq.close();
    await running;
    assert.equal(clock.now(), NOW_MS + 60_000);
  });
});

test("close() during a stop() resolves together with that stop(), at its deadline", async () => {
  await withClient({ shutdownTimeoutMs: 10_000 }, async ({ bq, clock }) => {
    bq.handle(URN, () => hangForever());
    await bq.publish(URN, {});
    const running = bq.run();
    await clock.advance(0);
    const stopping = bq.stop();
    await clock.advance(5_000);
    const closing = bq.close();

    // The handler is aborted 9 s after `stop()`: the 10 s timeout minus 1 s for cleanup.
    let hasEitherResolved = false;
    void Promise.race([stopping, closing]).then(() => hasEitherResolved = true);
    await clock.advance(3_999);
    assert.equal(hasEitherResolved, false);
    await clock.advance(1);
    await Promise.all([stopping, closing, running]);
    assert.equal(clock.now(), NOW_MS + 9_000);
  });
});

test("close() leaves no timer pending, even with leased messages, a hung handler and a hung publish", async () => {
  const transport = new ScriptedTransport({}, { leaseMs: 60_000 });
  await withClient({ transport, shutdownTimeoutMs: 1_000 }, async ({ bq, clock }) => {
    bq.handle(URN, ({ n }) => n === 0 ? hangForever() : undefined);
    const running = bq.run({ queues: ["shop", "video"] });
    await clock.advance(0);
    for (let n = 0; n < 3; n++) transport.put("shop");
    transport.put("shop", envelope({ data: '{"n":0}' }));
    transport.script.publish = () => hangForever();
    const publishRejected = assert.rejects(bq.publish(URN, {}), { code: "publish_uncertain" });
    await clock.advance(10);
    await advanceUntilSettled(Promise.all([bq.close(), running, publishRejected]), clock);
    assert.deepEqual(transport.settlements, ["ack", "ack", "ack", "return"]);
    assert.equal(clock.pending, 0);
  });
});

test("a client that closes gracefully emits no warning", async () => {
  const consoleWarnings = await captureConsoleWarnings(async () => {
    const clock = fakeClock();
    const bq = new BabelQueue(memory(), { clock, deadLetter: true });
    bq.handle(URN, () => {});
    await bq.publish(URN, {});
    const running = bq.run();
    await clock.advance(0);
    await bq.stop();
    await running;
    await advanceUntilSettled(bq.consume(), clock);
    await bq.close();

    const unusedClient = new BabelQueue(memory());
    await unusedClient.close();
  });
  assert.deepEqual(consoleWarnings, []);
});

test("a message that close() requeued reaches the next client as attempt 1", async () => {
  const store = new MemoryStore();
  const firstClientOptions = { transport: memory({ store }), shutdownTimeoutMs: 1_000 };
  await withClient(firstClientOptions, async ({ bq, clock }) => {
    bq.handle(URN, () => hangForever());
    await inject(bq, "shop", DEFAULT_BODY);
    const running = bq.run();
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
  });

  await withClient({ transport: memory({ store }) }, async ({ bq, clock }) => {
    const attempts: number[] = [];
    bq.handle(URN, (_, ctx) => void attempts.push(ctx.attempt));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(attempts, [1]);
  });
});
