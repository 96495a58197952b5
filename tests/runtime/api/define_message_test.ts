/**
 * Tests `defineMessage()` (`runtime/api/message.ts`).
 *
 * A _definition_ pairs a URN with a schema, which validates the data on publish and again before
 * the handler runs. A _violation_ is the path and message of the schema's first issue.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { BabelQueue, defineMessage, InvalidPayloadError, memory } from "@bq/core";
import type { StandardSchema } from "@bq/core/types";
import type { StandardIssue, StandardResult } from "@bq/core/schema";
import { z } from "zod";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  envelope,
  NO_COUNTS,
  parseBody,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";

const INVALID_OPTION = { name: "BabelQueueError", code: "invalid_option" };

/** Wraps `validate` in a Standard Schema. */
function schema<Input, Output>(
  validate: (value: unknown) => StandardResult<Output> | Promise<StandardResult<Output>>,
): StandardSchema<Input, Output> {
  return { "~standard": { version: 1, vendor: "test", validate } };
}

/** The schema's output differs from its input, so a test can tell which of them it has. */
const Order = defineMessage(
  URN,
  z.object({ id: z.string().transform(Number), currency: z.string().default("EUR") }),
);

test("defineMessage() throws for a URN that is blank or not a string", () => {
  for (const urn of ["", " \t", undefined, 7]) {
    assert.throws(
      () => defineMessage(urn as string, z.object({})),
      INVALID_OPTION,
      `URN: ${inspect(urn)}`,
    );
  }
});

test("defineMessage() throws for a schema that is not a Standard Schema", () => {
  for (const invalid of [undefined, null, {}, { "~standard": {} }, { parse: () => {} }, "string"]) {
    assert.throws(() => defineMessage(URN, invalid as never), {
      ...INVALID_OPTION,
      message: `Cannot define message '${URN}': the schema is not a Standard Schema`,
    }, `schema: ${inspect(invalid)}`);
  }
});

test("a definition is frozen, and has only a URN and a schema", () => {
  assert.ok(Object.isFrozen(Order), "the definition is not frozen");
  assert.deepEqual(Object.keys(Order), ["urn", "schema"]);
});

test("publish() writes the schema's input unchanged; a handler gets its output", async () => {
  await withClient({}, async ({ bq, transport, clock }) => {
    const received: unknown[] = [];
    bq.handle(Order, (order, ctx) => void received.push({ order, inEnvelope: ctx.envelope.data }));
    await bq.publish(Order, { id: "1042" });
    const [body] = await queuedBodies(transport, "shop");
    assert.deepEqual(parseBody(body).data, { id: "1042" });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(received, [{
      order: { id: 1042, currency: "EUR" },
      inEnvelope: { id: "1042" },
    }]);
  });
});

test("publish() rejects data that fails the schema, and sends nothing", async () => {
  await withClient({}, async ({ bq, transport }) => {
    await bq.connect();
    await assert.rejects(bq.publish(Order, { id: 7 } as never), (error) => {
      assert.ok(error instanceof InvalidPayloadError, `rejected with ${error}`);
      assert.equal(error.code, "invalid_payload");
      assert.equal(error.urn, URN);
      assert.match(error.violation, /^id: .*string/);
      assert.equal(error.message, `Cannot accept data of '${URN}': ${error.violation}`);
      return true;
    });
    assert.deepEqual(await queuedBodies(transport, "shop"), []);
  });
});

test("a message that fails the schema is retried and dead-lettered without running its handler", async () => {
  await withClient({ maxAttempts: 2, deadLetter: true }, async ({ bq, transport, seen, clock }) => {
    let handled = 0;
    bq.handle(Order, () => void handled++);
    // Publishing by URN bypasses the schema.
    await bq.publish(URN, { id: 7 });
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, failed: 2, retried: 1, deadLettered: 1 });
    assert.equal(handled, 0);
    for (const { error } of seen.of("failed")) {
      assert.ok(error instanceof InvalidPayloadError, `failed with ${error}`);
    }
    const [record] = await queuedBodies(transport, "shop.dlq");
    const deadLetter = parseBody(record).dead_letter as Record<string, unknown>;
    assert.equal(deadLetter.reason, "failed");
    assert.equal(deadLetter.exception, "InvalidPayloadError");
    assert.match(String(deadLetter.error), /^Cannot accept data of '.*': id: /);
  });
});

