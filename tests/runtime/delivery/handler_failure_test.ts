/**
 * Tests what the worker does when a handler throws: retries, backoff and dead letters
 * (`runtime/delivery/handler.ts`, `runtime/delivery/decide.ts` and `runtime/api/retry.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, NonRetriableError, RetryAfterError } from "@bq/core";
import type { JsonObject } from "@bq/core/codec";
import type { RetryOptions } from "@bq/core/types";
import { fakeClock, inject } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  captureConsoleWarnings,
  DEFAULT_BODY,
  envelope,
  NO_COUNTS,
  parseBody,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

const unprintable = {
  toString(): string {
    throw new Error("no text");
  },
  toJSON(): string {
    throw new Error("no JSON");
  },
};

class UnreadableError extends Error {
  override get message(): string {
    throw new Error("no message");
  }
  override get name(): string {
    throw new Error("no name");
  }
}

const oddlyNamed = Object.assign(new Error("odd"), { name: Symbol("odd") as unknown as string });
const circular: { self?: unknown } = {};
circular.self = circular;

/**
 * Values that a handler may throw, with the `error` and `exception` that the dead letter records.
 * A field that a row omits is not checked.
 */
const THROWN: readonly { what: string; thrown: unknown; error?: string; exception?: string }[] = [
  { what: "an Error", thrown: new TypeError("boom"), error: "boom", exception: "TypeError" },
  { what: "a string", thrown: "boom", error: "boom", exception: "string" },
  { what: "undefined", thrown: undefined, error: "undefined", exception: "undefined" },
  { what: "null", thrown: null },
  { what: "a number", thrown: 7, error: "7", exception: "number" },
  { what: "a symbol", thrown: Symbol("s"), error: "Symbol(s)", exception: "symbol" },
  { what: "a bigint", thrown: 7n, error: "7", exception: "bigint" },
  { what: "false", thrown: false, error: "false", exception: "boolean" },
  {
    what: "an object with a message",
    thrown: { message: "boom" },
    error: "boom",
    exception: "Object",
  },
  {
    what: "an object with a throwing toString",
    thrown: unprintable,
    error: "[object Object]",
    exception: "Object",
  },
  {
    what: "an object without a prototype",
    thrown: Object.create(null),
    error: "[object Object]",
    exception: "Object",
  },
  { what: "a circular object", thrown: circular, error: "[object Object]", exception: "Object" },
  { what: "an Error whose members throw", thrown: new UnreadableError() },
  { what: "an Error whose name is a symbol", thrown: oddlyNamed, error: "odd" },
  { what: "a function", thrown: () => {} },
  {
    what: "a message with an unpaired surrogate",
    thrown: new Error("\ud800"),
    error: "\ufffd",
    exception: "Error",
  },
];

for (const { what, thrown, error, exception } of THROWN) {
  for (const way of ["throws", "rejects with"]) {
    // Contract: C132.
    test(`a handler that ${way} ${what} fails its message, and the worker continues`, async () => {
      await withClient(
        { maxAttempts: 2, deadLetter: true },
        async ({ bq, transport, clock, seen }) => {
          bq.handle(URN, () => {
            if (way === "throws") throw thrown;
            return Promise.reject(thrown);
          });
          let otherHandlerCalls = 0;
          bq.handle("urn:babel:other", () => void otherHandlerCalls++);
          await inject(bq, "shop", DEFAULT_BODY);
          await bq.publish("urn:babel:other", {});
          const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
          assert.deepEqual(counts, {
            ...NO_COUNTS,
            handled: 1,
            failed: 2,
            retried: 1,
            deadLettered: 1,
          });
          assert.equal(otherHandlerCalls, 1);
          // Some of these values cannot be printed, so they are kept out of the failure report.
          assert.ok(
            seen.of("failed").every((event) => Object.is(event.error, thrown)),
            "a failed event does not carry the thrown value",
          );
          const record = parseBody((await queuedBodies(transport, "shop.dlq"))[0]);
          const deadLetter = record.dead_letter as Record<string, unknown>;
          assert.equal(deadLetter.reason, "failed");
          assert.equal(deadLetter.attempts, 2);
          assert.equal(record.attempts, 2);
          if (error !== undefined) assert.equal(deadLetter.error, error);
          if (exception !== undefined) assert.equal(deadLetter.exception, exception);
        },
      );
    });
  }
}

