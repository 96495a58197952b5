/**
 * Plugins around publishes.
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

/** Everything that lies on a queue, as it was written. */
async function bodiesOn(bq: BabelQueue, queue = "shop"): Promise<string[]> {
  const found: string[] = [];
  for await (const { body } of bq.peek(queue)) found.push(text(body));
  return found;
}

async function dataOn(bq: BabelQueue, queue = "shop"): Promise<unknown[]> {
  return (await bodiesOn(bq, queue)).map((body) => JSON.parse(body).data);
}

test("publish: the first plugin is outermost and sees what it hands on confirmed", async () => {
  await withClient({}, async ({ bq }) => {
    const steps: string[] = [];
    for (const name of ["outer", "inner"]) {
      bq.use({
        name,
        async publish(message, next) {
          steps.push(`${name} ${message.urn} ${JSON.stringify(message.data)}`);
          const id = await next({ data: { ...message.data, [name]: 1 } });
          steps.push(`${name} ${id === message.messageId} ${(await bq.size()).ready}`);
          return id;
        },
      });
    }
    const id = await bq.publish(` ${URN} `, { n: 1 });
    assert.deepEqual(steps, [
      `outer ${URN} {"n":1}`,
      `inner ${URN} {"n":1,"outer":1}`,
      "inner true 1",
      "outer true 1",
    ]);
    const [body] = await bodiesOn(bq);
    const { data, meta, job } = JSON.parse(body!);
    assert.deepEqual([job, data, meta.id], [URN, { n: 1, outer: 1, inner: 1 }, id]);
  });
});

test("publish: a plugin that only looks leaves the same bytes as none", async () => {
  const values = {
    big: 9007199254740993n,
    2: "two",
    1: [1.5, -0, 1e21, null, "é\u2028"],
    nested: { b: 1, a: [] },
  };
  const bodies: string[] = [];
  for (const plugin of [undefined, (m: PublishContext) => m.urn, (m: PublishContext) => m.data]) {
    await withClient({}, async ({ bq }) => {
      if (plugin) {
        const publish: Plugin["publish"] = (message, next) => (plugin(message), next());
        bq.use({ name: "look", publish });
      }
      await bq.publish(URN, values, { traceId: "t", meta: { ext: { a: 1 } } });
      const [body] = await bodiesOn(bq);
      bodies.push(body!.replace(/"id":"[^"]*"/, ""));
    });
  }
  assert.equal(bodies[1], bodies[0]);
  assert.equal(bodies[2], bodies[0]);
});

test("publish: the message has a plugin's changes and keeps its other fields", async () => {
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
    await bq.publish(URN, { n: 1 }, { headers: { b: "2" } });
    await advanceUntilSettled(clock.advance(60_000), clock);
    const found = [];
    for await (const one of bq.peek("other")) found.push(one);
    const [one] = found;
    const envelope = JSON.parse(text(one!.body));
    assert.match(text(one!.body), /"data":\{"changed":1152921504606846976\}/);
    assert.deepEqual([envelope.trace_id, envelope.meta.tenant, envelope.meta.queue], [
      "trace",
      7,
      "other",
    ]);
    assert.deepEqual({ ...one!.headers }, { a: "1" });
  });
});

test("publish: data changed in place is written, so that nothing stays in clear by mistake", async () => {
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

test("publish: the message is taken in the call, whatever the caller changes meanwhile", async () => {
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
    for await (const one of bq.peek()) assert.deepEqual({ ...one.headers }, { a: "1" });
  });
});

test("publish: the schema comes first, and a plugin's error is the publish's", async () => {
  await withClient({}, async ({ bq }) => {
    let seen = 0;
    const error = new Error("vault is down");
    bq.use({ name: "failing", publish: () => (seen++, Promise.reject(error)) });
    const refusing = defineMessage(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate: () => ({ issues: [{ message: "no" }] }),
      },
    });
    await assert.rejects(bq.publish(refusing, {}), { code: "invalid_payload" });
    await assert.rejects(bq.publish(URN, { n: Number.NaN }), { code: "invalid_data" });
    assert.equal(seen, 0);
    await assert.rejects(bq.publish(URN, {}), error);
    assert.deepEqual(await dataOn(bq), []);
  });
});

