/**
 * Runs a browser test on Redis twice: with a companion on Redis, and with one on PostgreSQL.
 *
 * @module
 */

import type { Config } from "@bq/cli";
import { BabelQueue } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { findJob } from "@bq/core/operations";
import { pgExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import pg from "pg";
import type { Page } from "playwright-core";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { absentRedis, absentSql, startRedis, startSql } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const SKIP = await absentChromium() || await absentRedis() || await absentSql("postgres");

/** `run` gets a client of the queue `reports`, and a config that gives `bq` the same servers. */
export function testOnBothCompanions(
  name: string,
  run: (bq: BabelQueue, pool: pg.Pool, config: Config) => Promise<void>,
): void {
  for (const store of ["Redis", "PostgreSQL"]) {
    test(`${name} (${store} companion)`, async () => {
      const [broker, database] = await Promise.all([startRedis(), startSql("postgres")]);
      const pool = new pg.Pool({ connectionString: database.url, max: 4 });
      const options = {
        queue: "reports",
        maxAttempts: 1,
        deadLetter: true,
        companion: store === "Redis" ? true : sqlCompanion(pgExecutor(pool)),
      };
      const bq = new BabelQueue(redis(broker.url), { ...options, onEvent(): void {} });
      try {
        await run(bq, pool, { url: broker.url, options });
      } finally {
        await bq.close();
        await pool.end();
        await Promise.all([broker.stop(), database.stop()]);
      }
    }, { ignore: SKIP, sanitize: false });
  }
}

export async function visit(page: Page, path: string): Promise<void> {
  await page.goto(new URL(path, page.url()).href);
}

export function consumeUntil(bq: BabelQueue, id: string, state: string): Promise<unknown> {
  return eventually(async () => {
    await bq.consume({ waitMs: 0 });
    assert.equal((await findJob(bq, id, { skipLargeParts: true }))?.state, state);
  });
}
