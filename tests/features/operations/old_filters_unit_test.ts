/**
 * Filters of earlier releases: they select the same messages, or are refused and change nothing.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { FilterError, groups, planDrop, planRedrive } from "@bq/core/operations";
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
const RECORDS = Object.entries(ERRORS).map(([id, error]) =>
  deadLetterBody(id, { block: { error } })
);
const OLD = 'cause="the partner answered <n>"';

testWithDeadLetters(
  "a filter that has lost a message is refused by every operation",
  RECORDS,
  async (bq) => {
    const filters = [
      OLD,
      `-${OLD}`,
      OLD.replace("=", "!="),
      'cause:"the * <n>"',
      'cause~"answered <n>"',
      `urn=urn:babel:orders:created reason=failed ${OLD}`,
      'cause="no stock at reserve (file:///shop.ts:<n>)"',
    ];
    for (const where of filters) {
      const refusal = {
        name: "FilterError",
        code: "invalid_option",
        position: where.indexOf("cause"),
      };
      await assert.rejects(planDrop(bq, DLQ, { where }), refusal, where);
      await assert.rejects(planRedrive(bq, DLQ, { where }), refusal, where);
      await assert.rejects(groups(bq, DLQ, { where }), refusal, where);
      await assert.rejects(idsOn(bq, DLQ, where), refusal, where);
    }
    assert.deepEqual(await idsOn(bq, DLQ), Object.keys(ERRORS));
  },
);

testWithDeadLetters("the refusal names two cures, and both work", RECORDS, async (bq) => {
  const { message } = await idsOn(bq, DLQ, OLD).catch((error) => error);
  const [, both] = /write (cause:.*) or a pattern/.exec(message)!;
  assert.match(message, /write 'fingerprint' instead of 'cause'/);
  assert.deepEqual({
    both: await idsOn(bq, DLQ, both),
    others: await idsOn(bq, DLQ, `-${both}`),
    first: await idsOn(bq, DLQ, OLD.replace("cause", "fingerprint")),
  }, { both: ["status", "number"], others: ["address", "stack"], first: ["number"] });
});

testWithDeadLetters("a filter that has lost no message still works", RECORDS, async (bq) => {
  const wanted = {
    'cause="the partner answered 503"': ["status"],
    '-cause="the partner answered 503"': ["number", "address", "stack"],
    'cause:"the partner answered *"': ["status", "number"],
    'cause="no stock"': ["stack"],
    [`${OLD} -id:status`]: ["number"],
  };
  for (const [where, ids] of Object.entries(wanted)) {
    assert.deepEqual(await idsOn(bq, DLQ, where), ids, where);
  }
});

testWithDeadLetters("the filter of a group selects exactly that group", RECORDS, async (bq) => {
  const found = (await groups(bq, DLQ)).groups;
  assert.deepEqual(
    await Promise.all(found.map(({ filter }) => idsOn(bq, DLQ, filter))),
    Object.keys(ERRORS).map((id) => [id]),
  );
});

test("a filter for messages without a record is refused where the broker has one", () => {
  const cause = { reason: "rejected", error: "by a consumer", queue: "orders", atMs: 5 };
  const stored = {
    body: bytes(redrivenBody("a")),
    headers: {},
    original: { cause, native: () => null },
  };
  const rejected = new ParsedMessage(DLQ, stored, DEFAULT_LIMITS);
  const matches = (where: string): boolean => compileFilter(where, 0).matches(rejected);
  for (const where of ['reason:""', '-reason:""', 'error=""', '-cause=""']) {
    assert.throws(() => matches(where), FilterError, where);
  }
  assert.throws(() => matches('reason:""'), /write reason:"",rejected .* write -reason:\*/);
  const wanted = {
    'reason:"",rejected': true,
    "-reason:*": false,
    "reason:rejected": true,
    'reason="" fingerprint="by a consumer"': false,
  };
  for (const [where, result] of Object.entries(wanted)) assert.equal(matches(where), result, where);
});

const ACCOUNT = "https://sqs.eu-west-1.example.com/123456789012";
const FROM_LARAVEL = ["invoices", "mail", "mail-eu"].map((queue) =>
  deadLetterBody(queue, { block: { original_queue: `${ACCOUNT}/${queue}` } })
);

testWithDeadLetters(
  "queue: matches an SQS URL by its name, or with a slash",
  FROM_LARAVEL,
  async (bq) => {
    const wanted = {
      [`queue="${ACCOUNT}/invoices"`]: ["invoices"],
      "queue:invoices": ["invoices"],
      "queue:*/invoices": ["invoices"],
      "-queue:*/invoices": ["mail", "mail-eu"],
      "queue~eu": ["mail-eu"],
      "queue:*eu*,*/invoices": ["invoices", "mail-eu"],
    };
    for (const [where, ids] of Object.entries(wanted)) {
      assert.deepEqual(await idsOn(bq, DLQ, where), ids, where);
    }
  },
);

const QUERIES = ["ada", "bob"].map((name) =>
  deadLetterBody(name, { block: { error: `Failed query: select $1\nparams: ${name}` } })
);

testWithDeadLetters(
  "a query is one group, and a filter with its params still matches",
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
