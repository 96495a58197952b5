/**
 * Tests the errors for outbox calls that omit the transaction, or pass one where none belongs.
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

test("publish() and write() without a transaction say that it must come first", () =>
  withClient({}, async ({ bq }) => {
    const outbox = new Outbox(bq, postgresStore()) as Untyped;
    for (const values of [[URN, {}], [Order, {}], [URN, {}, { key: "k" }]]) {
      await assert.rejects(outbox.publish(...values), {
        code: "invalid_envelope",
        message: /first argument must be .* transaction.*publish\(transaction, message, data\)$/,
      });
    }
    assert.throws(() => outbox.write(EnvelopeCodec.make(URN, {})), {
      code: "invalid_envelope",
      message: /first argument must be .* transaction.*write\(transaction, envelope\)$/,
    });
    await assert.rejects(outbox.publish(undefined, URN, {}), {
      code: "invalid_option",
      message: /transaction .*: it is undefined/,
    });
    await assert.rejects(outbox.publish({}, {}, {}), /the message must be a URN/);
  }));

test("statement() with a transaction says that it takes none", () =>
  withClient({}, async ({ bq }) => {
    const outbox = new Outbox(bq, postgresStore()) as Untyped;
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