test("an async schema is awaited both on publish and before the handler", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const validated: unknown[] = [];
    const Slow = defineMessage(
      URN,
      schema<{ n: number }, { n: number; at: number }>(async (value) => {
        validated.push(value);
        await clock.sleep(50);
        const { n } = value as { n: number };
        return n > 0 ? { value: { n, at: clock.now() } } : { issues: [{ message: "too small" }] };
      }),
    );
    const received: unknown[] = [];
    bq.handle(Slow, (data) => void received.push(data));
    await advanceUntilSettled(bq.publish(Slow, { n: 1 }), clock);
    await assert.rejects(advanceUntilSettled(bq.publish(Slow, { n: 0 }), clock), {
      violation: "<root>: too small",
    });
    const consumeStartMs = clock.now();
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    // Two publishes and one delivery.
    assert.equal(validated.length, 3);
    assert.equal(received.length, 1);
    const validatedAtMs = (received[0] as { at: number }).at;
    // The handler receives the output of the delivery's own validation, which sleeps for 50 ms.
    assert.equal(validatedAtMs - consumeStartMs, 50);
  });
});

const VIOLATIONS: readonly { what: string; issues: StandardIssue[]; violation: string }[] = [
  {
    what: "a path of plain keys",
    issues: [{ message: "bad", path: ["items", 0, "sku"] }],
    violation: "items.0.sku: bad",
  },
  {
    what: "a path of key objects",
    issues: [{ message: "bad", path: [{ key: "items" }, { key: 1 }] }],
    violation: "items.1: bad",
  },
  {
    what: "a symbol in the path",
    issues: [{ message: "bad", path: [Symbol("s")] }],
    violation: "Symbol(s): bad",
  },
  { what: "an empty path", issues: [{ message: "bad", path: [] }], violation: "<root>: bad" },
  {
    what: "two issues",
    issues: [{ message: "first" }, { message: "second" }],
    violation: "<root>: first",
  },
  { what: "an empty list of issues", issues: [], violation: "<root>: invalid" },
];

for (const { what, issues, violation } of VIOLATIONS) {
  test(`publish() reports the violation '${violation}' for ${what}`, async () => {
    await withClient({}, async ({ bq }) => {
      const NeverValid = defineMessage(URN, schema(() => ({ issues })));
      await assert.rejects(bq.publish(NeverValid, {}), { name: "InvalidPayloadError", violation });
    });
  });
}

const schemaError = new Error("schema is broken");
const BROKEN_SCHEMAS = [
  { what: "rejects", validate: () => Promise.reject(schemaError) },
  {
    what: "throws",
    validate: () => {
      throw schemaError;
    },
  },
];

for (const { what, validate } of BROKEN_SCHEMAS) {
  test(`a schema that ${what} fails both publish() and a delivery with its error`, async () => {
    const Broken = defineMessage(URN, schema(validate));
    await withClient({ maxAttempts: 1 }, async ({ bq, seen, clock }) => {
      bq.handle(Broken, () => {});
      await assert.rejects(bq.publish(Broken, {}), (error) => error === schemaError);
      await bq.publish(URN, {});
      assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).failed, 1);
      assert.equal(seen.of("failed")[0]?.error, schemaError);
    });
  });
}

test("a handler receives undefined if that is its schema's output", async () => {
  const Void = defineMessage(URN, schema<object, undefined>(() => ({ value: undefined })));
  await withClient({}, async ({ bq, clock }) => {
    const received: unknown[] = [];
    bq.handle(Void, (data) => void received.push(data));
    await bq.publish(Void, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(received, [undefined]);
  });
});

test("with bigint: true, the handler's schema receives large integers exactly", async () => {
  const Entry = defineMessage(URN, z.object({ amount: z.bigint() }));
  await withClient({}, async ({ bq, clock }) => {
    const received: bigint[] = [];
    bq.handle(Entry, ({ amount }) => void received.push(amount), { bigint: true });
    await bq.publish(Entry, { amount: 9007199254740993n });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(received, [9007199254740993n]);
  });
});

test("a definition's handler also receives a raw message with the same URN", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const received: unknown[] = [];
    bq.handle(Order, (order) => void received.push(order.id));
    await bq.publishRaw("shop", bytes(envelope({ data: '{"id":"7"}' })));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(received, [7]);
  });
});

const MALFORMED_RESULTS = [
  { result: null, violation: "<root>: invalid" },
  { result: undefined, violation: "<root>: invalid" },
  { result: { issues: null }, violation: "<root>: invalid" },
  { result: { issues: [] }, violation: "<root>: invalid" },
  { result: { issues: [null] }, violation: "<root>: invalid" },
  {
    result: { issues: [{ message: "odd", path: [null, "b", { key: "c" }] }] },
    violation: "undefined.b.c: odd",
  },
];

for (const { result, violation } of MALFORMED_RESULTS) {
  test(`publish() rejects the data if its schema returns ${JSON.stringify(result)}`, async () => {
    const bq = new BabelQueue(memory());
    const Odd = defineMessage("urn:babel:a:odd", schema(() => result as never));
    await assert.rejects(bq.publish(Odd, {}), { code: "invalid_payload", violation });
    await bq.close();
  });
}
