/**
 * A seeded trial of every SQL client. The library and the application share a saturated pool, while the schema
 * changes and the server ends connections. The seed fixes the work and the faults, but not their timing.
 * `BQ_SQL_SEED` chooses another.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { absentSql, brokerOfFile, startSql } from "../../fixtures/brokers/mod.ts";
import { IS_BUN } from "../../fixtures/bun_clients.ts";
import { environment, eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import {
  bunPool,
  onMysql,
  onPostgres,
  onSqlite,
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
  /** They all start at once. */
  readonly steps: readonly Step[];
  readonly faults: readonly typeof FAULTS[number][];
  /** The faults during the round follow the end of this step. */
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

/** Writes numbers, and remembers what it was told of each. A transaction writes both `n` and `-n`. */
class Trial {
  readonly #pool: WatchedPool;
  readonly #hasParameters: boolean;
  readonly #writes: Write[] = [];
  #lastNumber = 0;
  #columns = 0;

  constructor(pool: WatchedPool, hasParameters: boolean) {
    this.#pool = pool;
    this.#hasParameters = hasParameters;
  }

  async run(): Promise<void> {
    await this.#pool.observer.execute("CREATE TABLE users AS SELECT 1 AS id");
    await this.#pool.observer.execute("CREATE TABLE orders (n int)");
    for (const round of fc.sample(ROUND, { seed: SEED, numRuns: ROUNDS, unbiased: true })) {
      await this.#connectAll();
      await this.#play(round);
      // A later cut could hide an open transaction, so each round is checked.
      await this.#check();
    }
  }

  /** Waits until transactions can have all connections at once, which also shows that none has leaked. */
  async #connectAll(): Promise<void> {
    await eventually(async () => {
      const allTaken = Promise.withResolvers<void>();
      let taken = 0;
      const size = this.#pool.executor.dialect === "sqlite" ? 1 : POOL_SIZE;
      const results = await Promise.allSettled(
        Array.from({ length: size }, () =>
          this.#pool.executor.transaction(() => {
            if (++taken === size) allTaken.resolve();
            return allTaken.promise;
          }).finally(allTaken.resolve)),
      );
      return results.every(({ status }) => status === "fulfilled");
    });
  }

  async #play({ steps, faults, faultAfter, connectionToCut }: Round): Promise<void> {
    if (faults.includes("migration before")) await this.#migrate();
    const running = steps.map(async (step) => {
      const n = ++this.#lastNumber;
      const resolved = await this.#start(step, n).then(() => true, () => false);
      const mayFail = step === "roll back" || faults.includes("cut");
      if (step !== "own read") this.#writes.push({ n, step, resolved, mayFail });
    });
    await running[faultAfter];
    if (faults.includes("cut")) await this.#pool.cut?.(connectionToCut);
    if (faults.includes("migration during")) await this.#migrate();
    await Promise.all(running);
  }

  #start(step: Step, n: number): PromiseLike<unknown> {
    const { executor, own } = this.#pool;
    const insert = "INSERT INTO orders VALUES (?)";
    switch (step) {
      case "own read":
        return own(...this.#statement("SELECT * FROM users WHERE id = ?", 1));
      case "own write":
        return own(...this.#statement(insert, n));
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
    await this.#pool.observer.execute(`ALTER TABLE users ADD c${this.#columns++} int`);
  }

  async #check(): Promise<void> {
    const rows = await this.#pool.observer.query("SELECT n FROM orders");
    const stored = new Set(rows.map(({ n }) => n));
    const writes = this.#writes;
    assert.deepEqual({
      lost: writes.filter(({ n, resolved }) => resolved && !stored.has(n)),
      refused: writes.filter(({ resolved, mayFail }) => !resolved && !mayFail),
      halved: writes.filter(({ n, step }) => step === "commit" && stored.has(n) !== stored.has(-n)),
      notUndone: writes.filter(({ n, step }) =>
        step === "roll back" && (stored.has(n) || stored.has(-n))
      ),
      duplicates: rows.length - stored.size,
    }, { lost: [], refused: [], halved: [], notUndone: [], duplicates: 0 });
    // The server may still list a session that it is ending.
    await eventually(async () =>
      assert.equal(await this.#pool.openTransactions(), 0, "a connection stays in a transaction")
    );
  }
}

function trial(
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

const [noPostgres, noMariadb] = [await absentSql("postgres"), await absentSql("mariadb")];
const postgresServer = brokerOfFile(noPostgres, () => startSql("postgres"));
const mariadbServer = brokerOfFile(noMariadb, () => startSql("mariadb"));

const POSTGRES_POOLS: Record<string, (url: string) => SmallPool> = {
  pg: pgPool,
  "postgres 4": postgres4Pool,
  "postgres 3 with 'prepare: false'": (url) => postgres3Pool(url, { prepare: false }),
  ...IS_BUN && { "Bun.SQL": bunPool },
};

for (const [name, open] of Object.entries(POSTGRES_POOLS)) {
  trial(name, () => onPostgres(postgresServer().url, open), { ignore: noPostgres });
}

// After a migration, this client stalls by itself on pipelined statements with parameters (docs/brokers/hosted.md).
// So only its transactions have parameters here.
for (const options of [{}, { max_pipeline: 2 }]) {
  trial(
    `postgres 3 with ${JSON.stringify(options)}`,
    () => onPostgres(postgresServer().url, (url) => postgres3Pool(url, options)),
    { ignore: noPostgres, hasParameters: false },
  );
}

trial("mysql2", () => onMysql(mariadbServer().url), { ignore: noMariadb });
trial(IS_BUN ? "bun:sqlite" : "node:sqlite", onSqlite);
