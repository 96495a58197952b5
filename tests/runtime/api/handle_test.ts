/**
 * Tests how `handle()` routes messages, and the options of a handler (`runtime/api/router.ts`).
 *
 * A handler is _bound_ to a queue by its `queue` option. Otherwise it handles its URN on every
 * queue.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { BabelQueue, defineMessage, memory } from "@bq/core";
import { inject } from "@bq/core/testing";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  envelope,
  parseBody,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever } from "../scripted.ts";

const noop = (): void => {};
const Order = defineMessage(URN, z.object({}));

test("handle() and use() return the client, so that calls can be chained", async () => {
  const bq = new BabelQueue(memory());
  assert.equal(bq.handle("urn:babel:a:b", noop).handle("urn:babel:a:c", noop), bq);
  assert.equal(bq.use((_, next) => next()), bq);
  await bq.close();
});

// The queues that two handlers for one URN are bound to.
const HANDLER_PAIRS = [
  { first: undefined, second: undefined, isDuplicate: true },
  { first: undefined, second: "shop", isDuplicate: true },
  { first: "shop", second: undefined, isDuplicate: true },
  { first: "shop", second: "shop", isDuplicate: true },
  { first: "shop", second: "video", isDuplicate: false },
];
const boundTo = (queue: string | undefined): object => queue === undefined ? {} : { queue };

for (const { first, second, isDuplicate } of HANDLER_PAIRS) {
  for (const [form, message] of Object.entries({ URN, definition: Order })) {
    const result = isDuplicate ? "refuses" : "accepts";
    const queues = `on ${second ?? "every queue"} if it has a handler on ${first ?? "every queue"}`;
    // Contract: C131.
    test(`handle() ${result} a ${form} ${queues}`, async () => {
      const bq = new BabelQueue(memory());
      bq.handle(URN, noop, boundTo(first));
      const addSecond = (): unknown => bq.handle(message as string, noop, boundTo(second));
      if (isDuplicate) {
        const where = first === undefined ? "" : ` on queue '${first}'`;
        assert.throws(addSecond, {
          name: "BabelQueueError",
          code: "duplicate_handler",
          message: `Cannot add a handler for '${URN}': a handler is already registered${where}`,
        });
      } else {
        assert.doesNotThrow(addSecond);
      }
      await bq.close();
    });
  }
}

test("handle() throws for an invalid URN or handler, and registers nothing", async () => {
  const bq = new BabelQueue(memory());
  const refusal = { name: "BabelQueueError", code: "invalid_option" };
  for (const urn of ["", " \r\n", undefined, null, 7, {}]) {
    assert.throws(() => bq.handle(urn as string, noop), refusal, `URN: ${inspect(urn)}`);
  }
  for (const handler of [undefined, null, "handler", {}]) {
    assert.throws(() => bq.handle(URN, handler as never), refusal, `handler: ${inspect(handler)}`);
  }
  assert.doesNotThrow(() => bq.handle(URN, noop));
  await bq.close();
});

test("a handle() call that throws leaves the existing handler registered", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const calls: string[] = [];
    bq.handle(URN, () => void calls.push("first"), { queue: "shop" });
    assert.throws(() => bq.handle(URN, () => void calls.push("second")));
    assert.throws(() => bq.handle(URN, () => void calls.push("third"), { maxAttempts: 0 }));
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(calls, ["first"]);
  });
});

test("a handler bound to a queue handles only that queue's messages", async () => {
  await withClient({ onUnknownUrn: "dead_letter" }, async ({ bq, transport, clock }) => {
    const calls: unknown[] = [];
    bq.handle(URN, (_, ctx) => void calls.push({ handler: "on shop", queue: ctx.queue }), {
      queue: "shop",
    });
    bq.handle(URN, (_, ctx) => void calls.push({ handler: "on video", queue: ctx.queue }), {
      queue: "video",
    });
    for (const queue of ["shop", "video", "mail"]) await bq.publish(URN, {}, { queue });
    for (const queue of ["shop", "video", "mail"]) {
      await advanceUntilSettled(bq.consume({ queue, waitMs: 0 }), clock);
    }
    assert.deepEqual(calls, [{ handler: "on shop", queue: "shop" }, {
      handler: "on video",
      queue: "video",
    }]);
    assert.equal((await queuedBodies(transport, "mail.dlq")).length, 1);
  });
});

// Contract: C131.
test("a URN that differs in case, length or trailing whitespace matches no handler", async () => {
  await withClient({ onUnknownUrn: "delete" }, async ({ bq, seen, clock }) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    for (const job of [URN.toUpperCase(), `${URN}:x`, URN.slice(0, -1), `${URN}\u00a0`]) {
      await inject(bq, "shop", envelope({ job: JSON.stringify(job) }));
    }
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).dropped, 4);
    assert.equal(handled, 0);
    assert.equal(seen.of("unknown_urn").length, 4);
  });
});

const PROTOTYPE_MEMBERS = ["constructor", "__proto__", "toString", "hasOwnProperty", "valueOf"];

test("a URN named after a member of Object.prototype is unknown if it has no handler", async () => {
  await withClient({ onUnknownUrn: "dead_letter" }, async ({ bq, transport, seen, clock }) => {
    bq.handle(URN, () => {});
    for (const name of PROTOTYPE_MEMBERS) await inject(bq, "shop", envelope({ job: `"${name}"` }));
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(counts.deadLettered, PROTOTYPE_MEMBERS.length);
    assert.equal(counts.handled, 0);
    assert.deepEqual(seen.of("unknown_urn").map(({ urn }) => urn), PROTOTYPE_MEMBERS);
    const records = (await queuedBodies(transport, "shop.dlq")).map(parseBody);
    assert.deepEqual(records.map(({ job }) => job), PROTOTYPE_MEMBERS);
  });
});

test("a URN named after a member of Object.prototype can have a handler", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const calls: string[] = [];
    for (const name of PROTOTYPE_MEMBERS) {
      bq.handle(name, (_, ctx) => void calls.push(ctx.urn));
      await bq.publish(name, {});
    }
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(calls, PROTOTYPE_MEMBERS);
  });
});

const ATTEMPT_LIMITS = [
  { what: "can lower", maxAttempts: 1, deliveries: 1 },
  { what: "can raise", maxAttempts: 5, deliveries: 5 },
  { what: "defaults to", maxAttempts: undefined, deliveries: 3 },
];

for (const { what, maxAttempts, deliveries } of ATTEMPT_LIMITS) {
  test(`a handler's maxAttempts ${what} the client's limit`, async () => {
    await withClient({ maxAttempts: 3, deadLetter: true }, async ({ bq, transport, clock }) => {
      const attempts: number[] = [];
      const fail = (_: unknown, ctx: { readonly attempt: number }): never => {
        attempts.push(ctx.attempt);
        throw new Error("boom");
      };
      bq.handle(URN, fail, maxAttempts === undefined ? {} : { maxAttempts });
      await inject(bq, "shop", DEFAULT_BODY);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(attempts, Array.from({ length: deliveries }, (_, n) => n + 1));
      const record = parseBody((await queuedBodies(transport, "shop.dlq"))[0]);
      assert.equal(record.attempts, deliveries);
      assert.equal((record.dead_letter as { attempts: number }).attempts, deliveries);
    });
  });
}

test("a handler's own timeoutMs overrides the client's", async () => {
  await withClient({ handlerTimeoutMs: 60_000, maxAttempts: 1 }, async ({ bq, seen, clock }) => {
    bq.handle(URN, () => hangForever(), { timeoutMs: 500 });
    bq.handle("urn:babel:slow", () => hangForever());
    await bq.publish(URN, {});
    await bq.publish("urn:babel:slow", {});
    const working = bq.consume({ waitMs: 0, concurrency: 2 });
    await clock.advance(500);
    assert.deepEqual(seen.of("failed").map(({ urn, durationMs }) => ({ urn, durationMs })), [
      { urn: URN, durationMs: 500 },
    ]);
    await clock.advance(60_000 - 500);
    assert.deepEqual(seen.of("failed").map(({ durationMs }) => durationMs), [500, 60_000]);
    await advanceUntilSettled(working, clock);
  });
});

test("with bigint: true, integers beyond 2^53 arrive as bigints, and other numbers unchanged", async () => {
  const data = '{"big":9007199254740993,"neg":-12345678901234567890,"safe":9007199254740991,' +
    '"list":[18446744073709551615],"real":1.5,"exp":1e300}';
  await withClient({}, async ({ bq, seen, clock }) => {
    const received: unknown[] = [];
    bq.handle(URN, (data, ctx) => void received.push({ data, inEnvelope: ctx.envelope.data }), {
      bigint: true,
    });
    await inject(bq, "shop", envelope({ data }));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const exact = {
      big: 9007199254740993n,
      neg: -12345678901234567890n,
      safe: 9007199254740991,
      list: [18446744073709551615n],
      real: 1.5,
      exp: 1e300,
    };
    assert.deepEqual(received, [{ data: exact, inEnvelope: exact }]);
    assert.equal(seen.of("warning").length, 0);
  });
});

test("a handler added to a running worker handles later deliveries", async () => {
  await withClient({ onUnknownUrn: "release", unknownUrnReleaseDelayMs: 500 }, async (fixture) => {
    const { bq, seen, clock } = fixture;
    const running = bq.run();
    await bq.publish(URN, {});
    await clock.advance(0);
    assert.equal(seen.of("released")[0]?.delayMs, 500);
    let handled = 0;
    bq.handle(URN, () => void handled++);
    await clock.advance(500);
    assert.equal(handled, 1);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("with bigint: false, integers beyond 2^53 are rounded without a warning", async () => {
  await withClient({}, async ({ bq, seen, clock }) => {
    const received: unknown[] = [];
    for (const urn of ["urn:babel:a", "urn:babel:b"]) {
      bq.handle(urn, ({ n }) => void received.push(n), { bigint: false });
      for (let n = 0; n < 3; n++) {
        await inject(bq, "shop", envelope({ job: `"${urn}"`, data: '{"n":9007199254740993}' }));
      }
    }
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    // In all six messages, 2^53 + 1 is rounded to 2^53.
    assert.deepEqual(received, Array(6).fill(9007199254740992));
    assert.deepEqual(seen.of("warning"), []);
  });
});

test("handle() refuses a definition without a Standard Schema", () => {
  const bq = new BabelQueue(memory());
  const validate = () => ({ value: {} });
  for (const schema of [undefined, null, {}, { "~standard": {} }, validate]) {
    assert.throws(() => bq.handle({ urn: URN, schema } as never, noop), {
      code: "invalid_option",
      message: `Cannot add a handler for '${URN}': the definition has no Standard Schema`,
    }, `schema: ${inspect(schema)}`);
  }

  // A handwritten definition with a valid schema is accepted.
  bq.handle(
    { urn: URN, schema: { "~standard": { version: 1, vendor: "own", validate } } },
    noop,
  );
});

test("a handler's `retry` overrides the fields that it sets, for its messages alone", () =>
  withClient({ retry: { baseMs: 100, multiplier: 2 } }, async ({ bq, clock, seen }) => {
    const fail = (): Promise<never> => Promise.reject(new Error("boom"));
    bq.handle("urn:babel:own", fail, { retry: { baseMs: 1_000 } });
    bq.handleBatch("urn:babel:batch", fail, { retry: { multiplier: 5 }, maxSize: 1 });
    bq.handle("urn:babel:plain", fail);
    for (const name of ["own", "batch", "plain"]) await bq.publish(`urn:babel:${name}`, {});
    void bq.run();
    await clock.advance(10_000);
    const delaysOf = (name: string): number[] =>
      seen.of("retried").filter(({ urn }) => urn.endsWith(name)).map(({ delayMs }) => delayMs);
    // The default of three attempts gives two delays: `baseMs`, then `baseMs * multiplier`.
    assert.deepEqual(
      { own: delaysOf("own"), batch: delaysOf("batch"), plain: delaysOf("plain") },
      { own: [1_000, 2_000], batch: [100, 500], plain: [100, 200] },
    );
  }));

test("handle() throws for an invalid `retry`, and names the field", () => {
  const bq = new BabelQueue(memory());
  assert.throws(() => bq.handle(URN, noop, { retry: { baseMs: -1 } }), /'retry\.baseMs'/);
  assert.throws(() => bq.handle(URN, noop, { retry: 5 as never }), /'retry'.*an object/);
});

test("handle() and handleBatch() refuse a multiplier without baseMs, and register nothing", () => {
  const bq = new BabelQueue(memory());
  const refusal = { code: "invalid_option", message: /'retry\.multiplier'.*set 'retry\.baseMs'/ };
  assert.throws(() => bq.handle(URN, noop, { retry: { multiplier: 2 } }), refusal);
  assert.throws(() => bq.handleBatch(URN, noop, { retry: { multiplier: 2 } }), refusal);
  assert.doesNotThrow(() => bq.handle(URN, noop, { retry: { baseMs: 100, multiplier: 2 } }));
});

test("handle() refuses to inherit a multiplier without baseMs, unless it sets the multiplier to 1", () => {
  const bq = new BabelQueue(memory(), { retry: { multiplier: 4 } });
  const refusal = { code: "invalid_option", message: /'retry\.multiplier' is 4/ };
  assert.throws(() => bq.handle(URN, noop), refusal);
  assert.throws(() => bq.handle(URN, noop, { retry: { maxMs: 5_000 } }), refusal);
  assert.doesNotThrow(() => bq.handle(URN, noop, { retry: { multiplier: 1 } }));
});

test("the client's multiplier applies to a handler's own baseMs", () =>
  withClient({ retry: { multiplier: 2 } }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => Promise.reject(new Error("down")), { retry: { baseMs: 100 } });
    await bq.publish(URN, {});
    void bq.run();
    await clock.advance(1_000);
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [100, 200]);
  }));

const CAPPED = { maxMs: 30_000 };
// `client` is the client's `retry` option, and `retry` is the handler's.
const RETRY_CAPS = [
  {
    what: "the handler's baseMs exceeds the inherited maxMs",
    client: CAPPED,
    retry: { baseMs: 30_001 },
    warningCount: 1,
  },
  {
    what: "the handler's baseMs equals the inherited maxMs",
    client: CAPPED,
    retry: { baseMs: 30_000, multiplier: 3 },
    warningCount: 0,
  },
  {
    what: "the handler removes the cap",
    client: CAPPED,
    retry: { baseMs: 60_000, maxMs: 0 },
    warningCount: 0,
  },
  {
    what: "the handler sets its own maxMs",
    client: CAPPED,
    retry: { baseMs: 60_000, maxMs: 10_000 },
    warningCount: 0,
  },
  {
    what: "both baseMs and maxMs are inherited",
    client: { ...CAPPED, baseMs: 60_000 },
    retry: { multiplier: 2 },
    warningCount: 0,
  },
  { what: "the client has no maxMs", client: {}, retry: { baseMs: 60_000 }, warningCount: 0 },
];

for (const { what, client, retry, warningCount } of RETRY_CAPS) {
  const result = warningCount === 0 ? "does not warn" : "warns";
  test(`handle() ${result} about a capped retry delay if ${what}`, async () => {
    const warnings: string[] = [];
    const bq = new BabelQueue(memory(), {
      retry: client,
      onEvent(event) {
        if (event.type === "warning") warnings.push(`${event.code}: ${event.message}`);
      },
    });
    await bq.handle("urn:babel:webhooks:deliver", () => {}, { retry }).close();
    assert.equal(warnings.length, warningCount, `the warnings were ${inspect(warnings)}`);
    for (const text of warnings) {
      assert.match(text, /^delayCut: .*webhooks:deliver.*retry\.maxMs \(0 means no cap\)/);
    }
  });
}
