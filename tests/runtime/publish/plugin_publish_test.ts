/**
 * Tests the `publish` hook of plugins (`runtime/publish/publish_plugins.ts`).
 *
 * A hook wraps the publish of one message. It calls `next()`, optionally with changes to the
 * message, to run the remaining plugins and the send.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  type BabelQueue,
  BabelQueueError,
  defineMessage,
  memory,
  type Plugin,
  type PublishContext,
} from "@bq/core";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";

/** Returns the bodies in a queue, without consuming them. */
async function bodiesOn(bq: BabelQueue, queue = "shop"): Promise<string[]> {
  const found: string[] = [];
  for await (const { body } of bq.peek(queue)) found.push(text(body));
  return found;
}

async function dataOn(bq: BabelQueue, queue = "shop"): Promise<unknown[]> {
  return (await bodiesOn(bq, queue)).map((body) => JSON.parse(body).data);
}

test("the first plugin is outermost, and next() resolves to the message's id after the send", async () => {
  await withClient({}, async ({ bq }) => {
    const steps: string[] = [];
    for (const name of ["outer", "inner"]) {
      bq.use({
        name,
        async publish(message, next) {
          steps.push(`${name} ${message.urn} ${JSON.stringify(message.data)}`);
          const id = await next({ data: { ...message.data, [name]: 1 } });
          const { ready } = await bq.size();
          steps.push(`${name} sameId=${id === message.messageId} ready=${ready}`);
          return id;
        },
      });
    }
    const id = await bq.publish(` ${URN} `, { n: 1 });
    assert.deepEqual(steps, [
      `outer ${URN} {"n":1}`,
      `inner ${URN} {"n":1,"outer":1}`,
      "inner sameId=true ready=1",
      "outer sameId=true ready=1",
    ]);
    const [body] = await bodiesOn(bq);
    const { data, meta, job } = JSON.parse(body!);
    assert.equal(job, URN);
    assert.deepEqual(data, { n: 1, outer: 1, inner: 1 });
    assert.equal(meta.id, id);
  });
});

test("a plugin that only reads the URN or the data does not change the body", async () => {
  const values = {
    big: 9007199254740993n,
    2: "two",
    1: [1.5, -0, 1e21, null, "é\u2028"],
    nested: { b: 1, a: [] },
  };
  const bodies: string[] = [];
  const readUrn = (message: PublishContext) => message.urn;
  const readData = (message: PublishContext) => message.data;
  for (const read of [undefined, readUrn, readData]) {
    await withClient({}, async ({ bq }) => {
      if (read) {
        const publish: Plugin["publish"] = (message, next) => {
          read(message);
          return next();
        };
        bq.use({ name: "look", publish });
      }
      await bq.publish(URN, values, { traceId: "t", meta: { ext: { a: 1 } } });
      const [body] = await bodiesOn(bq);
      bodies.push(body!.replace(/"id":"[^"]*"/, ""));
    });
  }
  const [withoutPlugin, afterReadingUrn, afterReadingData] = bodies;
  assert.equal(afterReadingUrn, withoutPlugin);
  assert.equal(afterReadingData, withoutPlugin);
});

test("a message is sent with the changes passed to next(), and keeps its other fields", async () => {
  const transport = memory();
  await withClient({ transport }, async ({ bq, clock }) => {
    bq.use({
      name: "all",
      publish: (_, next) =>
        next({
          queue: "other",
          data: { changed: 2n ** 60n },
          traceId: "trace",
          meta: { tenant: 7 },
          headers: { a: "1" },
          delayMs: 60_000,
        }),
    });
    const id = await bq.publish(URN, { n: 1 }, { headers: { b: "2" } });
    assert.equal((await bq.size("other")).delayed, 1);
    await advanceUntilSettled(clock.advance(60_000), clock);
    const found = [];
    for await (const queued of bq.peek("other")) found.push(queued);
    const [queued] = found;
    const envelope = JSON.parse(text(queued!.body));
    assert.match(text(queued!.body), /"data":\{"changed":1152921504606846976\}/);
    assert.equal(envelope.job, URN);
    assert.equal(envelope.meta.id, id);
    assert.equal(envelope.trace_id, "trace");
    assert.equal(envelope.meta.tenant, 7);
    assert.equal(envelope.meta.queue, "other");
    assert.deepEqual({ ...queued!.headers }, { a: "1" });
  });
});

test("if a plugin masks data in place, the masked data is sent and the caller's object is unchanged", async () => {
  await withClient({}, async ({ bq }) => {
    bq.use({
      name: "in place",
      publish(message, next) {
        (message.data as Record<string, unknown>)["secret"] = "***";
        return next();
      },
    });
    const data = { secret: "clear" };
    await bq.publish(URN, data);
    assert.deepEqual(await dataOn(bq), [{ secret: "***" }]);
    assert.deepEqual(data, { secret: "clear" });
  });
});

test("publish() ignores changes that the caller makes to data and headers while a plugin waits", async () => {
  await withClient({}, async ({ bq }) => {
    const { promise, resolve } = Promise.withResolvers<void>();
    bq.use({
      name: "slow",
      async publish(message, next) {
        await promise;
        return await next({ data: { ...message.data, seen: true } });
      },
    });
    const data = { list: [1] };
    const headers = { a: "1" };
    const publishing = bq.publish(URN, data, { headers });
    data.list.push(2);
    headers.a = "2";
    resolve();
    await publishing;
    assert.deepEqual(await dataOn(bq), [{ list: [1], seen: true }]);
    for await (const queued of bq.peek()) assert.deepEqual({ ...queued.headers }, { a: "1" });
  });
});

test("publish() rejects invalid data before a plugin runs, and otherwise rejects with the plugin's error", async () => {
  await withClient({}, async ({ bq }) => {
    let pluginCalls = 0;
    const error = new Error("vault is down");
    bq.use({
      name: "failing",
      publish: () => {
        pluginCalls++;
        return Promise.reject(error);
      },
    });
    const AlwaysInvalid = defineMessage(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate: () => ({ issues: [{ message: "no" }] }),
      },
    });
    await assert.rejects(bq.publish(AlwaysInvalid, {}), { code: "invalid_payload" });
    await assert.rejects(bq.publish(URN, { n: Number.NaN }), { code: "invalid_data" });
    assert.equal(pluginCalls, 0);

    await assert.rejects(bq.publish(URN, {}), error);
    assert.deepEqual(await dataOn(bq), []);
  });
});

