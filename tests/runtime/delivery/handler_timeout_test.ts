/**
 * Tests the timeout of a handler.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { HandlerTimeoutError } from "@bq/core";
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

test("a handler past its timeout: its message takes the failure route at once, its signal is aborted", async () => {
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
      assert.deepEqual([signals[0]?.aborted, seen.of("failed").length], [false, 0]);
      await clock.advance(1);
      assert.equal(signals[0]?.aborted, true);
      const reason: unknown = signals[0]?.reason;
      assert.ok(reason instanceof HandlerTimeoutError);
      assert.equal(reason.message, `Cannot finish the handler of '${URN}': it ran past 500 ms`);
      const [failed] = seen.of("failed");
      assert.deepEqual([failed?.error, failed?.durationMs], [reason, 500]);
      await advanceUntilSettled(working, clock);
      assert.deepEqual(await queuedBodies(transport, "shop"), [envelope({ attempts: "1" })]);
    },
  );
});

test("a handler past its timeout gives its slot to the next message", async () => {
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

test("the late result of a handler is ignored and counted, a late failure too", async () => {
  const transport = new ScriptedTransport();
  await withClient(
    { transport, handlerTimeoutMs: 500, concurrency: 2 },
    async ({ bq, clock, seen }) => {
      const late = latch();
      bq.handle(URN, ({ fails }) =>
        late.opened.then(() => {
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
      late.open();
      await clock.advance(0);
      assert.equal(bq.health().queues[0]?.lateResults, 2);
      assert.equal(transport.settled.length, 2);
      assert.deepEqual(
        [seen.of("lateResult").length, seen.of("failed").length, seen.of("handled").length],
        [2, 2, 0],
      );
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    },
  );
});

test("a handler that never returns is dead-lettered at its last attempt with the timeout", async () => {
  await withClient({ maxAttempts: 2, deadLetter: true }, async ({ bq, transport, clock }) => {
    bq.handle(URN, () => hangForever(), { timeoutMs: 100 });
    await inject(bq, "shop", DEFAULT_BODY);
    await advanceUntilSettled(bq.consume({ waitMs: 1_000 }), clock);
    const block = parseBody((await queuedBodies(transport, "shop.dlq"))[0]).dead_letter;
    const { reason, exception, error, failed_at } = block as Record<string, unknown>;
    assert.deepEqual([reason, exception, failed_at], [
      "failed",
      "HandlerTimeoutError",
      NOW_MS + 200,
    ]);
    assert.match(String(error), /it ran past 100 ms$/);
  });
});

test("a handler that ends in time has no timeout afterwards", async () => {
  await withClient({ handlerTimeoutMs: 500 }, async ({ bq, clock, seen }) => {
    const signals: AbortSignal[] = [];
    bq.handle(URN, async (_, ctx) => {
      signals.push(ctx.signal);
      await clock.sleep(499);
    });
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await clock.advance(10_000);
    assert.deepEqual([signals[0]?.aborted, seen.of("failed").length], [false, 0]);
  });
});

test("a handler that ended in time has no timeout while its message is being settled", async () => {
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
    assert.deepEqual([seen.of("lateResult").length, bq.health().queues[0]?.lateResults], [0, 0]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("the timeout covers middlewares and the schema", async () => {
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
    // The message is dropped already, and a handler that has not begun never sees it.
    assert.deepEqual([handled, seen.of("dropped").length, seen.of("lateResult").length], [0, 1, 1]);
  });
});

test("a signal that is asked for late is aborted already", async () => {
  await withClient({ handlerTimeoutMs: 500, maxAttempts: 1 }, async ({ bq, clock }) => {
    const late = latch();
    let reason: unknown;
    bq.handle(URN, async (_, ctx) => {
      await late.opened;
      reason = ctx.signal.reason;
    });
    await bq.publish(URN, {});
    const working = bq.consume({ waitMs: 0 });
    await clock.advance(500);
    await advanceUntilSettled(working, clock);
    late.open();
    await clock.advance(0);
    assert.ok(reason instanceof HandlerTimeoutError);
  });
});

test("the first reason of an abort stays: a timeout is not replaced by the shutdown", async () => {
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
    assert.ok(signal?.reason instanceof HandlerTimeoutError);
  });
});

test("a wall clock that is set back or forward changes no timeout", async () => {
  for (const setMs of [-3_600_000, 3_600_000]) {
    await withClient({ handlerTimeoutMs: 500 }, async (fixture) => {
      const { clock } = fixture;
      let offsetMs = 0;
      const wall = {
        now: () => clock.now() + offsetMs,
        elapsed: () => clock.elapsed(),
        sleep: (ms: number, signal?: AbortSignal) => clock.sleep(ms, signal),
      };
      await withClient({ clock: wall }, async ({ bq, seen }) => {
        bq.handle(URN, () => hangForever(), { timeoutMs: 500 });
        await bq.publish(URN, {});
        const working = bq.consume({ waitMs: 0, maxMessages: 1 });
        await clock.advance(250);
        offsetMs = setMs;
        await clock.advance(249);
        assert.equal(seen.of("failed").length, 0, String(setMs));
        await clock.advance(1);
        assert.equal(seen.of("failed").length, 1, String(setMs));
        await advanceUntilSettled(working, clock);
      });
    });
  }
});