for (const { what, thrown } of THROWN) {
  test(`without onEvent, a handler that throws ${what} is logged to the console`, async () => {
    const lines = await captureConsoleWarnings(async () => {
      const clock = fakeClock();
      const bq = new BabelQueue(memory(), { clock, maxAttempts: 1, deadLetter: true });
      bq.handle(URN, () => {
        throw thrown;
      });
      await bq.publish(URN, {});
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(counts.deadLettered, 1);
      await bq.close();
    });
    assert.equal(lines.length, 2, `the console shows ${JSON.stringify(lines)}`);
    assert.match(lines[0]!, /^BabelQueue failed: /);
    assert.match(lines[1]!, /^BabelQueue deadLettered: /);
  });
}

test("a handler that rejects its promise repeatedly fails once, with the first error", async () => {
  await withClient({ maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () =>
      new Promise((_, reject) => {
        reject(new Error("first"));
        reject(new Error("second"));
        throw new Error("third");
      }));
    await bq.publish(URN, {});
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.failed, 1);
    assert.equal(counts.deadLettered, 1);
    assert.match(String(seen.of("failed")[0]?.error), /first/);
  });
});

// Contract: C132.
test("a handler succeeds whatever it returns, even false or an Error", async () => {
  const results = [undefined, null, false, 0, "error", new Error("returned"), unprintable];
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(URN, ({ n }) => results[n as number]);
    for (let n = 0; n < results.length; n++) await bq.publish(URN, { n });
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.handled, results.length);
  });
});

test("a thenable that a handler returns is awaited like a promise", async () => {
  await withClient({ maxAttempts: 1 }, async ({ bq, clock }) => {
    bq.handle(URN, ({ fails }) => ({
      then(resolve: () => void, reject: (error: Error) => void): void {
        if (fails) reject(new Error("boom"));
        else resolve();
      },
    }));
    for (const fails of [true, false]) await bq.publish(URN, { fails });
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.handled, 1);
    assert.equal(counts.failed, 1);
  });
});

test("a handler's changes to its data and envelope do not reach the retry", async () => {
  await withClient({}, async ({ bq, transport, clock }) => {
    const seen: unknown[] = [];
    bq.handle(URN, (data, ctx) => {
      seen.push(structuredClone(data));
      (data as Record<string, unknown>).order_id = "changed";
      (ctx.envelope as unknown as { job: string }).job = "changed";
      (ctx.envelope.meta as { queue: string }).queue = "changed";
      throw new Error("boom");
    });
    await inject(bq, "shop", DEFAULT_BODY);
    await advanceUntilSettled(bq.consume({ waitMs: 0, maxMessages: 1 }), clock);
    assert.deepEqual(await queuedBodies(transport, "shop"), [envelope({ attempts: "1" })]);
    await advanceUntilSettled(bq.consume({ waitMs: 0, maxMessages: 1 }), clock);
    assert.deepEqual(seen, [{ order_id: 1042 }, { order_id: 1042 }]);
  });
});

const BACKOFFS: readonly {
  what: string;
  retry: RetryOptions;
  random: number;
  delaysMs: readonly number[];
}[] = [
  {
    what: "is constant without a multiplier",
    retry: { baseMs: 100 },
    random: 0.5,
    delaysMs: [100, 100, 100, 100],
  },
  {
    what: "grows by the multiplier",
    retry: { baseMs: 100, multiplier: 3 },
    random: 0.5,
    delaysMs: [100, 300, 900, 2_700],
  },
  {
    what: "stops growing at maxMs",
    retry: { baseMs: 100, multiplier: 3, maxMs: 500 },
    random: 0.5,
    delaysMs: [100, 300, 500, 500],
  },
  {
    what: "is halved by full jitter if random() returns 0.5",
    retry: { baseMs: 100, multiplier: 2, jitter: "full" },
    random: 0.5,
    delaysMs: [50, 100, 200, 400],
  },
  {
    what: "is zero with full jitter if random() returns 0",
    retry: { baseMs: 100, multiplier: 2, jitter: "full" },
    random: 0,
    delaysMs: [0, 0, 0, 0],
  },
  {
    what: "is zero without baseMs",
    retry: { maxMs: 50 },
    random: 0.5,
    delaysMs: [0, 0, 0, 0],
  },
];

for (const { what, retry, random, delaysMs } of BACKOFFS) {
  test(`the retry backoff ${what}`, async () => {
    await withClient(
      { retry, maxAttempts: 5, random: () => random },
      async ({ bq, clock, seen }) => {
        const startTimesMs: number[] = [];
        bq.handle(URN, () => {
          startTimesMs.push(clock.now());
          throw new Error("boom");
        });
        await bq.publish(URN, {});
        await advanceUntilSettled(bq.consume({ waitMs: 10_000 }), clock);
        assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), delaysMs);
        assert.deepEqual(startTimesMs.slice(1).map((time, n) => time - startTimesMs[n]!), delaysMs);
      },
    );
  });
}

