/**
 * Tests the client (`runtime/`) with user-supplied code that hangs, throws or misuses the API:
 * schemas, middleware, handlers, event listeners and transports.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  BabelQueue,
  BabelQueueError,
  defineMessage,
  memory,
  type MessageDefinition,
} from "@bq/core";
import type { StandardSchema } from "@bq/core/types";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, envelope, NOW_MS, URN, withClient } from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

/** Creates a schema from its `validate` function. */
function schema(validate: () => Promise<{ value: object }>): StandardSchema<object, object> {
  return { "~standard": { version: 1, vendor: "test", validate } };
}

const HangsInValidation = defineMessage(URN, schema(hangForever));
const PUBLISH_FAILED = { code: "publish_failed" };

test("publish() rejects after timeoutMs if the schema hangs", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const publishing = bq.publish(HangsInValidation, {}, { timeoutMs: 100 });
    const rejected = assert.rejects(publishing, PUBLISH_FAILED);
    await clock.advance(100);
    await rejected;
  });
});

test("publish() rejects when its signal aborts if the schema hangs", async () => {
  await withClient({}, async ({ bq }) => {
    const abort = new AbortController();
    const publishing = bq.publish(HangsInValidation, {}, { signal: abort.signal });
    const rejected = assert.rejects(publishing, PUBLISH_FAILED);
    abort.abort();
    await rejected;
  });
});

test("close() rejects a pending publishMany() whose schema hangs, and any later publish()", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const publishing = bq.publishMany([{ message: HangsInValidation, data: {} }]);
    const rejected = assert.rejects(publishing, PUBLISH_FAILED);
    await clock.advance(0);
    await advanceUntilSettled(bq.close(), clock);
    await rejected;
    await assert.rejects(bq.publish(HangsInValidation, {}), { code: "closed" });
  });
});

test("publish() rejects a definition without a URN, both before and after a valid publish", async () => {
  const withoutUrn = { schema: schema(() => Promise.resolve({ value: {} })) } as MessageDefinition;
  await withClient({}, async ({ bq, transport }) => {
    for (let round = 0; round < 2; round++) {
      await assert.rejects(bq.publish(withoutUrn, {}), { code: "invalid_envelope" });
      await bq.publish(URN, {});
    }
    assert.equal((await transport.size("shop")).ready, 2);
  });
});

test("if settle() rejects with an unprintable value, settleFailed carries an Error and the worker continues", async () => {
  const transport = new ScriptedTransport({
    settle: () => Promise.reject(Object.create(null)),
  });
  await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => {});
    transport.put("shop");
    transport.put("shop");
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.handled, 2);
    assert.deepEqual(seen.of("settleFailed").map(({ error }) => error instanceof Error), [
      true,
      true,
    ]);
  });
});

const FAILING_OPENS: Record<string, () => Promise<void>> = {
  "rejects immediately": () => Promise.reject(new Error("no such host")),
  "throws synchronously": () => {
    throw new Error("no such host");
  },
};

for (const [fails, open] of Object.entries(FAILING_OPENS)) {
  test(`if the transport's open() ${fails}, publish() rejects and leaves no timer pending`, async () => {
    const transport = Object.assign(new ScriptedTransport(), { open });
    await withClient({ transport }, async ({ bq, clock }) => {
      await assert.rejects(
        advanceUntilSettled(bq.publish(URN, {}, { timeoutMs: 50 }), clock),
        /no such host/,
      );
      await clock.advance(1_000);
      assert.equal(clock.pending, 0);
    });
  });
}

test("ctx.publish() with an explicitly undefined traceId continues the handler's trace", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const traceIds: string[] = [];
    bq.handle(URN, async (_, ctx) => {
      traceIds.push(ctx.traceId);
      if (traceIds.length < 2) await ctx.publish(URN, {}, { traceId: undefined as never });
    });
    await bq.publish(URN, {}, { traceId: "t-1" });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(traceIds, ["t-1", "t-1"]);
  });
});

test("a middleware's next() rejects with InvalidPayloadError if the message fails its schema", async () => {
  await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, clock }) => {
    const caughtErrors: string[] = [];
    bq.use(async (ctx, next) => {
      await next().catch((error) => {
        caughtErrors.push(`${ctx.urn}: ${error.name}`);
        throw error;
      });
    });
    const AlwaysInvalid = defineMessage(URN, {
      "~standard": {
        version: 1 as const,
        vendor: "test",
        validate: () => ({ issues: [{ message: "never right" }] }),
      },
    } as StandardSchema<object, object>);
    bq.handle(AlwaysInvalid, () => {});
    await bq.publish(URN, {});
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).deadLettered, 1);
    assert.deepEqual(caughtErrors, [`${URN}: InvalidPayloadError`]);
  });
});

test("if a middleware does not await next(), the handler's later failure still dead-letters the message", async () => {
  await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    bq.use((_, next) => void next());
    bq.handle(URN, async () => {
      await clock.sleep(50);
      throw new Error("no stock");
    });
    await bq.publish(URN, {});
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).deadLettered, 1);
    assert.equal(seen.of("handled").length, 0);
  });
});

