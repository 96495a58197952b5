/**
 * Times can be pasted as they are printed.
 *
 * @module
 * @level short
 */

import { momentOf, parseFilter } from "@bq/core/operations";
import assert from "node:assert/strict";
import { instant } from "../../cli/terminal/arguments.ts";
import * as page from "../../cli/inspector/views/format.ts";
import * as command from "../../cli/text/words.ts";
import { test } from "../fixtures/harness.ts";

const AT_MS = Date.parse("2030-01-31T09:00Z");
const valuesOf = (filter: string) => parseFilter(filter).terms.flatMap(({ values }) => values);

test("--at and filters read each time of the command, the page and psql", () => {
  for (
    const text of [
      command.utc(AT_MS),
      command.moment(AT_MS),
      page.formatDate(AT_MS),
      "2030-01-31 10:00:00+01",
      "2030-01-31 14:30:00.000123+05:30",
      "2030-01-31 04:00:00 -0500",
    ]
  ) {
    assert.equal(instant(text).getTime(), AT_MS, text);
    assert.deepEqual(valuesOf(`due<${text} 1042 age>"${text}"`), [text, "1042", text]);
  }
  for (const ms of [5_000, 300_000, 3 * 3_600_000, 1_200 * 86_400_000]) {
    for (const text of [command.duration(ms), page.duration(ms)]) {
      assert.deepEqual({ ahead: momentOf(`in ${text}`, 0), past: momentOf(`${text} ago`, 0) }, {
        ahead: ms,
        past: -ms,
      });
      assert.deepEqual(valuesOf(`due<in ${text} age>${text} ago age<${text} -500`), [
        `in ${text}`,
        `${text} ago`,
        text,
        "500",
      ]);
    }
  }
});

test("a filter reads a duration with a space, and names a missing zone", () => {
  assert.deepEqual(valuesOf("due<1h 30m timeout"), ["1h 30m", "timeout"]);
  assert.equal(momentOf("in 1h 30m", 0), 5_400_000);
  assert.throws(() => parseFilter("due<2030-01-31 09:00"), /with a time zone/);
});

test("the units that a status spells out are read", () => {
  const times = { "1 second": 1e3, "1h 30 minutes": 54e5, "2 hours": 72e5, "3 days": 2592e5 };
  for (const [text, ms] of Object.entries(times)) {
    assert.deepEqual(valuesOf(`due<${text} age>${text} ago`), [text, `${text} ago`]);
    assert.equal(momentOf(`${text} ago`, 0), -ms);
  }
});

test("a word that cannot continue a time is searched for", () => {
  for (const word of ["5000ms", "500"]) {
    assert.deepEqual(valuesOf(`age>1h ${word}`), ["1h", word]);
  }
  assert.deepEqual(valuesOf("age>1s 500ms"), ["1s 500ms"]);
  assert.throws(() => parseFilter("due<2030-01-31 9:00"), /not a duration or time/);
});
