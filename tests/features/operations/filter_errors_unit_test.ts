/**
 * Tests filters on a dead letter's error and origin (`features/operations/filter/match.ts`).
 *
 * The fields `cause` and `fingerprint` both hold the error's message with its numbers masked as
 * `<n>`. They keep a status code such as 503, and omit stack frames and query parameters.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { groups } from "@bq/core/operations";
import { DEFAULT_LIMITS } from "../../../core/limits.ts";
import { compileFilter } from "../../../features/operations/filter/match.ts";
import { ParsedMessage } from "../../../features/operations/model/message.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { deadLetterBody, DLQ, idsOn, redrivenBody, testWithDeadLetters } from "./records.ts";

const ERRORS = {
  status: "the partner answered 503",
  number: "the partner answered 7",
  address: "no such address",
  stack: "no stock\n    at reserve (file:///shop.ts:4:9)",
};
const DEAD_LETTERS = Object.entries(ERRORS).map(([id, error]) =>
  deadLetterBody(id, { block: { error } })
);

/** Maps each filter to the ids that it selects. */
const CAUSE_FILTERS = {
  'cause="the partner answered 503"': ["status"],
  '-cause="the partner answered 503"': ["number", "address", "stack"],
  'cause:"the partner answered *"': ["status", "number"],
  'cause="no stock"': ["stack"],
  'cause="the partner answered <n>"': ["number"],
  'fingerprint="the partner answered <n>"': ["number"],
  '-cause="the partner answered <n>"': ["status", "address", "stack"],
  "-cause~reserve": ["status", "number", "address", "stack"],
};

for (const [where, ids] of Object.entries(CAUSE_FILTERS)) {
  testWithDeadLetters(
    `the filter ${where} selects ${ids.join(", ")}`,
    DEAD_LETTERS,
    async (bq) => {
      assert.deepEqual(await idsOn(bq, DLQ, where), ids);
    },
  );
}

testWithDeadLetters(
  "the filter of a group selects exactly that group",
  DEAD_LETTERS,
  async (bq) => {
    const found = (await groups(bq, DLQ)).groups;
    assert.deepEqual(
      await Promise.all(found.map(({ filter }) => idsOn(bq, DLQ, filter))),
      Object.keys(ERRORS).map((id) => [id]),
    );
  },
);

/**
 * Tests a filter on a message that the broker itself has dead-lettered. Its body has no
 * `dead_letter` block, so its `reason`, `error` and `cause` come from the broker's record.
 */
function matchesBrokerDeadLetter(where: string): boolean {
  const cause = { reason: "rejected", error: "by a consumer", queue: "orders", atMs: 5 };
  const stored = {
    body: bytes(redrivenBody("a")),
    headers: {},
    original: { cause, native: () => null },
  };
  const rejected = new ParsedMessage(DLQ, stored, DEFAULT_LIMITS);
  return compileFilter(where, 0).matches(rejected);
}

for (
  const { where, isMatch } of [
    { where: 'reason:""', isMatch: false },
    { where: 'cause="by a consumer"', isMatch: true },
    { where: 'reason:"",rejected', isMatch: true },
    { where: "-reason:*", isMatch: false },
    { where: "reason:rejected", isMatch: true },
    { where: 'reason="" fingerprint="by a consumer"', isMatch: false },
  ]
) {
  test(`the filter ${where} ${isMatch ? "selects" : "skips"} a broker's dead letter`, () => {
    assert.equal(matchesBrokerDeadLetter(where), isMatch);
  });
}

const ACCOUNT = "https://sqs.eu-west-1.example.com/123456789012";
const FROM_LARAVEL = ["invoices", "mail", "mail-eu"].map((queue) =>
  deadLetterBody(queue, { block: { original_queue: `${ACCOUNT}/${queue}` } })
);

/** A value matches the queue's name. Only a value with a slash also matches the whole URL. */
const QUEUE_FILTERS = {
  [`queue="${ACCOUNT}/invoices"`]: ["invoices"],
  "queue:invoices": ["invoices"],
  "queue:*/invoices": ["invoices"],
  "-queue:*/invoices": ["mail", "mail-eu"],
  "queue~eu": ["mail-eu"],
  "queue:*eu*,*/invoices": ["invoices", "mail-eu"],
};

for (const [where, ids] of Object.entries(QUEUE_FILTERS)) {
  testWithDeadLetters(
    `if original_queue is an SQS URL, ${where} selects ${ids.join(", ")}`,
    FROM_LARAVEL,
    async (bq) => {
      assert.deepEqual(await idsOn(bq, DLQ, where), ids);
    },
  );
}

const QUERIES = ["ada", "bob"].map((name) =>
  deadLetterBody(name, { block: { error: `Failed query: select $1\nparams: ${name}` } })
);

testWithDeadLetters(
  "errors of one SQL query form one group, whatever their params",
  QUERIES,
  async (bq) => {
    const [group] = (await groups(bq, DLQ)).groups;
    assert.deepEqual(await idsOn(bq, DLQ, group!.filter), ["ada", "bob"]);
  },
);
