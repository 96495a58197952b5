/**
 * Tests that printed times and durations can be pasted into `--at` (`cli/terminal/arguments.ts`)
 * and into filters (`features/operations/filter/`).
 *
 * Spaces normally separate a filter's terms, so the parser must find where a time ends. A word
 * after the time, such as `1042`, is a separate text search.
 *
 * @module
 * @level short
 */

import { momentOf, parseFilter } from "@bq/core/operations";
import assert from "node:assert/strict";
import { instant } from "../../cli/terminal/arguments.ts";
import * as inspector from "../../cli/inspector/views/format.ts";
import * as cli from "../../cli/text/words.ts";
import { test } from "../fixtures/harness.ts";

const AT_MS = Date.parse("2030-01-31T09:00Z");
const filterValues = (filter: string) => parseFilter(filter).terms.flatMap(({ values }) => values);

const PRINTED_TIMES = [
  { source: "the CLI's utc()", text: cli.utc(AT_MS) },
  { source: "the CLI's moment()", text: cli.moment(AT_MS) },
  { source: "the inspector", text: inspector.formatDate(AT_MS) },
  { source: "psql", text: "2030-01-31 10:00:00+01" },
  { source: "psql, with microseconds", text: "2030-01-31 14:30:00.000123+05:30" },
  { source: "a tool that puts a space before the offset", text: "2030-01-31 04:00:00 -0500" },
];

for (const { source, text } of PRINTED_TIMES) {
  test(`--at and filters accept a time printed by ${source}`, () => {
    assert.equal(instant(text).getTime(), AT_MS);
    assert.deepEqual(filterValues(`due<${text} 1042 age>"${text}"`), [text, "1042", text]);
  });
}

const PRINTED_DURATIONS = [5_000, 300_000, 3 * 3_600_000, 1_200 * 86_400_000].flatMap((ms) => [
  { source: "the CLI", ms, text: cli.duration(ms) },
  { source: "the inspector", ms, text: inspector.duration(ms) },
]);

for (const { source, ms, text } of PRINTED_DURATIONS) {
  test(`a filter accepts ${source}'s duration '${text}' alone, with 'in' and with 'ago'`, () => {
    assert.equal(momentOf(`in ${text}`, 0), ms);
    assert.equal(momentOf(`${text} ago`, 0), -ms);
    // `-500` is a negated search for "500".
    const values = filterValues(`due<in ${text} age>${text} ago age<${text} -500`);
    assert.deepEqual(values, [`in ${text}`, `${text} ago`, text, "500"]);
  });
}

test("a filter parses a duration that contains a space as one value", () => {
  assert.deepEqual(filterValues("due<1h 30m timeout"), ["1h 30m", "timeout"]);
  assert.equal(momentOf("in 1h 30m", 0), 5_400_000);
});

test("a filter rejects a time without a zone, and asks for the zone", () => {
  assert.throws(() => parseFilter("due<2030-01-31 09:00"), /with a time zone/);
});

const SPELLED_OUT_DURATIONS = [
  { text: "1 second", ms: 1_000 },
  { text: "1h 30 minutes", ms: 90 * 60_000 },
  { text: "2 hours", ms: 2 * 3_600_000 },
  { text: "3 days", ms: 3 * 86_400_000 },
];

for (const { text, ms } of SPELLED_OUT_DURATIONS) {
  test(`a filter accepts '${text}', whose unit is spelled out as in a queue's status`, () => {
    assert.deepEqual(filterValues(`due<${text} age>${text} ago`), [text, `${text} ago`]);
    assert.equal(momentOf(`${text} ago`, 0), -ms);
  });
}

test("a word after a duration is a separate term, unless it can continue the duration", () => {
  for (const word of ["5000ms", "500"]) {
    assert.deepEqual(filterValues(`age>1h ${word}`), ["1h", word]);
  }
  assert.deepEqual(filterValues("age>1s 500ms"), ["1s 500ms"]);
});

test("a filter rejects '9:00' after a date, instead of treating it as a separate term", () => {
  assert.throws(() => parseFilter("due<2030-01-31 9:00"), /not a duration or time/);
});