test("RetryAfterError overrides the configured backoff and its maxMs, but not maxAttempts", async () => {
  const retry = { baseMs: 100, maxMs: 500 };
  await withClient(
    { retry, maxAttempts: 3, deadLetter: true },
    async ({ bq, clock, seen, transport }) => {
      const startTimesMs: number[] = [];
      bq.handle(URN, (_, ctx) => {
        startTimesMs.push(clock.now());
        throw new RetryAfterError(ctx.attempt === 1 ? 7_000 : 0, "busy");
      });
      await bq.publish(URN, {});
      await advanceUntilSettled(bq.consume({ waitMs: 10_000 }), clock);
      assert.deepEqual(startTimesMs.map((time) => time - startTimesMs[0]!), [0, 7_000, 7_000]);
      assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [7_000, 0]);
      const deadLetter = parseBody((await queuedBodies(transport, "shop.dlq"))[0]).dead_letter;
      assert.deepEqual((deadLetter as { error: string }).error, "busy");
    },
  );
});

for (const deadLetter of [true, false]) {
  test(`with deadLetter ${deadLetter}, NonRetriableError ${deadLetter ? "dead-letters" : "drops"} a message without a retry`, async () => {
    const cause = new Error("behind it");
    await withClient({ deadLetter }, async ({ bq, transport, clock }) => {
      let handled = 0;
      bq.handle(URN, () => {
        handled++;
        throw new NonRetriableError("no such order", { cause });
      });
      await inject(bq, "shop", DEFAULT_BODY);
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(handled, 1);
      assert.equal(counts.failed, 1);
      assert.equal(counts.retried, 0);
      assert.equal(counts.deadLettered, deadLetter ? 1 : 0);
      assert.equal(counts.dropped, deadLetter ? 0 : 1);
      const [record] = await queuedBodies(transport, "shop.dlq");
      if (!deadLetter) return assert.equal(record, undefined);
      const { attempts, dead_letter } = parseBody(record);
      const { reason, exception, error } = dead_letter as JsonObject;
      assert.equal(attempts, 1);
      assert.equal(reason, "failed");
      assert.equal(exception, "NonRetriableError");
      assert.equal(error, "no such order");
    });
  });
}

// Contract: C313.
test("a handler cannot change its headers: a retry carries the original ones", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    await bq.connect();
    bq.handle(URN, (_, ctx) => {
      const headers = ctx.headers as Record<string, string>;
      assert.equal(Reflect.set(headers, "tenant", "8"), false);
      assert.equal(Reflect.set(headers, "bq-replay-bypass", "1"), false);
      assert.equal(Reflect.deleteProperty(headers, "tenant"), false);
      // This throws the `TypeError` that is expected below.
      headers.tenant = "8";
    });
    // The transport does not freeze these headers, so the worker has to protect them.
    const headers = Object.assign(Object.create(null), { tenant: "7" });
    const delivery = transport.put("shop", DEFAULT_BODY, { headers });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.ok(
      seen.of("failed")[0]?.error instanceof TypeError,
      String(seen.of("failed")[0]?.error),
    );
    assert.equal(transport.settled[0]?.delivery, delivery);
    assert.deepEqual(Object.entries(delivery.headers), [["tenant", "7"]]);
  });
});

test("a retry's delay is cut to the broker's maximum, with one warning for each queue", async () => {
  const transport = new ScriptedTransport({}, {
    policy: { retryDelay: { kind: "native", maxMs: 5_000 } },
  });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    await bq.connect();
    bq.handle(URN, () => {
      throw new RetryAfterError(60_000);
    });
    for (const queue of ["shop", "video", "shop"]) {
      for (let n = 0; n < 2; n++) transport.put(queue);
      await advanceUntilSettled(bq.consume({ queue, waitMs: 0 }), clock);
    }
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), Array(6).fill(5_000));
    const cuts = seen.of("warning").filter(({ code }) => code === "delayCut");
    assert.deepEqual(cuts.map(({ subject }) => subject?.queue), ["shop", "video"]);
    for (const { message } of cuts) assert.match(message, /60000 ms/);
  });
});

test("a message that arrives past maxAttempts runs once, and its dead letter counts that attempt", async () => {
  await withClient({ maxAttempts: 3, deadLetter: true }, async ({ bq, transport, clock }) => {
    const attempts: number[] = [];
    bq.handle(URN, (_, ctx) => {
      attempts.push(ctx.attempt);
      throw new Error("boom");
    });
    await inject(bq, "shop", envelope({ attempts: "7" }));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(attempts, [8]);
    const { attempts: count, dead_letter } = parseBody(
      (await queuedBodies(transport, "shop.dlq"))[0],
    );
    assert.equal(count, 8);
    assert.equal((dead_letter as JsonObject).attempts, 8);
  });
});
