/**
 * Tests the middleware that `use()` adds around handlers (`runtime/api/plugin.ts`,
 * `runtime/delivery/handler.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import type { HandlerContext } from "@bq/core";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";

test("middlewares wrap every handler, the first one outermost", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const steps: string[] = [];
    for (const name of ["outer", "inner"]) {
      bq.use(async (ctx, next) => {
        steps.push(`${name} before ${ctx.urn}`);
        await next();
        steps.push(`${name} after`);
      });
    }
    for (const urn of ["urn:babel:a", "urn:babel:b"]) {
      bq.handle(urn, async () => {
        await clock.sleep(10);
        steps.push(`handler ${urn}`);
      });
      await bq.publish(urn, {});
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(steps.splice(0), [
        `outer before ${urn}`,
        `inner before ${urn}`,
        `handler ${urn}`,
        "inner after",
        "outer after",
      ]);
    }
  });
});

test("a middleware and the handler receive the same context object", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const contexts: HandlerContext[] = [];
    bq.use((ctx, next) => {
      contexts.push(ctx);
      return next();
    });
    bq.handle(URN, (_, ctx) => void contexts.push(ctx));
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(contexts.length, 2);
    assert.equal(contexts[0], contexts[1]);
  });
});

test("if a middleware skips next(), the message is acknowledged without running the handler", async () => {
  await withClient({}, async ({ bq, transport, seen, clock }) => {
    let handlerRuns = 0;
    bq.use((_ctx, _next) => "not today");
    bq.use((_, next) => next());
    bq.handle(URN, () => void handlerRuns++);
    await bq.publish(URN, {});
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.handled, 1);
    assert.equal(handlerRuns, 0);
    assert.equal(seen.of("handled").length, 1);
    assert.deepEqual(await transport.size("shop"), { ready: 0, delayed: 0, inFlight: 0 });
  });
});

for (const when of ["before", "after"]) {
  test(`a middleware that throws ${when} next() fails the message, which is retried`, async () => {
    await withClient({ maxAttempts: 2 }, async ({ bq, seen, clock }) => {
      const failure = new Error(`thrown ${when}`);
      let handlerRuns = 0;
      bq.use(async (_, next) => {
        if (when === "before") throw failure;
        await next();
        throw failure;
      });
      bq.handle(URN, () => void handlerRuns++);
      await bq.publish(URN, {});
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(counts.failed, 2);
      assert.equal(counts.retried, 1);
      assert.equal(counts.deadLettered, 1);
      assert.equal(handlerRuns, when === "after" ? 2 : 0);
      for (const { error } of seen.of("failed")) assert.equal(error, failure);
    });
  });
}

for (const swallows of [true, false]) {
  test(`a middleware can catch the handler's error and ${swallows ? "swallow" : "replace"} it`, async () => {
    const handlerError = new Error("from the handler");
    const replacement = new Error("from the middleware");
    await withClient({ maxAttempts: 1 }, async ({ bq, seen, clock }) => {
      const caught: unknown[] = [];
      bq.use(async (_, next) => {
        try {
          await next();
        } catch (error) {
          caught.push(error);
          if (!swallows) throw replacement;
        }
      });
      bq.handle(URN, () => {
        throw handlerError;
      });
      await bq.publish(URN, {});
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(caught, [handlerError]);
      assert.equal(counts.handled, swallows ? 1 : 0);
      assert.equal(seen.of("failed")[0]?.error, swallows ? undefined : replacement);
    });
  });
}

test("next() called twice by one middleware is an error, and the handler runs once", async () => {
  await withClient({ maxAttempts: 1 }, async ({ bq, seen, clock }) => {
    let handlerRuns = 0;
    bq.use(async (_, next) => {
      await next();
      await next();
    });
    bq.use((_, next) => next());
    bq.handle(URN, () => void handlerRuns++);
    await bq.publish(URN, {});
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.failed, 1);
    assert.equal(handlerRuns, 1);
    assert.match(String(seen.of("failed")[0]?.error), /next\(\) was called twice/);
  });
});

test("middleware does not run for an unknown URN or a body that is not JSON", async () => {
  await withClient({ onUnknownUrn: "delete" }, async ({ bq, clock }) => {
    let middlewareRuns = 0;
    bq.use((_, next) => {
      middlewareRuns++;
      return next();
    });
    await bq.publish(URN, {});
    await bq.publishRaw("shop", bytes("not json"));
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).dropped, 2);
    assert.equal(middlewareRuns, 0);
  });
});

test("a middleware that is added to a running worker applies to later messages", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const steps: string[] = [];
    bq.handle(URN, ({ n }) => {
      steps.push(`handler ${n}`);
      if (n === 1) {
        bq.use((_, next) => {
          steps.push("added");
          return next();
        });
      }
    });
    bq.use((_, next) => next());
    for (const n of [1, 2]) await bq.publish(URN, { n });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(steps, ["handler 1", "added", "handler 2"]);
  });
});

test("use() throws for a value that is neither a function nor a plugin", async () => {
  await withClient({}, async ({ bq }) => {
    for (const invalid of [undefined, null, {}, "log"]) {
      assert.throws(() => bq.use(invalid as never), {
        name: "BabelQueueError",
        code: "invalid_option",
        message:
          "Cannot use a plugin: it must be a function, or an object with a name and at least one hook ('check', 'publish', 'handle', 'replay', 'subscription' or 'event')",
      }, `plugin: ${inspect(invalid)}`);
    }
    await bq.connect();
  });
});

test("next() rejects and runs no handler if its middleware has already returned", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock, seen }) => {
    const calls: Promise<void>[] = [];
    let handlerRuns = 0;
    bq.use((_, next) => {
      void clock.sleep(50).then(() => calls.push(next()));
    });
    bq.handle(URN, () => void handlerRuns++);
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(messageEventTypes(seen.events), ["handled"]);
    await clock.advance(100);
    await assert.rejects(calls[0]!, /^Error: next\(\) was called after its plugin had ended$/);
    assert.equal(handlerRuns, 0);
  });
});

const INTERRUPTIONS = [
  {
    what: "timeoutMs expires",
    options: { timeoutMs: 100 },
    forcesStop: false,
    outcome: "deadLettered",
  },
  { what: "forceSignal aborts", options: {}, forcesStop: true, outcome: "returned" },
] as const;

for (const { what, options, forcesStop, outcome } of INTERRUPTIONS) {
  test(`the handler does not start if ${what} before a middleware calls next()`, async () => {
    await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, clock, seen }) => {
      const force = new AbortController();
      let handlerRuns = 0;
      bq.use(async (_, next) => {
        await clock.sleep(500);
        await next();
      });
      bq.handle(URN, () => void handlerRuns++, options);
      await bq.publish(URN, {});
      const running = bq.run({ forceSignal: force.signal });
      await clock.advance(100);
      if (forcesStop) force.abort();
      await clock.advance(1_000);
      assert.equal(handlerRuns, 0);
      assert.equal(seen.of(outcome).length, 1);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  });
}

test("a new middleware does not apply to a message that is already in the middleware chain", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const steps: string[] = [];
    bq.use(async (_, next) => {
      await clock.sleep(50);
      await next();
    });
    bq.handle(URN, () => void steps.push("handler"));
    await bq.publishMany([{ message: URN, data: {} }, { message: URN, data: {} }]);
    const working = bq.consume({ waitMs: 0 });
    await clock.advance(10);
    bq.use((_, next) => {
      steps.push("added");
      return next();
    });
    await advanceUntilSettled(working, clock);
    assert.deepEqual(steps, ["handler", "added", "handler"]);
  });
});

/** Returns the event types, except those of the client's startup and shutdown. */
function messageEventTypes(events: readonly { readonly type: string }[]): string[] {
  return events.map(({ type }) => type).filter((type) =>
    !["connected", "started", "stopped"].includes(type)
  );
}

test("use() names a plugin's member that is not a function", () =>
  withClient({}, async ({ bq }) => {
    await bq.connect();
    assert.throws(() => bq.use({ name: "files", event() {}, attach: true } as never), {
      code: "invalid_option",
      message: /its member 'attach' must be a function/,
    });
  }));
