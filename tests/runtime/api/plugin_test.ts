/**
 * Plugins around handlers, and what is taken for a plugin.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  type BabelQueue,
  defineMessage,
  InvalidPayloadError,
  type Plugin,
  type PublishContext,
} from "@bq/core";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";

async function bodiesOn(bq: BabelQueue, queue = "shop"): Promise<string[]> {
  const found: string[] = [];
  for await (const { body } of bq.peek(queue)) found.push(text(body));
  return found;
}

test("handle: data that one plugin hands on is what the inner ones, the schema and the handler see", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const seen: unknown[] = [];
    bq.use({
      name: "outer",
      async handle(ctx, next) {
        seen.push(["outer", ctx.data]);
        await next({ ...ctx.data as object, outer: 1 });
        seen.push(["outer after", ctx.data]);
      },
    });
    bq.use((ctx, next) => {
      seen.push(["inner", ctx.data, ctx.envelope.data]);
      return next();
    });
    const doubled = defineMessage(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate: (value) => (seen.push(["schema", value]), { value: { parsed: value } }),
      },
    });
    bq.handle(doubled, (data, ctx) => void seen.push(["handler", data, ctx.data]));
    await bq.publish(URN, { n: 1 });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const changed = { n: 1, outer: 1 };
    assert.deepEqual(seen, [
      ["outer", { n: 1 }],
      ["inner", changed, { n: 1 }],
      ["schema", changed],
      ["handler", { parsed: changed }, changed],
      ["outer after", { n: 1 }],
    ]);
  });
});

test("handle: next(undefined) hands on undefined, next() hands on nothing", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const seen: unknown[] = [];
    let pass = false;
    bq.use((_, next) => pass ? next() : next(undefined));
    bq.handle(URN, (data) => void seen.push(data));
    for (pass of [false, true]) {
      await bq.publish(URN, { n: 1 });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    }
    assert.deepEqual(seen, [undefined, { n: 1 }]);
  });
});

test("handle: a plugin's error takes the failure route, and the bytes stay unchanged", async () => {
  await withClient({ deadLetter: true, maxAttempts: 2 }, async ({ bq, clock }) => {
    bq.use({
      name: "decrypting",
      handle: (_, next) => next({ clear: "canary" }),
    });
    bq.handle(URN, () => {
      throw new Error("failed");
    });
    const body =
      `{"job":"${URN}","trace_id":"t","data":{"n":1.0,"n":2},"meta":{"schema_version":1},` +
      `"attempts":0}`;
    await bq.publishRaw("shop", bytes(body));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const [record] = await bodiesOn(bq, "shop.dlq");
    assert.ok(record!.startsWith(body.replace('"attempts":0}', '"attempts":2')), record);
    assert.ok(!record!.includes("canary"));
  });
});

for (
  const bad of [null, undefined, 5, {}, { name: "", handle() {} }, { name: "x" }, {
    name: "x",
    publish: 5,
  }] as unknown[]
) {
  test(`use() refuses ${JSON.stringify(bad)}`, async () => {
    await withClient({}, ({ bq }) => {
      assert.throws(() => bq.use(bad as Plugin), { code: "invalid_option" });
      return Promise.resolve();
    });
  });
}

test("use() keeps a plugin's own this", async () => {
  class Counting implements Plugin {
    readonly name = "counting";
    published = 0;
    handled = 0;
    publish(_: PublishContext, next: () => Promise<string>): Promise<string> {
      this.published++;
      return next();
    }
    async handle(_: unknown, next: () => Promise<void>): Promise<void> {
      await next();
      this.handled++;
    }
  }
  await withClient({}, async ({ bq, clock }) => {
    const counting = new Counting();
    bq.use(counting).handle(URN, () => {});
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual([counting.published, counting.handled], [1, 1]);
  });
});

test("check: sees clear data in both directions, at any position of the plugin", async () => {
  for (const first of [true, false]) {
    await withClient({}, async ({ bq, clock }) => {
      const seen: unknown[] = [];
      const looking: Plugin = { name: "look", check: (urn, data) => void seen.push([urn, data]) };
      const sealing: Plugin = {
        name: "seal",
        publish: (message, next) => next({ data: { sealed: JSON.stringify(message.data) } }),
        handle: (ctx, next) => next(JSON.parse((ctx.data as { sealed: string }).sealed)),
      };
      for (const plugin of first ? [looking, sealing] : [sealing, looking]) bq.use(plugin);
      bq.handle(URN, (data) => void seen.push(data));
      await bq.publish(` ${URN} `, { at: new Date(0) });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const clear = { at: "1970-01-01T00:00:00.000Z" };
      assert.deepEqual(seen, [[URN, clear], [URN, clear], clear]);
    });
  }
});

test("check: its error fails the publish, and takes the failure route on the way in", async () => {
  await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    let handled = 0;
    bq.use({
      name: "refusing",
      check: (urn) => Promise.reject(new InvalidPayloadError(urn, "n: below_minimum")),
    });
    bq.handle(URN, () => void handled++);
    await assert.rejects(bq.publish(URN, { n: 0 }), { code: "invalid_payload", urn: URN });
    const items = [{ message: URN, data: { n: 0 } }];
    await assert.rejects(bq.publishMany(items), { code: "invalid_payload" });
    assert.deepEqual(await bodiesOn(bq), []);
    await bq.publishRaw(
      "shop",
      bytes(`{"job":"${URN}","trace_id":"t","data":{},"meta":{"schema_version":1},"attempts":0}`),
    );
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(handled, 0);
    assert.equal(seen.of("deadLettered").length, 1);
    assert.equal((await bodiesOn(bq, "shop.dlq")).length, 1);
  });
});
