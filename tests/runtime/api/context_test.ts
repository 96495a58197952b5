/**
 * Tests `ctx`, the context that a handler receives (`runtime/api/context.ts`).
 *
 * A _replay_ is a redriven message whose handler skips the side effects wrapped in `ctx.effect()`.
 * `DEFAULT_BODY` is a complete envelope, and `envelope()` replaces its members with other JSON
 * text, or omits those that are null.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { defineMessage, type HandlerContext } from "@bq/core";
import type { JsonObject } from "@bq/core/codec";
import { inject, type InjectOptions } from "@bq/core/testing";
import { z } from "zod";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  DEFAULT_BODY,
  envelope,
  META,
  parseBody,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

const UUID = /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/;

/** Delivers `body` and runs `check` as its handler. Rethrows any error that `check` throws. */
async function assertInHandler(
  body: string,
  check: (ctx: HandlerContext, data: JsonObject, fixture: ClientFixture) => unknown,
  options: InjectOptions = {},
): Promise<void> {
  await withClient({ maxAttempts: 1 }, async (fixture) => {
    const { bq, clock, seen } = fixture;
    bq.handle(URN, (data, ctx) => check(ctx, data, fixture));
    await inject(bq, "shop", body, options);
    await advanceUntilSettled(bq.consume({ waitMs: 0, maxMessages: 1 }), clock);
    const [failed] = seen.of("failed");
    if (failed) throw failed.error;
    assert.equal(seen.of("handled").length, 1);
  });
}

test("ctx exposes the message's fields", async () => {
  await assertInHandler(DEFAULT_BODY, (ctx, data) => {
    assert.deepEqual(data, { order_id: 1042 });
    assert.equal(ctx.urn, URN);
    assert.equal(ctx.queue, "shop");
    assert.equal(ctx.messageId, "6f1c2a3e-0000-4000-8000-000000000001");
    assert.equal(ctx.traceId, "7b3d0000-0000-4000-8000-000000000002");
    assert.equal(ctx.attempt, 1);
    assert.equal(ctx.replay, false);
    assert.equal(ctx.signal.aborted, false);
    // Repeated reads of `signal` and `envelope` must return the same object.
    assert.equal(ctx.signal, ctx.signal);
    assert.deepEqual(ctx.envelope, JSON.parse(DEFAULT_BODY));
    assert.equal(ctx.envelope, ctx.envelope);
    assert.equal(ctx.envelope.data, data);
  });
});

// `ctx.attempt` is the number of earlier deliveries plus one. `counting` comes from the broker:
// `replaces` overrides the body's count, and `floor` is a lower bound. `ctx.envelope` ignores both.
const ATTEMPT_CASES = [
  { inBody: "0", counting: {}, attempt: 1, inEnvelope: 0 },
  { inBody: "2", counting: {}, attempt: 3, inEnvelope: 2 },
  { inBody: "-5", counting: {}, attempt: 1, inEnvelope: -5 },
  { inBody: null, counting: {}, attempt: 1, inEnvelope: 0 },
  { inBody: "0", counting: { floor: 4 }, attempt: 5, inEnvelope: 0 },
  { inBody: "6", counting: { floor: 4 }, attempt: 7, inEnvelope: 6 },
  { inBody: "9", counting: { replaces: 1 }, attempt: 2, inEnvelope: 9 },
  { inBody: "9", counting: { replaces: 1, floor: 3 }, attempt: 4, inEnvelope: 9 },
  {
    inBody: "9007199254740991",
    counting: {},
    attempt: Number.MAX_SAFE_INTEGER,
    inEnvelope: Number.MAX_SAFE_INTEGER,
  },
];

for (const { inBody, counting, attempt, inEnvelope } of ATTEMPT_CASES) {
  const situation = `attempts ${inBody ?? "missing"} and counting ${JSON.stringify(counting)}`;
  // Contract: C130, C136, G41a.
  test(`with ${situation}, ctx.attempt is ${attempt} and the envelope has ${inEnvelope}`, async () => {
    const transport = new ScriptedTransport();
    await withClient({ transport }, async ({ bq, clock, seen }) => {
      await bq.connect();
      const received: unknown[] = [];
      bq.handle(
        URN,
        (_, ctx) => void received.push({ attempt: ctx.attempt, inEnvelope: ctx.envelope.attempts }),
      );
      transport.put("shop", envelope({ attempts: inBody }), { counting });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(received, [{ attempt, inEnvelope }]);
      assert.equal(seen.of("handled")[0]?.attempt, attempt);
    });
  });
}

