/**
 * A randomized test of the executors (`internal/sql/`) on every SQL client. The library and the
 * application share a saturated pool, while the schema changes and the server closes connections.
 *
 * A _trial_ consists of rounds. Each round starts many _steps_ concurrently, injects _faults_, and
 * checks the table. An "own" step is the application's, and bypasses the executor. A "cut" makes
 * the server close one connection.
 *
 * The seed determines the steps and faults, but not their timing. Set `BQ_SQL_SEED` to change it.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { absentSql, brokerOfFile, startSql } from "../../fixtures/brokers/mod.ts";
import { IS_BUN } from "../../fixtures/bun_clients.ts";
import { environment, eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import {
  bunPool,
  openWatchedMysql,
  openWatchedPostgres,
  openWatchedSqlite,
  pgPool,
  POOL_SIZE,
  postgres3Pool,
  postgres4Pool,
  type SmallPool,
  type WatchedPool,
} from "./small_pools.ts";

const SEED = Number(environment("BQ_SQL_SEED") ?? 1);
const ROUNDS = IS_SHORT_RUN ? 12 : 40;
const STEPS_PER_ROUND = 10 * POOL_SIZE;
const STEPS = ["own read", "own write", "write", "commit", "roll back"] as const;
const FAULTS = ["migration before", "migration during", "cut"] as const;

type Step = typeof STEPS[number];

interface Round {
  /** The steps, which all start concurrently. */
  readonly steps: readonly Step[];
  readonly faults: readonly typeof FAULTS[number][];
  /** "cut" and "migration during" happen when the step with this index has finished. */
  readonly faultAfter: number;
  readonly connectionToCut: number;
}

interface Write {
  readonly n: number;
  readonly step: Step;
  readonly resolved: boolean;
  readonly mayFail: boolean;
}

const ROUND: fc.Arbitrary<Round> = fc.record({
  steps: fc.array(fc.constantFrom(...STEPS), {
    minLength: STEPS_PER_ROUND,
    maxLength: STEPS_PER_ROUND,
  }),
  faults: fc.subarray([...FAULTS]),
  faultAfter: fc.nat(STEPS_PER_ROUND / 2),
  connectionToCut: fc.nat(POOL_SIZE - 1),
});

/** Inserts numbers, and records which writes resolved. A transaction inserts both `n` and `-n`. */
class Trial {
  readonly #pool: WatchedPool;
  readonly #hasParameters: boolean;
  readonly #writes: Write[] = [];
  #lastNumber = 0;
  #addedColumns = 0;

  constructor(pool: WatchedPool, hasParameters: boolean) {
    this.#pool = pool;
    this.#hasParameters = hasParameters;
  }

  async run(): Promise<void> {
    await this.#pool.observer.execute("CREATE TABLE users AS SELECT 1 AS id");
    await this.#pool.observer.execute("CREATE TABLE orders (n int)");
    for (const round of await fc.sample(fc.noBias(ROUND), { seed: SEED, numRuns: ROUNDS })) {
      await this.#connectAll();
      await this.#runRound(round);
      // A later cut could hide an open transaction, so each round is checked.
      await this.#assertConsistent();
    }
  }