const INVALID_CHANGES = [
  {
    what: "data that JSON cannot represent",
    changes: { data: { n: Number.NaN } },
    code: "invalid_data",
  },
  { what: "an array as the data", changes: { data: [] }, code: "invalid_data" },
  { what: "an unknown option", changes: { urn: "urn:other" }, code: "invalid_option" },
  { what: "a negative delay", changes: { delayMs: -1 }, code: "invalid_option" },
  { what: "an empty queue name", changes: { queue: "" }, code: "invalid_option" },
  { what: "an array as the headers", changes: { headers: [] }, code: "invalid_option" },
  { what: "a forbidden meta key", changes: { meta: { attempts: 1 } }, code: "envelope_key" },
];

for (const { what, changes, code } of INVALID_CHANGES) {
  test(`if a plugin passes ${what} to next(), publish() rejects and sends nothing`, async () => {
    await withClient({}, async ({ bq }) => {
      bq.use({ name: "bad", publish: (_, next) => next(changes as object) });
      await assert.rejects(bq.publish(URN, {}), { code });
      assert.deepEqual(await dataOn(bq), []);
    });
  });
}

test("if a plugin calls next() twice, publish() rejects and sends the message only once", async () => {
  await withClient({}, async ({ bq }) => {
    bq.use({
      name: "twice",
      async publish(_, next) {
        await next();
        return await next();
      },
    });
    await assert.rejects(bq.publish(URN, {}), /next\(\) was called twice/);
    assert.equal((await dataOn(bq)).length, 1);
  });
});

test("if a plugin does not call next(), nothing is sent and the caller gets the plugin's id", async () => {
  await withClient({}, async ({ bq }) => {
    bq.use({ name: "sink", publish: (_message, _next) => Promise.resolve("elsewhere") });
    assert.equal(await bq.publish(URN, {}), "elsewhere");
    assert.deepEqual(await bq.publishMany([{ message: URN, data: {} }]), ["elsewhere"]);
    assert.deepEqual(await dataOn(bq), []);
  });
});

test("if a plugin hangs before next(), publish() times out and a late next() sends nothing", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const { promise, resolve } = Promise.withResolvers<void>();
    bq.use({ name: "hanging", publish: (_, next) => promise.then(() => next()) });
    const publishing = bq.publish(URN, {}, { timeoutMs: 1_000 });
    const rejection = assert.rejects(publishing, { code: "publish_failed", message: /1000 ms/ });
    await clock.advance(1_000);
    await rejection;
    resolve();
    await clock.advance(1_000);
    assert.deepEqual(await dataOn(bq), []);
  });
});

