/**
 * Tests the _recipes_ in `examples/orms/`, which adapt an ORM's transaction to a `SqlRunner`.
 *
 * `programs/orms.ts` runs a recipe on a real database. It writes two messages and an idempotency
 * record in each of two transactions, commits the first, rolls back the second, and prints a
 * report. It also plays `job_scenario.ts`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { prismaRunner } from "../../examples/orms/prisma.ts";
import { root } from "../../tools/shell.ts";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { absentPlatforms, child, test } from "../fixtures/harness.ts";
import { ORMS } from "./orms.ts";

const PROGRAM = "tests/outbox/programs/orms.ts";

// Prisma is not a dependency, so plain objects stand in for its client and its transaction.
test("the recipe for Prisma refuses the client and accepts a transaction", async () => {
  // In Prisma 7, a transaction has `$transaction` too.
  const tx = {
    $transaction() {},
    $queryRawUnsafe: () => assert.fail("`execute` ran a query"),
    $executeRawUnsafe: () => Promise.resolve(1),
  };
  const client = { ...tx, $connect() {} };
  assert.throws(() => prismaRunner(client), /client, not a transaction/);
  assert.equal(await prismaRunner(tx).execute("DELETE FROM orders"), 1);
});

for (const kind of ["postgres", "mysql", "mariadb", "sqlite"] as const) {
  const ignore = absentPlatforms("node") || (kind !== "sqlite" && await absentSql(kind));
  const server = kind === "sqlite" ? undefined : brokerOfFile(ignore, () => startSql(kind));
  for (const orm of Object.keys(ORMS)) {
    // Sequelize needs the package `sqlite3`, whose install downloads or compiles a binary.
    if (orm === "sequelize" && kind === "sqlite") continue;
    test(
      `the recipe for ${orm} commits and rolls back messages and jobs on ${kind}, and the error for an unwrapped object names it`,
      async () => {
        mkdirSync(`${root}.out`, { recursive: true });
        const folder = mkdtempSync(`${root}.out/orm-`);
        try {
          const { code, stdout, stderr } = await child("node", [
            PROGRAM,
            orm,
            kind === "mariadb" ? "mysql" : kind,
            server?.().url ?? `${folder}/shop.db`,
            pathToFileURL(`${root}examples/orms/${orm}.ts`).href,
          ]);
          assert.equal(code, 0, stderr);
          const { refusals, outside, rival, ...outcome } = JSON.parse(stdout);
          assert.deepEqual(outcome, {
            published: [{ id: "committed", text: 'it\'s $1? :a \\ "é😀"' }, { id: "committed" }],
            seen: { committed: true, undone: false },
            rollback: "Error: undo",
            jobsFailure: "none",
            refusedRowCount: 0,
          });

          // The recipe throws if it is used outside a transaction.
          assert.match(outside, /^Error: Cannot .* not (in )?a transaction$/);
          // Another process cannot write while the transaction holds the write lock.
          if (kind === "sqlite") assert.match(rival, /database is locked/);

          // The program passes at least two unwrapped ORM objects to each of three calls.
          const calls = Object.keys(refusals);
          assert.ok(calls.length >= 6, `the program tried only: ${calls.join("; ")}`);
          for (const [call, refusal] of Object.entries<string>(refusals)) {
            assert.match(
              refusal,
              new RegExp(`^BabelQueueError: Cannot .* ${orm}Runner`),
              `${call}: ${refusal}`,
            );
          }
        } finally {
          rmSync(folder, { recursive: true });
        }
      },
      { ignore },
    );
  }
}
