/**
 * Tests that OpenTelemetry's instrumentation of a database client does not defeat the batching in
 * `features/companion/` and `features/idempotency/`.
 *
 * A _burst_ is 640 concurrent operations. A _call_ is one use of the SQL pool, or one Redis
 * command. An instrumentation patches its package when Node loads it, so each count needs its own
 * process.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentRedis, absentSql, startRedis, startSql } from "../fixtures/brokers/mod.ts";
import { child } from "../fixtures/child.ts";
import { test } from "../fixtures/harness.ts";

const PROGRAM = "tests/otel/programs/instrumented_client.ts";

/**
 * `calls` is the expected count for a burst of each operation. An idempotency store batches 64
 * writes, so a burst has 10 batches. With mysql2, a batch of `claim()` takes three statements, and
 * a batch of `remember()` takes two. `publish` stores cancelable timers, and pins the current
 * count.
 */
const CLIENTS = {
  pg: {
    ignore: await absentSql("postgres", { own: true }),
    start: () => startSql("postgres", { own: true }),
    calls: { publish: 4, claim: 10, remember: 10 },
  },
  mysql2: {
    ignore: await absentSql("mariadb", { own: true }),
    start: () => startSql("mariadb", { own: true }),
    calls: { publish: 4, claim: 30, remember: 20 },
  },
  ioredis: {
    ignore: await absentRedis(),
    start: () => startRedis({ own: true }),
    calls: { publish: 2, claim: 10, remember: 10 },
  },
};

for (const [name, { ignore, start, calls }] of Object.entries(CLIENTS)) {
  test(
    `${name}: a burst makes a fixed number of calls, with or without its instrumentation`,
    async () => {
      const server = await start();
      const countCalls = async (mode: string): Promise<unknown> => {
        const { code, stdout, stderr } = await child("node", [PROGRAM, name, server.url, mode]);
        assert.equal(code, 0, stderr);
        return JSON.parse(stdout);
      };
      try {
        assert.deepEqual({
          plain: await countCalls("plain"),
          instrumented: await countCalls("instrumented"),
        }, {
          plain: { calls, isTraced: false },
          instrumented: { calls, isTraced: true },
        });
      } finally {
        await server.stop();
      }
    },
    { ignore },
  );
}