test("publish() and effect() work when destructured from the handler's context", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock, transport }) => {
    bq.handle(URN, async (_, { publish, effect }) => {
      await effect(() => publish("urn:babel:audit:seen", {}, { queue: "audit" }));
    });
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal((await transport.size("audit")).ready, 1);
  });
});

test("a middleware that calls next() twice fails the message, and does not crash the process", async () => {
  await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, clock }) => {
    bq.use(async (_, next) => {
      await next();
      void next();
    });
    bq.handle(URN, () => {});
    await bq.publish(URN, {});
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).deadLettered, 1);
  });
});

test("if a middleware throws while the handler runs, the retry does not overlap that handler", async () => {
  await withClient({ deadLetter: true, maxAttempts: 2 }, async ({ bq, clock }) => {
    let runningHandlers = 0;
    let peakHandlers = 0;
    bq.use((_, next) => {
      void next();
      throw new Error("too early");
    });
    bq.handle(URN, async () => {
      runningHandlers++;
      peakHandlers = Math.max(peakHandlers, runningHandlers);
      await clock.sleep(50);
      runningHandlers--;
    });
    await bq.publish(URN, {});
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).deadLettered, 1);
    assert.equal(peakHandlers, 1);
  });
});

test("a handler that throws a revoked proxy has its message retried and dead-lettered as usual", async () => {
  await withClient({ deadLetter: true, maxAttempts: 3 }, async ({ bq, clock }) => {
    // Even `instanceof` throws on a revoked proxy.
    const { proxy, revoke } = Proxy.revocable({}, {});
    revoke();
    bq.handle(URN, () => {
      throw proxy;
    });
    await bq.publish(URN, {});
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.failed, 3);
    assert.equal(counts.deadLettered, 1);
  });
});

const STOP_EVENTS = [
  { type: "handled", expectedHandlerCalls: 1 },
  { type: "failed", expectedHandlerCalls: 1 },
  { type: "unknown_urn", expectedHandlerCalls: 0 },
  { type: "warning", expectedHandlerCalls: 0 },
] as const;

for (const { type, expectedHandlerCalls } of STOP_EVENTS) {
  test(`a forced stop from a listener of the '${type}' event settles the active delivery once`, async () => {
    const transport = new ScriptedTransport();
    const force = new AbortController();
    const onEvent = (event: { type: string }): void => {
      if (event.type === type) force.abort();
    };
    await withClient({ transport, deadLetter: true, onEvent }, async ({ bq, clock }) => {
      let handlerCalls = 0;
      if (type !== "unknown_urn") {
        bq.handle(URN, () => {
          handlerCalls++;
          if (type === "failed") throw new Error("no stock");
        });
      }

      // A body without a `trace_id` causes a warning before its handler starts.
      const body = type === "warning" ? envelope({ trace_id: null }) : undefined;
      const delivery = transport.put("shop", body);
      await advanceUntilSettled(bq.run({ forceSignal: force.signal }), clock);
      const settles = transport.settled.filter((settle) => settle.delivery === delivery);
      assert.equal(settles.length, 1);
      assert.equal(handlerCalls, expectedHandlerCalls);
    });
  });
}

for (const urn of [" x", "x\n", "\u000bx"]) {
  test(`defineMessage() rejects the URN ${JSON.stringify(urn)}, which publishing would trim`, () => {
    assert.throws(() => defineMessage(urn, schema(hangForever)), { code: "invalid_option" });
  });
}

const NOT_TRANSPORTS = [
  {
    what: "an uncalled factory",
    transport: memory,
    message: /call the function, as in memory\(\)/,
  },
  { what: "a URL", transport: "redis://localhost", message: /must be a transport/ },
  { what: "undefined", transport: undefined, message: /must be a transport/ },
];

for (const { what, transport, message } of NOT_TRANSPORTS) {
  test(`the BabelQueue constructor rejects ${what} in place of a transport`, () => {
    assert.throws(() => new BabelQueue(transport as never), (error) => {
      assert.ok(error instanceof BabelQueueError, `the constructor threw ${error}`);
      assert.equal(error.code, "invalid_option");
      assert.match(error.message, message);
      return true;
    });
  });
}

test("consume() and publish() reject immediately if another client has already opened the transport", async () => {
  await withClient({}, async ({ bq, transport, clock }) => {
    await bq.connect();
    const secondClient = new BabelQueue(transport, { queue: "other", clock, onEvent: () => {} });
    secondClient.handle(URN, () => {});
    const consuming = secondClient.consume({ waitMs: 0 });
    await assert.rejects(advanceUntilSettled(consuming, clock), /already open/);
    await assert.rejects(advanceUntilSettled(secondClient.publish(URN, {}), clock), /already open/);
    assert.equal(clock.now(), NOW_MS);
    await secondClient.close();
  });
});

for (const missing of ["capabilities", "policy", "open"]) {
  test(`the BabelQueue constructor rejects a transport without '${missing}'`, () => {
    const transport = new ScriptedTransport();
    Object.assign(transport, { [missing]: undefined });
    assert.throws(() => new BabelQueue(transport), /the first argument must be a transport$/);
  });
}
