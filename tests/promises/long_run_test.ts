/**
 * Tests jobs, the outbox, encryption and shared limits together, while workers, the relay, Redis and
 * PostgreSQL keep being killed. `long_run/run.ts` has the steps, and `long_run/service.ts` the jobs.
 *
 * `BQ_LONG_RUN_MINUTES` sets the duration. The default of two minutes is too short to check that
 * heaps, keys and rows level off. `deno task test` kills a file after an hour, so start a longer run
 * with `deno test -A`.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { absentSql, startSql } from "../fixtures/brokers/sql.ts";
import { environment, test } from "../fixtures/harness.ts";
import { LongRun } from "./long_run/run.ts";

const MINUTES = Number(environment("BQ_LONG_RUN_MINUTES") || 2);
/** Rounds can overrun on a busy machine, and the last documents may wait for their timeouts. */
const TIMEOUT_MS = (1.5 * MINUTES + 20) * 60_000;

const REDIS_CONF = [
  ["appendfsync", "always"],
  // The run searches the append-only file for clear text, and only then has it rewritten.
  ["auto-aof-rewrite-percentage", "0"],
  ["rdbcompression", "no"],
] as const;

const ignore = await absentRedis({ own: true }) || await absentSql("postgres", { own: true });

test(`every committed job ends, within its limits, in ${MINUTES} minutes of kills`, async () => {
  assert.ok(MINUTES >= 2, "BQ_LONG_RUN_MINUTES must be at least 2, so that every fault occurs");
  await using servers = new AsyncDisposableStack();
  const redis = await startRedis({ persistent: true, conf: REDIS_CONF });
  servers.defer(() => redis.stop());
  const postgres = await startSql("postgres", { own: true });
  servers.defer(() => postgres.stop());

  assert.deepEqual(await new LongRun(redis, postgres).run(MINUTES), []);
}, { ignore, timeoutMs: TIMEOUT_MS, sanitize: false });
