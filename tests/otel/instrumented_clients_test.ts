/**
 * Pins the calls over real clients, which OpenTelemetry's instrumentations must not raise. Those patch a package when
 * Node loads it, so each count comes from a process of its own.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentRedis, absentSql, startRedis, startSql } from "../fixtures/brokers/mod.ts";
import { child } from "../fixtures/child.ts";
import { test } from "../fixtures/harness.ts";

const PROGRAM = "tests/otel/programs/instrumented_client.ts";

/** The calls are those of 640 operations at once: uses of the pool, or commands of Redis. */
const CLIENTS = {
  pg: {
    ignore: await absentSql("postgres", { own: true }),
    start: () => startSql("postgres", { own: true }),
    calls: { publish: 5, claim: 10, remember: 10 },
  },
  mysql2: {
    ignore: await absentSql("mariadb", { own: true }),
    start: () => startSql("mariadb", { own: true }),
    calls: { publish: 5, claim: 30, remember: 20 },
  },
  ioredis: {
    ignore: await absentRedis(),
    start: () => startRedis({ own: true }),
    calls: { publish: 5, claim: 10, remember: 10 },
  },
};

for (const [name, { ignore, start, calls }] of Object.entries(CLIENTS)) {
  test(
    `${name}: a burst makes a fixed number of calls, with or without its instrumentation`,
    async () => {
      const server = await start();
      const run = async (mode: string): Promise<unknown> => {
        const { code, stdout, stderr } = await child("node22", [PROGRAM, name, server.url, mode]);
        assert.equal(code, 0, stderr);
        return JSON.parse(stdout);
      };
      try {
        assert.deepEqual({ plain: await run("plain"), instrumented: await run("instrumented") }, {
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