test("ctx.envelope keeps unknown members, renames urn to job, and omits forbidden members", async () => {
  // `timestamp`, `meta.ts` and `meta.max_retries` are forbidden. `extra` and `vendor` are unknown.
  const meta = META.replace("}", ',"ts":5,"max_retries":3,"vendor":{"a":1}}');
  const body = envelope({ job: null, urn: `"${URN}"`, meta, extra: '"kept"', timestamp: "5" });
  await assertInHandler(body, (ctx) => {
    const { job, urn, extra, timestamp, meta } = ctx.envelope as unknown as JsonObject;
    assert.equal(job, URN);
    assert.equal(urn, undefined);
    assert.equal(extra, "kept");
    assert.equal(timestamp, undefined);
    assert.deepEqual(meta, { ...JSON.parse(META), vendor: { a: 1 } });
  });
});

test("ctx.envelope has defaults for the members that a message is missing", async () => {
  await assertInHandler(`{"job":"${URN}"}`, (ctx, data) => {
    assert.equal(data, null);
    assert.equal(ctx.messageId, "");
    assert.deepEqual(ctx.envelope, {
      job: URN,
      trace_id: ctx.traceId,
      data: null,
      meta: {},
      attempts: 0,
    });
  });
});

// Contract: C48a.
test("ctx.traceId is generated once per delivery if trace_id is missing or blank", async () => {
  const ids = new Set<string>();
  for (const trace_id of [null, '""', '" \\t"', "null"]) {
    await assertInHandler(envelope({ trace_id }), (ctx) => {
      assert.match(ctx.traceId, UUID, `trace_id ${trace_id} became '${ctx.traceId}'`);
      assert.equal(ctx.traceId, ctx.traceId, `the id changed between reads for ${trace_id}`);
      assert.equal(
        ctx.envelope.trace_id,
        ctx.traceId,
        `the envelope has another id for ${trace_id}`,
      );
      ids.add(ctx.traceId);
    });
  }
  assert.equal(ids.size, 4);
});

test("ctx.traceId is generated again when a message without a trace_id is retried", async () => {
  await withClient({ maxAttempts: 2 }, async ({ bq, clock }) => {
    const ids: string[] = [];
    bq.handle(URN, (_, ctx) => {
      ids.push(ctx.traceId);
      throw new Error("boom");
    });
    await inject(bq, "shop", envelope({ trace_id: null }));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(ids.length, 2);
    assert.notEqual(ids[0], ids[1]);
  });
});

// Contract: C133, G9.
test("ctx.headers holds the message's headers in an object without a prototype", async () => {
  const headers = { tenant: "7", traceparent: "00-abc", constructor: "mine" };
  await assertInHandler(DEFAULT_BODY, (ctx) => {
    assert.equal(Object.getPrototypeOf(ctx.headers), null);
    assert.deepEqual({ ...ctx.headers }, headers);
    assert.equal(ctx.headers["toString"], undefined);
    assert.equal("hasOwnProperty" in ctx.headers, false);
  }, { headers });
});

test("ctx.headers is empty and has no prototype if the message has no headers", async () => {
  await assertInHandler(DEFAULT_BODY, (ctx) => {
    assert.equal(Object.getPrototypeOf(ctx.headers), null);
    assert.deepEqual(Object.keys(ctx.headers), []);
  });
});

// Any non-empty value marks a replay. The header's name is case-sensitive.
const REPLAY_CASES: readonly { headers: Record<string, string>; replay: boolean }[] = [
  { headers: {}, replay: false },
  { headers: { "bq-replay-bypass": "1" }, replay: true },
  { headers: { "bq-replay-bypass": "0" }, replay: true },
  { headers: { "bq-replay-bypass": "false" }, replay: true },
  { headers: { "bq-replay-bypass": "" }, replay: false },
  { headers: { "BQ-Replay-Bypass": "1" }, replay: false },
];