test("if a plugin hangs after the broker's confirmation, publish() resolves by its timeout", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.use({
      name: "hanging",
      async publish(_, next) {
        await next();
        return await new Promise<string>(() => {});
      },
    });
    const publishing = bq.publish(URN, {}, { timeoutMs: 1_000 });
    await clock.advance(1_000);
    assert.match(await publishing, /^[0-9a-f-]{36}$/);
    assert.equal((await dataOn(bq)).length, 1);
  });
});

test("publishMany() runs the plugins for all messages first, and then sends the messages in order", async () => {
  await withClient({}, async ({ bq }) => {
    const queueSizes: number[] = [];
    bq.use({
      name: "count",
      async publish(message, next) {
        const { n } = message.data as { n: number };
        // Later messages wait for fewer microtasks, and so reach `next()` first.
        for (let turn = n; turn < 5; turn++) await Promise.resolve();
        queueSizes.push((await bq.size()).ready);
        return await next({ data: { n: n * 10 } });
      },
    });
    const items = [1, 2, 3].map((n) => ({ message: URN, data: { n } }));
    const ids = await bq.publishMany(items);
    assert.deepEqual(await dataOn(bq), [{ n: 10 }, { n: 20 }, { n: 30 }]);
    assert.deepEqual((await bodiesOn(bq)).map((body) => JSON.parse(body).meta.id), ids);
    assert.deepEqual(queueSizes, [0, 0, 0]);
  });
});

test("if a plugin rejects one message, publishMany() sends none, and next() rejects for the others", async () => {
  await withClient({}, async ({ bq }) => {
    const errorsFromNext: unknown[] = [];
    const error = new Error("no key for tenant 2");
    bq.use({
      name: "refusing",
      async publish(message, next) {
        if ((message.data as { n: number }).n === 2) throw error;
        try {
          return await next();
        } catch (thrown) {
          errorsFromNext.push(thrown);
          throw thrown;
        }
      },
    });
    const items = [1, 2, 3].map((n) => ({ message: URN, data: { n } }));
    await assert.rejects(bq.publishMany(items), error);
    assert.deepEqual(await dataOn(bq), []);
    assert.equal(errorsFromNext.length, 2);
    for (const thrown of errorsFromNext) {
      assert.ok(thrown instanceof BabelQueueError, String(thrown));
      assert.match(thrown.message, /another message in the same call.*tenant 2/);
    }
  });
});

test("ctx.publish() runs the plugins with the trace id of the message being handled", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const traces: string[] = [];
    bq.use({
      name: "trace",
      publish(message, next) {
        traces.push(message.traceId);
        return next();
      },
    });
    bq.handle(URN, async (_, ctx) => {
      await ctx.publish("urn:babel:next", {}, { queue: "next" });
    });
    await bq.publish(URN, {}, { traceId: "t-1" });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(traces, ["t-1", "t-1"]);
  });
});

test("publishRaw() does not run plugins", async () => {
  await withClient({}, async ({ bq }) => {
    bq.use({ name: "none", publish: () => Promise.reject(new Error("asked")) });
    await bq.publishRaw("shop", bytes("raw"));
    assert.deepEqual(await bodiesOn(bq), ["raw"]);
  });
});

const uuid = crypto.randomUUID();
const ORIGINAL_TRACE_IDS = [
  { from: "a UUID that is also in the URN and the data", original: uuid },
  { from: "a short string", original: "order-42" },
  { from: "36 non-ASCII characters", original: "é".repeat(36) },
];

for (const { from, original } of ORIGINAL_TRACE_IDS) {
  const replacements = [
    { to: "the same value", traceId: original },
    { to: "a new UUID", traceId: crypto.randomUUID() },
    { to: "a shorter string", traceId: "abc" },
    { to: "36 quotation marks", traceId: '"'.repeat(36) },
  ];
  for (const { to, traceId } of replacements) {
    test(`a plugin that changes the trace id from ${from} to ${to} changes nothing else`, async () => {
      await withClient({}, async ({ bq }) => {
        bq.use({ name: "trace", publish: (_, next) => next({ traceId }) });
        const job = `urn:babel:café:"${uuid}"`;
        const id = await bq.publish(` ${job} `, { uuid }, { traceId: original });
        const { meta, ...rest } = JSON.parse((await bodiesOn(bq))[0]!);
        assert.deepEqual(
          { ...rest, id: meta.id },
          { job, trace_id: traceId, data: { uuid }, attempts: 0, id },
        );
      });
    });
  }
}
