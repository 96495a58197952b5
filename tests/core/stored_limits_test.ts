/**
 * Tests that a body which exactly meets a limit can be delayed, retried and redriven, although each
 * of these adds to it (`core/stored_limits.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { checkEnvelope, search } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { type BodyLimits, countValuesAndDepth } from "../../core/limits.ts";
import { findLimitOfDelivery, findLimitOfRecord } from "../../core/stored_limits.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { withMeta } from "../../features/companion/timers/with_meta.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const WITHOUT_ATTEMPTS = `{"job":"${URN}","trace_id":"t","data":{"list":[[1],2]},` +
  '"meta":{"id":"a","queue":"orders","lang":"go","schema_version":1,"created_at":1}}';
const BODY = `${WITHOUT_ATTEMPTS.slice(0, -1)},"attempts":0}`;

/** Returns the lowest limits that a body meets. */
function limitsOf(text: string): Required<BodyLimits> {
  const body = encodeUtf8(text);
  const { values, nesting } = countValuesAndDepth(body, Infinity, Infinity);
  return { maxBytes: body.length, maxValues: values, maxNesting: nesting };
}

for (const [what, body] of Object.entries({ "with": BODY, "without": WITHOUT_ATTEMPTS })) {
  test(`a body at every limit, ${what} 'attempts', is retried, listed and redriven`, async () => {
    const limits = limitsOf(body);
    const bq = new BabelQueue(memory({ store: new MemoryStore() }), {
      queue: "orders",
      limits,
      // From the tenth retry on, the count has two digits.
      maxAttempts: 12,
      retry: { baseMs: 0 },
      onEvent() {},
    });
    let runs = 0;
    bq.handle(URN, () => {
      if (++runs <= 12) throw new Error(`"dead_letter": ${"long, ".repeat(1_000)}`);
    });
    await bq.publishRaw("orders", encodeUtf8(body));
    await bq.consume({ waitMs: 0 });
    assert.equal(runs, 12);

    const [letter] = await Array.fromAsync(search(bq, "orders.dlq"));
    assert.equal(letter!.problem, null);
    assert.deepEqual(checkEnvelope(letter!.body, limits).filter((f) => f.level === "error"), []);
    assert.equal((await redrive(bq, "orders.dlq")).items[0]!.redriven, true);
    await bq.consume({ waitMs: 0 });
    assert.equal(runs, 13);
    await bq.close();
  });
}

test("the members that a delay adds to meta do not count", () => {
  const due = withMeta(encodeUtf8(BODY), "bq_due_at", 1_800_000_000_000);
  assert.equal(findLimitOfDelivery(withMeta(due, "bq_version", "a-1"), limitsOf(BODY)), null);
});

test("a dead letter with Python's spaces meets the limits of its message", () => {
  const letter = `${BODY.slice(0, -1)}, "dead_letter": {"reason": "failed", "error": null}}`;
  assert.equal(findLimitOfRecord(encodeUtf8(letter), limitsOf(BODY)), null);
});

const HEAD = WITHOUT_ATTEMPTS.slice(0, -1);
const TOO_LARGE = {
  "one more value": `${HEAD},"more":1,"attempts":3,"dead_letter":{}}`,
  "a large dead_letter": `${HEAD},"dead_letter":{"list":[${Array(40).fill(0)}]}}`,
  "a member after dead_letter": `${HEAD},"dead_letter":{},"more":1}`,
  "a nested dead_letter": `${HEAD.slice(0, -1)},"dead_letter":{}}}`,
};

for (const [what, body] of Object.entries(TOO_LARGE)) {
  test(`a record with ${what} exceeds the limit`, () => {
    const limits = { ...limitsOf(WITHOUT_ATTEMPTS), maxBytes: 1_000 };
    assert.match(findLimitOfRecord(encodeUtf8(body), limits)!, /limits\.maxValues/);
  });
}
