/**
 * Tests how a publish copies and validates its arguments (`runtime/publish/preparer.ts`).
 *
 * A publish may have to wait for the connection, or for an asynchronous schema. It must still send
 * its arguments as they were at the call, and report their errors in a fixed order.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { defineMessage } from "@bq/core";
import type { StandardSchema } from "@bq/core/types";
import type { Outgoing } from "@bq/core/transport";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  latch,
  parseBody,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

const OTHER_URN = "urn:babel:orders:changed";

/** Creates a schema that waits for `opened`, and then reports `issue` or accepts the value. */
function asyncSchema(opened: Promise<void>, issue?: string): StandardSchema<object, object> {
  const validate = async (value: unknown) => {
    await opened;
    return issue === undefined ? { value: value as object } : { issues: [{ message: issue }] };
  };
  return { "~standard": { version: 1, vendor: "test", validate } };
}

/** Starts `work` before the connection can open, and returns the messages that are then sent. */
async function sentAfterSlowConnect(
  work: (fixture: ClientFixture<ScriptedTransport>) => Promise<unknown>,
): Promise<readonly Outgoing[]> {
  const transport = new ScriptedTransport();
  const opening = latch();
  transport.script.open = () => opening.opened;
  await withClient({ transport }, async (fixture) => {
    const publishing = work(fixture);
    await fixture.clock.advance(0);
    opening.open();
    await advanceUntilSettled(publishing, fixture.clock);
  });
  return transport.published.flatMap(({ messages }) => messages);
}

const MESSAGE_TYPES = [
  { what: "a URN", message: URN },
  { what: "a schema", message: defineMessage(OTHER_URN, asyncSchema(Promise.resolve())) },
];

for (const { what, message } of MESSAGE_TYPES) {
  test(`publishMany() with ${what} ignores later changes to the array and its items`, async () => {
    const sent = await sentAfterSlowConnect(({ bq }) => {
      const items = [0, 1, 2].map((n) => ({ message, data: { n }, delayMs: n * 1_000 }));
      const publishing = bq.publishMany(items);
      for (const item of items) Object.assign(item, { delayMs: -5, message: undefined, data: {} });
      items.length = 0;
      return publishing;
    });
    const sentItems = sent.map(({ body, delayMs = 0 }) => ({
      data: parseBody(text(body))["data"],
      delayMs,
    }));
    assert.deepEqual(sentItems, [
      { data: { n: 0 }, delayMs: 0 },
      { data: { n: 1 }, delayMs: 1_000 },
      { data: { n: 2 }, delayMs: 2_000 },
    ]);
  });
}

test("a publish ignores later changes to its data, key and headers, even with a slow schema", async () => {
  const validation = latch();
  const SlowlyValidated = defineMessage(URN, asyncSchema(validation.opened));
  const sent = await sentAfterSlowConnect(({ bq }) => {
    const order = { n: 0 };
    const key = new Uint8Array([1]);
    const headers = { tenant: "7" };
    const calls = [
      bq.publish(URN, order, { key, headers }),
      bq.publish(SlowlyValidated, order, { key, headers }),
      bq.publishMany([{ message: SlowlyValidated, data: order, key, headers }]),
    ];
    order.n = 99;
    key[0] = 99;
    headers.tenant = "99";
    validation.open();
    return Promise.all(calls);
  });
  assert.equal(sent.length, 3);
  for (const { body, key, headers } of sent) {
    assert.deepEqual(parseBody(text(body))["data"], { n: 0 });
    assert.deepEqual(key, new Uint8Array([1]));
    assert.deepEqual({ ...headers }, { tenant: "7" });
  }
});

/** Like Node's `Buffer`, its `slice()` shares memory with the original. */
class BufferLikeArray extends Uint8Array<ArrayBuffer> {
  override slice(): Uint8Array<ArrayBuffer> {
    return this.subarray();
  }
}

for (const Bytes of [Uint8Array, BufferLikeArray]) {
  test(`publishRaw() ignores later changes to a body that is a ${Bytes.name}`, async () => {
    const sent = await sentAfterSlowConnect(({ bq }) => {
      const body = Bytes.from([104, 105]);
      const publishing = bq.publishRaw("shop", body);
      body.fill(0);
      return publishing;
    });
    assert.deepEqual(sent.map(({ body }) => text(body)), ["hi"]);
  });
}

test("if data fails both its schema and encoding, a publish rejects with the schema's error and sends nothing", async () => {
  const AlwaysInvalid = defineMessage(URN, asyncSchema(Promise.resolve(), "not today"));
  const AlwaysValid = defineMessage(URN, asyncSchema(Promise.resolve()));
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    const circular: Record<string, unknown> = {};
    circular["self"] = circular;
    await assert.rejects(bq.publish(AlwaysInvalid, circular), { code: "invalid_payload" });
    await assert.rejects(bq.publish(AlwaysValid, circular), { code: "invalid_data" });
    const items = [{ message: AlwaysValid, data: {} }, { message: AlwaysInvalid, data: circular }];
    await assert.rejects(bq.publishMany(items), { code: "invalid_payload" });
  });
  assert.deepEqual(transport.published, []);
});

test("publishMany() reports the first invalid item, even if a later item's schema fails sooner", async () => {
  const late = latch();
  const First = defineMessage(URN, asyncSchema(late.opened, "first"));
  const Second = defineMessage(OTHER_URN, asyncSchema(Promise.resolve(), "second"));
  await withClient({}, async ({ bq, clock }) => {
    const publishing = bq.publishMany([First, Second].map((message) => ({ message, data: {} })));
    const rejected = assert.rejects(publishing, /: <root>: first \(items\[0\]\)$/);
    await clock.advance(0);
    late.open();
    await rejected;
  });
});

for (const items of [null, {}, "ab", 5, undefined]) {
  test(`publishMany() rejects ${JSON.stringify(items)} in place of an array`, async () => {
    await withClient({}, async ({ bq }) => {
      await assert.rejects(bq.publishMany(items as never), {
        code: "invalid_option",
        message: /^Cannot set option 'items' to .*: it must be an array$/,
      });
    });
  });
}

test("publishMany() rejects a sparse array, and names the missing index", async () => {
  await withClient({}, async ({ bq }) => {
    await assert.rejects(bq.publishMany([, { message: URN, data: {} }] as never), {
      code: "invalid_option",
      message: /'items\[0\]'/,
    });
  });
});