  /** Waits until transactions hold all connections together, which also shows that none leaked. */
  async #connectAll(): Promise<void> {
    await eventually(async () => {
      const allTaken = Promise.withResolvers<void>();
      let taken = 0;
      const size = this.#pool.executor.dialect === "sqlite" ? 1 : POOL_SIZE;
      const results = await Promise.allSettled(
        Array.from({ length: size }, () =>
          this.#pool.executor.transaction(() => {
            taken++;
            if (taken === size) allTaken.resolve();
            return allTaken.promise;
          }).finally(allTaken.resolve)),
      );
      return results.every(({ status }) => status === "fulfilled");
    });
  }

  async #runRound({ steps, faults, faultAfter, connectionToCut }: Round): Promise<void> {
    if (faults.includes("migration before")) await this.#migrate();
    const running = steps.map(async (step) => {
      const n = ++this.#lastNumber;
      const resolved = await this.#startStep(step, n).then(() => true, () => false);
      const mayFail = step === "roll back" || faults.includes("cut");
      if (step !== "own read") this.#writes.push({ n, step, resolved, mayFail });
    });
    await running[faultAfter];
    if (faults.includes("cut")) await this.#pool.cut?.(connectionToCut);
    if (faults.includes("migration during")) await this.#migrate();
    await Promise.all(running);
  }

  #startStep(step: Step, n: number): PromiseLike<unknown> {
    const { executor, runAsApplication } = this.#pool;
    const insert = "INSERT INTO orders VALUES (?)";
    switch (step) {
      case "own read":
        return runAsApplication(...this.#statement("SELECT * FROM users WHERE id = ?", 1));
      case "own write":
        return runAsApplication(...this.#statement(insert, n));
      case "write":
        return executor.execute(...this.#statement(insert, n));
      default:
        return executor.transaction(async (tx) => {
          await tx.execute(insert, [n]);
          await tx.execute(insert, [-n]);
          if (step === "roll back") throw new Error("declined");
        });
    }
  }

  #statement(sql: string, value: number): [sql: string, values: number[]] {
    return this.#hasParameters ? [sql, [value]] : [sql.replace("?", String(value)), []];
  }

  async #migrate(): Promise<void> {
    await this.#pool.observer.execute(`ALTER TABLE users ADD c${this.#addedColumns++} int`);
  }

  async #assertConsistent(): Promise<void> {
    const rows = await this.#pool.observer.query("SELECT n FROM orders");
    const stored = new Set(rows.map(({ n }) => n));
    const writes = this.#writes;
    assert.deepEqual({
      lost: writes.filter(({ n, resolved }) => resolved && !stored.has(n)),
      failedWithoutCause: writes.filter(({ resolved, mayFail }) => !resolved && !mayFail),
      partlyCommitted: writes.filter(({ n, step }) =>
        step === "commit" && stored.has(n) !== stored.has(-n)
      ),
      notRolledBack: writes.filter(({ n, step }) =>
        step === "roll back" && (stored.has(n) || stored.has(-n))
      ),
      duplicates: rows.length - stored.size,
    }, { lost: [], failedWithoutCause: [], partlyCommitted: [], notRolledBack: [], duplicates: 0 });
    // The server may still list a session that it is closing.
    await eventually(async () =>
      assert.equal(
        await this.#pool.countOpenTransactions(),
        0,
        "a connection stays in a transaction",
      )
    );
  }
}

function testBusyPool(
  name: string,
  open: () => Promise<WatchedPool>,
  { ignore = false, hasParameters = true } = {},
): void {
  test(
    `${name}: a busy pool loses no write and leaves no transaction open (seed ${SEED})`,
    async () => {
      const pool = await open();
      await new Trial(pool, hasParameters).run().finally(pool.close);
    },
    { ignore, lingers: true },
  );
}

const noPostgres = await absentSql("postgres");
const noMariadb = await absentSql("mariadb");
const postgresServer = brokerOfFile(noPostgres, () => startSql("postgres"));
const mariadbServer = brokerOfFile(noMariadb, () => startSql("mariadb"));

const POSTGRES_POOLS: Record<string, (url: string) => SmallPool> = {
  pg: pgPool,
  "postgres 4": postgres4Pool,
  "postgres 3 with 'prepare: false'": (url) => postgres3Pool(url, { prepare: false }),
  ...IS_BUN && { "Bun.SQL": bunPool },
};

for (const [name, open] of Object.entries(POSTGRES_POOLS)) {
  testBusyPool(name, () => openWatchedPostgres(postgresServer().url, open), { ignore: noPostgres });
}

// After a migration, `postgres` 3 stalls on pipelined statements with parameters, even without this
// library (docs/brokers/hosted.md). So only its transactions use parameters here.
for (const options of [{}, { max_pipeline: 2 }]) {
  testBusyPool(
    `postgres 3 with ${JSON.stringify(options)}`,
    () => openWatchedPostgres(postgresServer().url, (url) => postgres3Pool(url, options)),
    { ignore: noPostgres, hasParameters: false },
  );
}

testBusyPool("mysql2", () => openWatchedMysql(mariadbServer().url), { ignore: noMariadb });
testBusyPool(IS_BUN ? "bun:sqlite" : "node:sqlite", openWatchedSqlite);
