/**
 * Tests which errors get the advice to call `migrate()` (`internal/sql/missing_table.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { adviseMigration } from "../../../internal/sql/missing_table.ts";
import { test } from "../../fixtures/harness.ts";

const OUTBOX = { table: "Outbox", call: "migrate()" };
const ADVICE = "; if this is the right database, call migrate() to create the missing table";

test("the advice is added once, even if several statements fail with the same error", () => {
  const error = new Error("no such table: outbox");
  adviseMigration(error, OUTBOX);
  adviseMigration(error, OUTBOX);
  assert.equal(error.message, `no such table: outbox${ADVICE}`);
});

test("an error about anything but the store's missing table gets no advice", () => {
  const errors = [
    new Error("no such table: main.audit"),
    new Error("table outbox has no column named headers"),
    new Error("Failed query: INSERT INTO outbox\nparams: no such table", {
      cause: new Error("database is locked"),
    }),
  ];
  for (const error of errors) {
    adviseMigration(error, OUTBOX);
    assert.doesNotMatch(error.message, /migrate/);
  }
});

test("a frozen error, or a value that is not an error, does not make the advice throw", () => {
  for (const thrown of [Object.freeze(new Error("no such table: outbox")), "no such table", null]) {
    adviseMigration(thrown, OUTBOX);
  }
});
