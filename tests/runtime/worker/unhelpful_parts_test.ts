/**
 * Tests the client against faulty schemas, middlewares and listeners.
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
import { advanceUntilSettled, envelope, URN, withClient } from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

/** A schema with the given answer. */
function schema(answer: () => Promise<{ value: object }>): StandardSchema<object, object> {
  return { "~standard": { version: 1, vendor: "test", validate: answer } };
}

test("a publish whose schema never answers ends with its timeout, its signal and close()", async () => {
  const Silent = defineMessage(URN, schema(hangForever));
  await withClient({}, async ({ bq, clock }) => {
    const refused = { code: "publish_failed" };
    const late = assert.rejects(bq.publish(Silent, {}, { timeoutMs: 100 }), refused);
    await clock.advance(100);
    await late;
    const abort = new AbortController();
    const cancelled = assert.rejects(bq.publish(Silent, {}, { signal: abort.signal }), refused);
    abort.abort();
    await cancelled;
    const closed = assert.rejects(bq.publishMany([{ message: Silent, data: {} }]), refused);
    await clock.advance(0);
    await advanceUntilSettled(bq.close(), clock);
    await closed;
    await assert.rejects(bq.publish(Silent, {}), { code: "closed" });
  });
});

test("a definition without a URN is refused, whatever was published before", async () => {
  const broken = { schema: schema(() => Promise.resolve({ value: {} })) } as MessageDefinition;
  await withClient({}, async ({ bq, transport }) => {
    for (let round = 0; round < 2; round++) {
      await assert.rejects(bq.publish(broken, {}), { code: "invalid_envelope" });
      await bq.publish(URN, {});
    }
    assert.equal((await transport.size("shop")).ready, 2);
  });
});

test("a settle that rejects with something unprintable is reported, and the worker continues", async () => {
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

test("an open that throws at once leaves no timer behind", async () => {
  const transport = new ScriptedTransport({
    open: () => {
      throw new Error("no such host");
    },
  });
  await withClient({ transport }, async ({ bq, clock }) => {
    await assert.rejects(
      advanceUntilSettled(bq.publish(URN, {}, { timeoutMs: 50 }), clock),
      /no such host/,
    );
    await clock.advance(1_000);
    assert.equal(clock.pending, 0);
  });
});

test("a trace id that is undefined continues the handler's trace", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const traces: string[] = [];
    bq.handle(URN, async (_, ctx) => {
      traces.push(ctx.traceId);
      if (traces.length < 2) await ctx.publish(URN, {}, { traceId: undefined as never });
    });
    await bq.publish(URN, {}, { traceId: "t-1" });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(traces, ["t-1", "t-1"]);
  });
});

test("a middleware sees a message that fails its schema", async () => {
  await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, clock }) => {
    const seen: string[] = [];
    bq.use(async (ctx, next) => {
      await next().catch((error) => {
        seen.push(`${ctx.urn}: ${error.name}`);
        throw error;
      });
    });
    const strict = defineMessage(URN, {
      "~standard": {
        version: 1 as const,
        vendor: "test",
        validate: () => ({ issues: [{ message: "never right" }] }),
      },
    } as StandardSchema<object, object>);
    bq.handle(strict, () => {});
    await bq.publish(URN, {});
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).deadLettered, 1);
    assert.deepEqual(seen, [`${URN}: InvalidPayloadError`]);
  });
});

test("a middleware that does not wait for next() has no message acknowledged too early", async () => {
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

test("publish and effect can be taken off the context", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock, transport }) => {
    bq.handle(URN, async (_, { publish, effect }) => {
      await effect(() => publish("urn:babel:audit:seen", {}, { queue: "audit" }));
    });
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal((await transport.size("audit")).ready, 1);
  });
});

test("a middleware that calls next() twice fails the message, and ends no process", async () => {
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

test("a middleware that throws while next() runs has no second run beside it", async () => {
  await withClient({ deadLetter: true, maxAttempts: 2 }, async ({ bq, clock }) => {
    let [atOnce, most] = [0, 0];
    bq.use((_, next) => {
      void next();
      throw new Error("too early");
    });
    bq.handle(URN, async () => {
      most = Math.max(most, ++atOnce);
      await clock.sleep(50);
      atOnce--;
    });
    await bq.publish(URN, {});
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).deadLettered, 1);
    assert.equal(most, 1);
  });
});

test("a handler that throws what no instanceof can look at is counted like any other", async () => {
  await withClient({ deadLetter: true, maxAttempts: 3 }, async ({ bq, clock }) => {
    const { proxy, revoke } = Proxy.revocable({}, {});
    revoke();
    bq.handle(URN, () => {
      throw proxy;
    });
    await bq.publish(URN, {});
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual([counts.failed, counts.deadLettered], [3, 1]);
  });
});

test("a stop at once from inside a listener settles the active delivery once", async () => {
  for (const type of ["handled", "failed", "unknown_urn", "warning"] as const) {
    const transport = new ScriptedTransport();
    const force = new AbortController();
    const onEvent = (event: { type: string }): void => {
      if (event.type === type) force.abort();
    };
    await withClient({ transport, deadLetter: true, onEvent }, async ({ bq, clock }) => {
      let calls = 0;
      if (type !== "unknown_urn") {
        bq.handle(URN, () => {
          calls++;
          if (type === "failed") throw new Error("no stock");
        });
      }
      const body = type === "warning" ? envelope({ trace_id: null }) : undefined;
      const delivery = transport.put("shop", body);
      await advanceUntilSettled(bq.run({ forceSignal: force.signal }), clock);
      const settles = transport.settled.filter((settle) => settle.delivery === delivery);
      assert.equal(settles.length, 1, type);
      assert.equal(calls, type === "warning" || type === "unknown_urn" ? 0 : 1, type);
    });
  }
});

test("a definition whose URN publishing would trim is refused", () => {
  for (const urn of [" x", "x\n", "\u000bx"]) {
    assert.throws(() => defineMessage(urn, schema(hangForever)), { code: "invalid_option" });
  }
});

test("a value that is not a transport is refused by the constructor", () => {
  const wrong: readonly (readonly [unknown, RegExp])[] = [
    [memory, /call the function, as in memory\(\)/],
    ["redis://localhost", /must be a transport/],
    [undefined, /must be a transport/],
  ];
  for (const [transport, message] of wrong) {
    assert.throws(() => new BabelQueue(transport as never), (error) => {
      assert.ok(error instanceof BabelQueueError);
      assert.equal(error.code, "invalid_option");
      assert.match(error.message, message);
      return true;
    });
  }
});

test("two clients on one transport: the second one's work ends at once with the reason", async () => {
  await withClient({}, async ({ bq, transport }) => {
    await bq.connect();
    const second = new BabelQueue(transport, { queue: "other", onEvent: () => {} });
    second.handle(URN, () => {});
    await assert.rejects(second.consume({ waitMs: 0 }), /already open/);
    await assert.rejects(second.publish(URN, {}), /already open/);
    await second.close();
  });
});

test("a client refuses a transport without capabilities or policy", () => {
  for (const missing of ["capabilities", "policy", "open"]) {
    const transport = new ScriptedTransport();
    Object.assign(transport, { [missing]: undefined });
    assert.throws(() => new BabelQueue(transport), /the first argument must be a transport$/);
  }
});