for (
  const [name, changed, code] of [
    ["data that JSON cannot carry", { data: { n: Number.NaN } }, "invalid_data"],
    ["data that is no object", { data: [] }, "invalid_data"],
    ["an unknown member", { urn: "urn:other" }, "invalid_option"],
    ["a delay below zero", { delayMs: -1 }, "invalid_option"],
    ["a blank queue", { queue: "" }, "invalid_option"],
    ["headers that are no object", { headers: [] }, "invalid_option"],
    ["a forbidden extension", { meta: { attempts: 1 } }, "envelope_key"],
  ] as const
) {
  test(`publish: a plugin that hands on ${name} fails the publish, and nothing is sent`, async () => {
    await withClient({}, async ({ bq }) => {
      bq.use({ name: "bad", publish: (_, next) => next(changed as object) });
      await assert.rejects(bq.publish(URN, {}), { code });
      assert.deepEqual(await dataOn(bq), []);
    });
  });
}

test("publish: a plugin may call next() only once", async () => {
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

test("publish: a plugin that does not call next() has published by its own means", async () => {
  await withClient({}, async ({ bq }) => {
    bq.use({ name: "sink", publish: () => Promise.resolve("elsewhere") });
    assert.equal(await bq.publish(URN, {}), "elsewhere");
    assert.deepEqual(await bq.publishMany([{ message: URN, data: {} }]), ["elsewhere"]);
    assert.deepEqual(await dataOn(bq), []);
  });
});

test("publish: a plugin that hangs is left at the timeout, and nothing is sent later", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const { promise, resolve } = Promise.withResolvers<void>();
    bq.use({ name: "hanging", publish: (_, next) => promise.then(() => next()) });
    const publishing = bq.publish(URN, {}, { timeoutMs: 1_000 });
    const refused = assert.rejects(publishing, { code: "publish_failed", message: /1000 ms/ });
    await clock.advance(1_000);
    await refused;
    resolve();
    await clock.advance(1_000);
    assert.deepEqual(await dataOn(bq), []);
  });
});

test("publish: the broker's answer counts when a plugin hangs afterwards", async () => {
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

test("publishMany: each message passes, in order, and all are sent at once", async () => {
  await withClient({}, async ({ bq }) => {
    const sizes: number[] = [];
    bq.use({
      name: "count",
      async publish(message, next) {
        const { n } = message.data as { n: number };
        // Later ones arrive first.
        for (let turn = n; turn < 5; turn++) await Promise.resolve();
        sizes.push((await bq.size()).ready);
        return await next({ data: { n: n * 10 } });
      },
    });
    const items = [1, 2, 3].map((n) => ({ message: URN, data: { n } }));
    const ids = await bq.publishMany(items);
    assert.deepEqual(await dataOn(bq), [{ n: 10 }, { n: 20 }, { n: 30 }]);
    assert.deepEqual((await bodiesOn(bq)).map((body) => JSON.parse(body).meta.id), ids);
    assert.deepEqual(sizes, [0, 0, 0]);
  });
});

test("publishMany: one message that a plugin refuses keeps all from being sent", async () => {
  await withClient({}, async ({ bq }) => {
    const heard: unknown[] = [];
    const error = new Error("no key for tenant 2");
    bq.use({
      name: "refusing",
      async publish(message, next) {
        if ((message.data as { n: number }).n === 2) throw error;
        try {
          return await next();
        } catch (thrown) {
          heard.push(thrown);
          throw thrown;
        }
      },
    });
    const items = [1, 2, 3].map((n) => ({ message: URN, data: { n } }));
    await assert.rejects(bq.publishMany(items), error);
    assert.deepEqual(await dataOn(bq), []);
    assert.equal(heard.length, 2);
    for (const thrown of heard) {
      assert.ok(thrown instanceof BabelQueueError);
      assert.match(thrown.message, /another message in the same call.*tenant 2/);
    }
  });
});

test("ctx.publish passes the plugins and continues the trace", async () => {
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

test("publishRaw passes no plugin", async () => {
  await withClient({}, async ({ bq }) => {
    bq.use({ name: "none", publish: () => Promise.reject(new Error("asked")) });
    await bq.publishRaw("shop", bytes("raw"));
    assert.deepEqual(await bodiesOn(bq), ["raw"]);
  });
});

test("publish: a plugin that changes the trace id changes nothing else", async () => {
  const uuid = crypto.randomUUID();
  for (const given of [uuid, "order-42", "é".repeat(36)]) {
    for (const traceId of [given, crypto.randomUUID(), "abc", '"'.repeat(36)]) {
      await withClient({}, async ({ bq }) => {
        bq.use({ name: "trace", publish: (_, next) => next({ traceId }) });
        const job = `urn:babel:café:"${uuid}"`;
        const id = await bq.publish(` ${job} `, { uuid }, { traceId: given });
        const { meta, ...rest } = JSON.parse((await bodiesOn(bq))[0]!);
        assert.deepEqual(
          { ...rest, id: meta.id },
          { job, trace_id: traceId, data: { uuid }, attempts: 0, id },
        );
      });
    }
  }
});
