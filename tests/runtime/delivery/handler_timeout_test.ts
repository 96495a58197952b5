/**
 * Tests `handlerTimeoutMs` and a handler's own `timeoutMs` (`runtime/worker/handler_slots.ts`).
 *
 * At the timeout, the worker aborts `ctx.signal` and fails the message. It cannot stop the handler,
 * so the handler may still return or throw. That is a _late result_.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { defineMessage, HandlerTimeoutError } from "@bq/core";
import { inject } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  envelope,
  latch,
  NOW_MS,
  parseBody,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

test("when a handler times out, its signal aborts and its message fails immediately", async () => {
  await withClient(
    { handlerTimeoutMs: 500, maxAttempts: 3 },
    async ({ bq, transport, clock, seen }) => {
      const signals: AbortSignal[] = [];
      bq.handle(URN, (_, ctx) => {
        signals.push(ctx.signal);
        return hangForever();
      });
      await inject(bq, "shop", DEFAULT_BODY);
      const working = bq.consume({ maxMessages: 1, waitMs: 0 });
      await clock.advance(499);
      assert.equal(signals[0]?.aborted, false);
      assert.equal(seen.of("failed").length, 0);
      await clock.advance(1);
      assert.equal(signals[0]?.aborted, true);
      const reason: unknown = signals[0]?.reason;
      assert.ok(reason instanceof HandlerTimeoutError, `the abort reason is ${reason}`);
      assert.equal(reason.message, `Cannot finish the handler of '${URN}': it ran past 500 ms`);
      const [failed] = seen.of("failed");
      assert.equal(failed?.error, reason);
      assert.equal(failed?.durationMs, 500);
      await advanceUntilSettled(working, clock);
      assert.deepEqual(await queuedBodies(transport, "shop"), [envelope({ attempts: "1" })]);
    },
  );
});

test("a handler that times out frees its slot for the next message", async () => {
  await withClient({ handlerTimeoutMs: 500, maxAttempts: 1 }, async ({ bq, clock }) => {
    const handled: unknown[] = [];
    bq.handle(URN, ({ n }) => n === 0 ? hangForever() : handled.push(n));
    for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
    const running = bq.run();
    await clock.advance(499);
    assert.deepEqual(handled, []);
    await clock.advance(1);
    assert.deepEqual(handled, [1, 2]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("a late success or failure is counted, but does not settle the message again", async () => {
  const transport = new ScriptedTransport();
  await withClient(
    { transport, handlerTimeoutMs: 500, concurrency: 2 },
    async ({ bq, clock, seen }) => {
      const resumeHandler = latch();
      bq.handle(URN, ({ fails }) =>
        resumeHandler.opened.then(() => {
          if (fails) throw new Error("too late");
        }));
      const running = bq.run();
      await clock.advance(0);
      for (const fails of [true, false]) {
        transport.put("shop", envelope({ data: `{"fails":${fails}}` }));
      }
      await clock.advance(500);
      assert.deepEqual(transport.settlements, ["retry", "retry"]);
      assert.equal(bq.health().queues[0]?.lateResults, 0);

      // Both handlers finish, after their messages have been retried.
      resumeHandler.open();
      await clock.advance(0);
      assert.equal(bq.health().queues[0]?.lateResults, 2);
      assert.equal(transport.settled.length, 2);
      assert.equal(seen.of("lateResult").length, 2);
      assert.equal(seen.of("failed").length, 2);
      assert.equal(seen.of("handled").length, 0);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    },
  );
});

test("a message whose handler always hangs is dead-lettered with HandlerTimeoutError", async () => {
  await withClient({ maxAttempts: 2, deadLetter: true }, async ({ bq, transport, clock }) => {
    bq.handle(URN, () => hangForever(), { timeoutMs: 100 });
    await inject(bq, "shop", DEFAULT_BODY);
    await advanceUntilSettled(bq.consume({ waitMs: 1_000 }), clock);
    const deadLetter = parseBody((await queuedBodies(transport, "shop.dlq"))[0]).dead_letter;
    const { reason, exception, error, failed_at } = deadLetter as Record<string, unknown>;
    assert.equal(reason, "failed");
    assert.equal(exception, "HandlerTimeoutError");
    // Two attempts take 100 ms each, with no backoff between them.
    assert.equal(failed_at, NOW_MS + 200);
    assert.match(String(error), /it ran past 100 ms$/);
  });
});

test("a handler that finishes just in time does not time out later", async () => {
  await withClient({ handlerTimeoutMs: 500 }, async ({ bq, clock, seen }) => {
    const signals: AbortSignal[] = [];
    bq.handle(URN, async (_, ctx) => {
      signals.push(ctx.signal);
      await clock.sleep(499);
    });
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await clock.advance(10_000);
    assert.equal(signals[0]?.aborted, false);
    assert.equal(seen.of("failed").length, 0);
  });
});

test("a handler that has finished does not time out while its message is being settled", async () => {
  const settling = latch();
  const transport = new ScriptedTransport({ settle: () => settling.opened.then(() => "settled") });
  await withClient({ transport, handlerTimeoutMs: 500 }, async ({ bq, clock, seen }) => {
    let signal: AbortSignal | undefined;
    bq.handle(URN, (_, ctx) => void (signal = ctx.signal));
    const running = bq.run();
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(1_000);
    settling.open();
    await clock.advance(0);
    assert.equal(signal?.aborted, false);
    assert.equal(seen.of("lateResult").length, 0);
    assert.equal(bq.health().queues[0]?.lateResults, 0);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("time spent in middleware counts towards the timeout", async () => {
  await withClient({ handlerTimeoutMs: 500, maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    let handled = 0;
    bq.use(async (_, next) => {
      await clock.sleep(600);
      await next();
    });
    bq.handle(URN, () => void handled++);
    await bq.publish(URN, {});
    const working = bq.consume({ waitMs: 0 });
    await clock.advance(500);
    assert.equal(seen.of("failed").length, 1);
    await advanceUntilSettled(working, clock);
    await clock.advance(100);
    // The middleware calls `next()` after the message was dropped, so the handler never starts.
    assert.equal(handled, 0);
    assert.equal(seen.of("deadLettered").length, 1);
    assert.equal(seen.of("lateResult").length, 1);
  });
});

test("time spent in the schema counts towards the timeout", async () => {
  await withClient({ handlerTimeoutMs: 500, maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    const definition = defineMessage(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate: (value) => clock.sleep(600).then(() => ({ value })),
      },
    });
    let handled = 0;
    bq.handle(definition, () => void handled++);
    await bq.publish(URN, {});
    const working = bq.consume({ waitMs: 0 });
    await clock.advance(500);
    const error = seen.of("failed")[0]?.error;
    assert.ok(error instanceof HandlerTimeoutError, `the error is ${error}`);
    await advanceUntilSettled(working, clock);
    await clock.advance(100);
    // The schema finishes after the message was dropped, so the handler never starts.
    assert.equal(handled, 0);
  });
});

test("ctx.signal is already aborted if the handler first reads it after the timeout", async () => {
  await withClient({ handlerTimeoutMs: 500, maxAttempts: 1 }, async ({ bq, clock }) => {
    const resumeHandler = latch();
    let reason: unknown;
    bq.handle(URN, async (_, ctx) => {
      await resumeHandler.opened;
      reason = ctx.signal.reason;
    });
    await bq.publish(URN, {});
    const working = bq.consume({ waitMs: 0 });
    await clock.advance(500);
    await advanceUntilSettled(working, clock);
    resumeHandler.open();
    await clock.advance(0);
    assert.ok(reason instanceof HandlerTimeoutError, `the abort reason is ${reason}`);
  });
});

test("close() after a timeout leaves HandlerTimeoutError as the signal's reason", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, handlerTimeoutMs: 500 }, async ({ bq, clock }) => {
    let signal: AbortSignal | undefined;
    bq.handle(URN, (_, ctx) => {
      signal = ctx.signal;
      return hangForever();
    });
    const running = bq.run();
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(500);
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
    assert.ok(
      signal?.reason instanceof HandlerTimeoutError,
      `the abort reason is ${signal?.reason}`,
    );
  });
});

for (const shiftMs of [-3_600_000, 3_600_000]) {
  test(`shifting the wall clock by ${shiftMs} ms does not change when a handler times out`, async () => {
    await withClient({ handlerTimeoutMs: 500 }, async (fixture) => {
      const { clock } = fixture;
      let offsetMs = 0;
      const shiftedClock = {
        now: () => clock.now() + offsetMs,
        elapsed: () => clock.elapsed(),
        sleep: (ms: number, signal?: AbortSignal) => clock.sleep(ms, signal),
      };
      await withClient({ clock: shiftedClock }, async ({ bq, seen }) => {
        bq.handle(URN, () => hangForever(), { timeoutMs: 500 });
        await bq.publish(URN, {});
        const working = bq.consume({ waitMs: 0, maxMessages: 1 });
        await clock.advance(250);
        offsetMs = shiftMs;
        await clock.advance(249);
        assert.equal(seen.of("failed").length, 0);
        await clock.advance(1);
        assert.equal(seen.of("failed").length, 1);
        await advanceUntilSettled(working, clock);
      });
    });
  });
}
