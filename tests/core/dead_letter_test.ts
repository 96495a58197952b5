/**
 * Tests `annotate()` and `deadLetterBlock()` (`core/dead_letter.ts`). The _block_ is an envelope's
 * `dead_letter` field, which records why and when the message was dead-lettered.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import * as fc from "fast-check";
import { EnvelopeCodec } from "../../core/codec.ts";
import { annotate, deadLetterBlock } from "../../core/dead_letter.ts";
import { test } from "../fixtures/harness.ts";

const BLOCK_FIELDS = [
  "reason",
  "error",
  "exception",
  "failed_at",
  "original_queue",
  "attempts",
  "lang",
];

function blockOf(error: unknown, attempts = 3) {
  return deadLetterBlock({
    reason: "failed",
    error,
    originalQueue: "orders",
    attempts,
    failedAtMs: 1760000005000,
  });
}

function errorFieldsOf(thrown: unknown) {
  const { error, exception } = blockOf(thrown);
  return { error, exception };
}

// Contract: C101, C102, C105–C107.
test("annotate() appends the block to a shallow copy, and does not modify the envelope", () => {
  const envelope = EnvelopeCodec.make("urn:babel:a:b", { id: 7 }, { now: 1 });
  const jsonBefore = JSON.stringify(envelope);
  const record = annotate(envelope, "failed", "orders", {
    attempts: 3,
    error: "no stock",
    exception: "StockError",
    failedAtMs: 1760000005000,
  });
  assert.deepEqual(Object.keys(record), [
    "job",
    "trace_id",
    "data",
    "meta",
    "attempts",
    "dead_letter",
  ]);
  assert.deepEqual(Object.keys(record.dead_letter), BLOCK_FIELDS);
  assert.deepEqual(record.dead_letter, {
    reason: "failed",
    error: "no stock",
    exception: "StockError",
    failed_at: 1760000005000,
    original_queue: "orders",
    attempts: 3,
    lang: "node",
  });
  assert.equal(record.attempts, 0);
  assert.equal(record.data, envelope.data);
  assert.equal(JSON.stringify(envelope), jsonBefore);
});

// Contract: C105.
test("annotate() replaces an existing block, and moves it to the end", () => {
  const envelope = { dead_letter: { reason: "old" }, job: "u", attempts: 4, x: 1 };
  const record = annotate(envelope, "unknown_urn", "q", { failedAtMs: 5 });
  assert.deepEqual(Object.keys(record), ["job", "attempts", "x", "dead_letter"]);
  assert.deepEqual(record.dead_letter, {
    reason: "unknown_urn",
    error: null,
    exception: null,
    failed_at: 5,
    original_queue: "q",
    attempts: 4,
    lang: "node",
  });
});

// Contract: C105.
test("annotate() records 0 attempts if the envelope's count is missing or negative", () => {
  assert.equal(annotate({ job: "u" }, "failed", "q").dead_letter.attempts, 0);
  assert.equal(annotate({ attempts: -2 }, "failed", "q").dead_letter.attempts, 0);
});

test("annotate() does not modify an envelope that already has a block", () => {
  const envelope = {
    job: "u",
    data: Object.freeze({ id: 7 }),
    dead_letter: Object.freeze({ reason: "old", attempts: 1 }),
    attempts: 4,
  };
  const before = JSON.stringify(envelope);
  const record = annotate(envelope, "failed", "q", { attempts: 5, failedAtMs: 5 });
  assert.equal(JSON.stringify(envelope), before);
  assert.notEqual(record.dead_letter, envelope.dead_letter);
  assert.equal(record.dead_letter.reason, "failed");
  assert.doesNotThrow(() => annotate(Object.freeze(envelope), "failed", "q"));
});

test("annotate() sets failed_at to the current time if failedAtMs is omitted", () => {
  const before = Date.now();
  const failedAt = annotate({}, "failed", "q").dead_letter.failed_at;
  assert.ok(Number.isInteger(failedAt), `failed_at is ${failedAt}`);
  assert.ok(
    failedAt >= before && failedAt <= Date.now(),
    `failed_at is ${failedAt}, and the test started at ${before}`,
  );
});

// Contract: C108.
test("deadLetterBlock() records an error's message and name", () => {
  class OrderError extends Error {
    override name = "OrderError";
  }
  class Unnamed extends Error {}
  assert.deepEqual(errorFieldsOf(new OrderError("no stock")), {
    error: "no stock",
    exception: "OrderError",
  });
  assert.deepEqual(errorFieldsOf(new TypeError("bad")), { error: "bad", exception: "TypeError" });
  assert.deepEqual(errorFieldsOf(new Unnamed("x")), { error: "x", exception: "Error" });
  assert.deepEqual(errorFieldsOf(new Error("")), { error: "", exception: "Error" });
  assert.deepEqual(errorFieldsOf({ message: "like an error", name: "Odd" }), {
    error: "like an error",
    exception: "Odd",
  });
});

test("deadLetterBlock() records the text and type of a thrown value that is not an error", () => {
  assert.deepEqual(errorFieldsOf(null), { error: null, exception: null });
  assert.deepEqual(errorFieldsOf(undefined), { error: "undefined", exception: "undefined" });
  assert.deepEqual(errorFieldsOf("boom"), { error: "boom", exception: "string" });
  assert.deepEqual(errorFieldsOf(7), { error: "7", exception: "number" });
  assert.deepEqual(errorFieldsOf(7n), { error: "7", exception: "bigint" });
  assert.deepEqual(errorFieldsOf(Symbol("s")), { error: "Symbol(s)", exception: "symbol" });
  assert.deepEqual(errorFieldsOf({}), { error: "[object Object]", exception: "Object" });
  assert.deepEqual(errorFieldsOf([1, 2]), { error: "1,2", exception: "Array" });
});

function throwOnAccess(): never {
  throw new Error("from a getter");
}

const UNREADABLE_ERRORS = [
  { what: "no prototype", thrown: Object.create(null) },
  { what: "a toString() that throws", thrown: { toString: throwOnAccess } },
  {
    what: "a message getter that throws",
    thrown: {
      get message(): string {
        return throwOnAccess();
      },
    },
  },
  {
    what: "a name getter that throws",
    thrown: {
      get name(): string {
        return throwOnAccess();
      },
      message: "m",
    },
  },
  {
    what: "a toStringTag getter and a toString() that throw",
    thrown: {
      get [Symbol.toStringTag](): string {
        return throwOnAccess();
      },
      toString: throwOnAccess,
    },
  },
  {
    what: "proxy traps that throw",
    thrown: new Proxy({}, {
      get: throwOnAccess,
      getPrototypeOf: throwOnAccess,
      has: throwOnAccess,
    }),
  },
  {
    what: "a wrongly typed message, name and constructor",
    thrown: { message: 7, name: 8, constructor: null },
  },
  { what: "a toString() that returns an object", thrown: { toString: () => ({}) } },
];

for (const { what, thrown } of UNREADABLE_ERRORS) {
  test(`deadLetterBlock() returns a serializable block for a thrown object with ${what}`, () => {
    const block = blockOf(thrown);
    assert.equal(typeof block.error, "string");
    assert.equal(typeof block.exception, "string");
    assert.doesNotThrow(() => JSON.stringify(block));
  });
}

test("deadLetterBlock() replaces a lone surrogate, clamps attempts and keeps the field order", () => {
  const block = blockOf(new Error("half \ud83d"), 2 ** 60);
  assert.equal(block.error, "half \ufffd");
  assert.equal(block.attempts, Number.MAX_SAFE_INTEGER);
  assert.deepEqual(Object.keys(block), BLOCK_FIELDS);
  assert.equal(blockOf(null, -1).attempts, 0);
});

test("deadLetterBlock() accepts any thrown value, and has null error fields only for null", async () => {
  await fc.assert(fc.property(fc.anything(), (thrown) => {
    const { error, exception } = blockOf(thrown);
    assert.equal(error === null, thrown === null);
    assert.equal(exception === null, thrown === null);
  }));
});

for (const value of [null, undefined, 5, "text", []]) {
  test(`annotate() throws invalid_envelope if the envelope is ${inspect(value)}`, () => {
    assert.throws(() => annotate(value as never, "failed", "shop"), { code: "invalid_envelope" });
  });
}

const ERROR_OPTIONS = [
  { what: "null", error: null, text: null },
  { what: "undefined", error: undefined, text: null },
  { what: "a string", error: "no stock", text: "no stock" },
  { what: "an Error", error: new Error("no stock"), text: "no stock" },
  { what: "a plain object", error: {}, text: "[object Object]" },
  { what: "a bigint", error: 5n, text: "5" },
];

for (const { what, error, text } of ERROR_OPTIONS) {
  test(`annotate() records ${inspect(text)} if its error option is ${what}`, () => {
    const { dead_letter } = annotate({}, "failed", "shop", { error: error as string });
    assert.equal(dead_letter.error, text);
  });
}
