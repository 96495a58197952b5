/**
 * Tests which errors `runMigration` (`internal/sql/executor.ts`) retries. PostgreSQL translates its
 * messages, so only the code shows that another process has created the same object.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { runMigration } from "../../../internal/sql/executor.ts";
import { test } from "../../fixtures/harness.ts";

const germanError = (fields: object) => Object.assign(new Error("existiert bereits"), fields);

const CLIENTS = [
  { name: "pg", errorWith: (code: string) => germanError({ code }) },
  {
    name: "Bun.sql",
    errorWith: (errno: string) => germanError({ code: "ERR_POSTGRES_SERVER_ERROR", errno }),
  },
  {
    name: "Drizzle",
    errorWith: (code: string) => new Error("Failed query", { cause: germanError({ code }) }),
  },
  {
    name: "Sequelize",
    errorWith: (code: string) =>
      Object.assign(new Error("Validation error"), { original: germanError({ code }) }),
  },
];

/** Returns a migration that fails on its first try only. */
function failingOnce(error: Error) {
  const migration = {
    tries: 0,
    run: () => ++migration.tries === 1 ? Promise.reject(error) : Promise.resolve(),
  };
  return migration;
}

for (const { name, errorWith } of CLIENTS) {
  for (const code of ["23505", "42P07", "42701", "42710", "40P01"]) {
    test(`runMigration() retries after a translated error ${code} from ${name}`, async () => {
      const migration = failingOnce(errorWith(code));
      await runMigration(migration.run);
      assert.equal(migration.tries, 2);
    });
  }

  test(`runMigration() does not retry after a missing permission from ${name}`, async () => {
    const error = errorWith("42501");
    await assert.rejects(runMigration(failingOnce(error).run), error);
  });
}