for (const { headers, replay } of REPLAY_CASES) {
  const result = replay ? "skips the effect" : "runs the effect and passes on its result";
  // Contract: C133, C200.
  test(`with the headers ${JSON.stringify(headers)}, ctx.effect() ${result}`, async () => {
    let effectRuns = 0;
    await assertInHandler(DEFAULT_BODY, async (ctx) => {
      assert.equal(ctx.replay, replay);
      assert.equal(await ctx.effect(() => ++effectRuns), replay ? undefined : 1);
      assert.equal(await ctx.effect(() => Promise.resolve(++effectRuns)), replay ? undefined : 2);
      const failure = new Error("mail server down");
      const failing = ctx.effect(() => {
        throw failure;
      });
      if (replay) assert.equal(await failing, undefined);
      else await assert.rejects(failing, (error) => error === failure);
    }, { headers });
    assert.equal(effectRuns, replay ? 0 : 2);
  });
}

// Contract: C97.
test("ctx.publish() inherits the trace id by default, but not the message id or headers", async () => {
  const headers = { "bq-replay-bypass": "1", traceparent: "00-abc", tenant: "7" };
  await assertInHandler(DEFAULT_BODY, async (ctx, _, { transport }) => {
    const id = await ctx.publish("urn:babel:orders:paid", { n: 1 });
    await ctx.publish("urn:babel:orders:paid", {}, {
      queue: "video",
      traceId: "another",
      headers: { tenant: "8" },
      delayMs: 5,
    });
    const [next] = await queuedBodies(transport, "shop");
    const { trace_id, meta } = parseBody(next);
    assert.equal(trace_id, ctx.traceId);
    assert.equal((meta as JsonObject).id, id);
    assert.notEqual(id, ctx.messageId);

    // `peek()` also lists the message that is being handled, after the ready one.
    const sent = [];
    for (const queue of ["shop", "video"]) {
      sent.push(...await Array.fromAsync(transport.peek(queue)));
    }
    const [withDefaults, beingHandled, withOptions] = sent;
    assert.deepEqual({ ...beingHandled?.headers }, headers);
    assert.deepEqual({ ...withDefaults?.headers }, {});
    assert.deepEqual({ ...withOptions?.headers }, { tenant: "8" });
    assert.equal(withOptions?.state, "delayed");
    assert.equal(parseBody(text(withOptions.body)).trace_id, "another");
  }, { headers });
});

test("ctx.publish() uses the generated trace id if the handled message has none", async () => {
  await assertInHandler(envelope({ trace_id: null }), async (ctx, _, { transport }) => {
    await ctx.publish("urn:babel:orders:paid", {}, { queue: "video" });
    assert.equal(parseBody((await queuedBodies(transport, "video"))[0]).trace_id, ctx.traceId);
  });
});

test("ctx.publish() with a definition sends valid data and rejects invalid data", async () => {
  const Paid = defineMessage("urn:babel:orders:paid", z.object({ id: z.number() }));
  await assertInHandler(DEFAULT_BODY, async (ctx, _, { transport }) => {
    await assert.rejects(ctx.publish(Paid, { id: "seven" } as never), { code: "invalid_payload" });
    await ctx.publish(Paid, { id: 7 });
    // The queue holds the message that is being handled, and the valid new one.
    assert.equal((await queuedBodies(transport, "shop")).length, 2);
  });
});

test("a handler that returns a rejected ctx.publish() fails with its error", async () => {
  await withClient({ maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    bq.handle(URN, (_, ctx) => ctx.publish("", {}));
    await inject(bq, "shop", DEFAULT_BODY);
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).failed, 1);
    assert.equal((seen.of("failed")[0]?.error as { code: string }).code, "invalid_envelope");
  });
});

test("consume() also handles the messages that a handler publishes to its own queue", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const order: unknown[] = [];
    bq.handle(URN, async ({ n }, ctx) => {
      order.push(n);
      if (Number(n) < 5) await ctx.publish(URN, { n: Number(n) + 1 });
    });
    await bq.publish(URN, { n: 0 });
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 6);
    assert.deepEqual(order, [0, 1, 2, 3, 4, 5]);
  });
});
