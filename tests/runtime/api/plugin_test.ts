/**
 * Tests `use()`, and how plugins run around a handler (`runtime/api/plugin.ts` and
 * `runtime/delivery/handler.ts`).
 *
 * A plugin's `handle` wraps the handler and the _inner_ plugins, which were added after it. Its
 * `check` validates the payload, both when a message is published and when it is received.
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

test("data passed to next() reaches the inner plugins, the schema and the handler", async () => {
  await withClient({ deadLetter: true }, async ({ bq, clock }) => {
    const seen: unknown[] = [];
    bq.use({
      name: "outer",
      async handle(ctx, next) {
        seen.push({ step: "outer", ctxData: ctx.data });
        await next({ ...ctx.data as object, outer: 1 });
        seen.push({ step: "outer after", ctxData: ctx.data });
      },
    });
    bq.use((ctx, next) => {
      seen.push({ step: "inner", ctxData: ctx.data, envelopeData: ctx.envelope.data });
      return next();
    });
    const definition = defineMessage(URN, {
      "~standard": {
        version: 1,
        vendor: "test",
        validate: (value) => {
          seen.push({ step: "schema", value });
          return { value: { parsed: value } };
        },
      },
    });
    bq.handle(
      definition,
      (data, ctx) => void seen.push({ step: "handler", data, ctxData: ctx.data }),
    );
    await bq.publish(URN, { n: 1 });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const changed = { n: 1, outer: 1 };
    assert.deepEqual(seen, [
      { step: "outer", ctxData: { n: 1 } },
      { step: "inner", ctxData: changed, envelopeData: { n: 1 } },
      { step: "schema", value: changed },
      { step: "handler", data: { parsed: changed }, ctxData: changed },
      { step: "outer after", ctxData: { n: 1 } },
    ]);
  });
});

test("next(undefined) replaces the data with undefined, and next() keeps the data", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const seen: unknown[] = [];
    let omitsArgument = false;
    bq.use((_, next) => omitsArgument ? next() : next(undefined));
    bq.handle(URN, (data) => void seen.push(data));
    for (omitsArgument of [false, true]) {
      await bq.publish(URN, { n: 1 });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    }
    assert.deepEqual(seen, [undefined, { n: 1 }]);
  });
});

test("an error that passes through a plugin dead-letters the original bytes, not the plugin's data", async () => {
  await withClient({ deadLetter: true, maxAttempts: 2 }, async ({ bq, clock }) => {
    bq.use({
      name: "decrypting",
      handle: (_, next) => next({ clear: "canary" }),
    });
    bq.handle(URN, () => {
      throw new Error("failed");
    });
    // Parsing and encoding this body again would lose the `1.0` and the duplicate key.
    const body =
      `{"job":"${URN}","trace_id":"t","data":{"n":1.0,"n":2},"meta":{"schema_version":1},` +
      `"attempts":0}`;
    await bq.publishRaw("shop", bytes(body));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const [record] = await bodiesOn(bq, "shop.dlq");
    assert.ok(record!.startsWith(body.replace('"attempts":0}', '"attempts":2')), record);
    assert.ok(!record!.includes("canary"), record);
  });
});

test("a plugin that throws fails the message, and the dead letter keeps the original bytes", async () => {
  await withClient({ deadLetter: true, maxAttempts: 2 }, async ({ bq, clock, seen }) => {
    const failure = new Error("cannot decrypt");
    bq.use({
      name: "decrypting",
      handle() {
        throw failure;
      },
    });
    bq.handle(URN, () => {});
    const body =
      `{"job":"${URN}","trace_id":"t","data":{"n":1.0,"n":2},"meta":{"schema_version":1},` +
      `"attempts":0}`;
    await bq.publishRaw("shop", bytes(body));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(seen.of("failed").map(({ error }) => error), [failure, failure]);
    const [record] = await bodiesOn(bq, "shop.dlq");
    assert.ok(record!.startsWith(body.replace('"attempts":0}', '"attempts":2')), record);
  });
});

const INVALID_PLUGINS: readonly unknown[] = [
  null,
  undefined,
  5,
  {},
  { name: "", handle() {} },
  { name: "x" },
  { name: "x", publish: 5 },
];

for (const invalid of INVALID_PLUGINS) {
  test(`use() throws invalid_option for ${JSON.stringify(invalid)}`, async () => {
    await withClient({}, ({ bq }) => {
      assert.throws(() => bq.use(invalid as Plugin), { code: "invalid_option" });
      return Promise.resolve();
    });
  });
}

test("a plugin's methods are called with the plugin as `this`", async () => {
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
    assert.equal(counting.published, 1);
    assert.equal(counting.handled, 1);
  });
});

for (const position of ["before", "after"]) {
  test(`check() sees plain data on publish and receive if added ${position} a plugin that encodes it`, async () => {
    await withClient({}, async ({ bq, clock }) => {
      const seen: unknown[] = [];
      const checking: Plugin = {
        name: "look",
        check: (urn, data) => void seen.push({ urn, data }),
      };
      const sealing: Plugin = {
        name: "seal",
        publish: (message, next) => next({ data: { sealed: JSON.stringify(message.data) } }),
        handle: (ctx, next) => next(JSON.parse((ctx.data as { sealed: string }).sealed)),
      };
      const plugins = position === "before" ? [checking, sealing] : [sealing, checking];
      for (const plugin of plugins) bq.use(plugin);
      bq.handle(URN, (data) => void seen.push(data));
      await bq.publish(` ${URN} `, { at: new Date(0) });
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const data = { at: "1970-01-01T00:00:00.000Z" };
      // The check on publish, the check on receive, and then the handler.
      assert.deepEqual(seen, [{ urn: URN, data }, { urn: URN, data }, data]);
    });
  });
}

test("an error from check() rejects a publish, and fails a received message before its handler", async () => {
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

    // `publishRaw()` skips the check, so this message reaches the worker.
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
