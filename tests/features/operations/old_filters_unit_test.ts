/**
 * Tests filters that were saved with an earlier release (`features/operations/filter/match.ts`).
 * Such a filter must select the same messages as before, or be rejected and change nothing.
 *
 * In release 0.3.0, `cause` masked every number as `<n>`, and included stack frames. It now keeps a
 * status code such as 503, and omits the frames. `fingerprint` is the same field without the check
 * for a changed meaning.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import {
  exportMessages,
  FilterError,
  groups,
  planDrop,
  planEdit,
  planRedrive,
} from "@bq/core/operations";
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
/** Selected `status` and `number` in 0.3.0, but would now select only `number`. */
const OLD_FILTER = 'cause="the partner answered <n>"';

const CHANGED_FILTERS = [
  OLD_FILTER,
  `-${OLD_FILTER}`,
  OLD_FILTER.replace("=", "!="),
  'cause:"the * <n>"',
  'cause~"answered <n>"',
  `urn=urn:babel:orders:created reason=failed ${OLD_FILTER}`,
  'cause="no stock at reserve (file:///shop.ts:<n>)"',
];

for (const where of CHANGED_FILTERS) {
  testWithDeadLetters(
    `every operation rejects ${where}, whose meaning has changed`,
    DEAD_LETTERS,
    async (bq) => {
      const refusal = {
        name: "FilterError",
        code: "invalid_option",
        position: where.indexOf("cause"),
      };
      await assert.rejects(planDrop(bq, DLQ, { where }), refusal);
      await assert.rejects(planRedrive(bq, DLQ, { where }), refusal);
      await assert.rejects(planEdit(bq, DLQ, { where, change: (data) => data }), refusal);
      await assert.rejects(Array.fromAsync(exportMessages(bq, DLQ, { where })), refusal);
      await assert.rejects(groups(bq, DLQ, { where }), refusal);
      await assert.rejects(idsOn(bq, DLQ, where), refusal);
      assert.deepEqual(await idsOn(bq, DLQ), Object.keys(ERRORS));
    },
  );
}

testWithDeadLetters(
  "the error for a changed filter suggests two replacements, which both work",
  DEAD_LETTERS,
  async (bq) => {
    const { message } = await idsOn(bq, DLQ, OLD_FILTER).catch((error) => error);
    const [, bothValuesFilter] = /write (cause:.*) or a pattern/.exec(message)!;
    assert.match(message, /write 'fingerprint' instead of 'cause'/);
    assert.deepEqual(await idsOn(bq, DLQ, bothValuesFilter), ["status", "number"]);
    assert.deepEqual(await idsOn(bq, DLQ, `-${bothValuesFilter}`), ["address", "stack"]);
    assert.deepEqual(await idsOn(bq, DLQ, OLD_FILTER.replace("cause", "fingerprint")), ["number"]);
  },
);

/** Maps each filter to the ids that it selects. */
const UNAFFECTED_FILTERS = {
  'cause="the partner answered 503"': ["status"],
  '-cause="the partner answered 503"': ["number", "address", "stack"],
  'cause:"the partner answered *"': ["status", "number"],
  'cause="no stock"': ["stack"],
  [`${OLD_FILTER} -id:status`]: ["number"],
};

for (const [where, ids] of Object.entries(UNAFFECTED_FILTERS)) {
  testWithDeadLetters(
    `the filter ${where} is accepted, and selects ${ids.join(", ")}`,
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
 * `dead_letter` block, so its `reason`, `error` and `cause` were empty in 0.3.0.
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

for (const where of ['reason:""', '-reason:""', 'error=""', '-cause=""']) {
  test(`the filter ${where} throws on a message that the broker has dead-lettered`, () => {
    assert.throws(() => matchesBrokerDeadLetter(where), FilterError);
  });
}

test('the error for reason:"" suggests two replacements', () => {
  assert.throws(
    () => matchesBrokerDeadLetter('reason:""'),
    /write reason:"",rejected .* write -reason:\*/,
  );
});

for (
  const { where, isMatch } of [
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
  "errors of one SQL query form one group, but a saved filter with its params still matches",
  QUERIES,
  async (bq) => {
    const [group] = (await groups(bq, DLQ)).groups;
    const saved = 'fingerprint="Failed query: select $<n> params: ada"';
    assert.deepEqual({
      group: await idsOn(bq, DLQ, group!.filter),
      saved: await idsOn(bq, DLQ, saved),
      negated: await idsOn(bq, DLQ, `-${saved}`),
    }, { group: ["ada", "bob"], saved: ["ada"], negated: ["bob"] });
  },
);
