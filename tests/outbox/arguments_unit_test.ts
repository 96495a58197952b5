/**
 * Tests the errors for `Outbox` calls that omit the transaction, or pass one where none belongs
 * (`outbox/outbox.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { defineMessage } from "@bq/core";
import { InMemoryOutboxStore, Outbox, postgresStore } from "@bq/core/outbox";
import { EnvelopeCodec } from "../../core/mod.ts";
import { URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const Order = defineMessage(URN, {
  "~standard": { version: 1, vendor: "test", validate: (value: unknown) => ({ value }) },
});

/** An outbox as plain JavaScript sees it. */
type Untyped = Record<keyof Outbox, (...values: unknown[]) => Promise<unknown>>;

const TRANSACTION_MUST_BE_FIRST = {
  code: "invalid_envelope",
  message: /first argument must be .* transaction.*publish\(transaction, message, data\)$/,
};

const CALLS_WITHOUT_TRANSACTION = [
  { call: "publish(urn, data)", args: [URN, {}] },
  { call: "publish(definition, data)", args: [Order, {}] },
  { call: "publish(urn, data, options)", args: [URN, {}, { key: "k" }] },
];

for (const { call, args } of CALLS_WITHOUT_TRANSACTION) {
  test(`${call} says that the transaction must come first`, () =>
    withClient({}, async ({ bq }) => {
      const outbox = new Outbox(bq, postgresStore()) as unknown as Untyped;
      await assert.rejects(outbox.publish(...args), TRANSACTION_MUST_BE_FIRST);
    }));
}

test("write(envelope) says that the transaction must come first", () =>
  withClient({}, ({ bq }) => {
    const outbox = new Outbox(bq, postgresStore()) as unknown as Untyped;
    assert.throws(() => outbox.write(EnvelopeCodec.make(URN, {})), {
      code: "invalid_envelope",
      message: /first argument must be .* transaction.*write\(transaction, envelope\)$/,
    });
    return Promise.resolve();
  }));

test("publish() rejects a transaction that is undefined", () =>
  withClient({}, async ({ bq }) => {
    const outbox = new Outbox(bq, postgresStore()) as unknown as Untyped;
    await assert.rejects(outbox.publish(undefined, URN, {}), {
      code: "invalid_option",
      message: /transaction .*: it is undefined/,
    });
  }));

test("publish() asks for a URN if none of its arguments is a message", () =>
  withClient({}, async ({ bq }) => {
    const outbox = new Outbox(bq, postgresStore()) as unknown as Untyped;
    await assert.rejects(outbox.publish({}, {}, {}), /the message must be a URN/);
  }));

test("statement() with a transaction says that it takes none", () =>
  withClient({}, async ({ bq }) => {
    const outbox = new Outbox(bq, postgresStore()) as unknown as Untyped;
    await assert.rejects(outbox.statement({}, URN, { order_id: 1 }), {
      code: "invalid_option",
      message: /takes no transaction/,
    });
  }));

test("a custom store's transaction may be a string", () =>
  withClient({}, async ({ bq }) => {
    const store = new InMemoryOutboxStore();
    await new Outbox(bq, store).publish("transaction-1", URN, {});
    assert.equal(store.pendingCount(), 1);
  }));
