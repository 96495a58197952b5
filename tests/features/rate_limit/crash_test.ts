/**
 * Tests the stores of `features/rate_limit/` on real servers, with several worker processes and
 * with a server that is killed.
 *
 * A _start_ is permission for one message to begin. A _grant_ is the starts that one `take()` gets.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { mkdirSync, rmSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  startRedis,
  startSql,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { tableName } from "../../fixtures/databases.ts";
import { runLimitedWorkers } from "./limited_workers.ts";
import { countStarts, maxStartsWithin, openStore } from "./fixture.ts";

const URN = "urn:babel:orders:created";
const OUT_DIR = fileURLToPath(new URL("../../../.out/", import.meta.url));

const noRedis = await absentRedis({ own: true });
const noPostgres = await absentSql("postgres", { own: true });
const noMariadb = await absentSql("mariadb", { own: true });
const redisServer = brokerOfFile(noRedis, () => startRedis({ own: true }));
const postgresServer = brokerOfFile(noPostgres, () => startSql("postgres", { own: true }));
const mariadbServer = brokerOfFile(noMariadb, () => startSql("mariadb", { own: true }));

const SERVERS = [
  { client: "redis", server: redisServer, ignore: noRedis },
  { client: "postgres", server: postgresServer, ignore: noPostgres },
  { client: "pg", server: postgresServer, ignore: noPostgres },
  { client: "mysql2", server: mariadbServer, ignore: noMariadb },
] as const;
const SQLITE = { client: "sqlite", server: undefined, ignore: false } as const;

for (const { client, server, ignore } of [...SERVERS, SQLITE]) {
  test(
    `${client}: four processes are never granted more starts than their shared limit`,
    async () => {
      const table = tableName();
      const max = 40;
      const perMs = 300;
      const messageCount = 200;
      const file = `${OUT_DIR}${table}.db`;
      mkdirSync(OUT_DIR, { recursive: true });
      const store = { client, url: server?.().url ?? file, table };
      const redisUrl = redisServer().url;
      const plan = { redisUrl, queue: table, urn: URN, store, max, perMs, workers: 4 };
      const reports = await runLimitedWorkers("deno", plan, messageCount)
        .finally(() => rmSync(file, { force: true }));

      // Each handler must have been granted its own start before it began.
      for (const { starts, grants } of reports) {
        starts.forEach((atMs, index) => {
          const granted = countStarts(grants.filter(({ answeredAtMs }) => answeredAtMs <= atMs));
          assert.ok(
            index < granted,
            `handler ${index + 1} began after only ${granted} starts were granted`,
          );
        });
      }
      assert.equal(reports.flatMap(({ starts }) => starts).length, messageCount);
      const maxStarts = maxStartsWithin(perMs, reports.flatMap(({ grants }) => grants));
      assert.ok(maxStarts <= max, `${maxStarts} starts within ${perMs} ms`);
    },
    { ignore: noRedis || ignore, timeoutMs: 180_000 },
  );
}

for (const { client, server, ignore } of SERVERS) {
  test(
    `${client}: a worker is unhealthy and waits while its rate limit store is down, then resumes without using an attempt`,
    async () => {
      const { store, close } = await openStore({ client, url: server().url, table: tableName() });
      const events: BabelQueueEvent[] = [];
      const countEvents = (type: BabelQueueEvent["type"]): number =>
        events.filter((event) => event.type === type).length;
      const bq = new BabelQueue(memory(), {
        queue: "shop",
        deadLetter: true,
        maxAttempts: 1,
        rateLimit: { max: 100, perMs: 1_000, store },
        onEvent: (event) => void events.push(event),
      });
      let handlerRuns = 0;
      bq.handle(URN, () => void handlerRuns++);
      const reasons = (): string => JSON.stringify(bq.health().reasons);
      const stop = new AbortController();
      const running = bq.run({ signal: stop.signal });
      let isDown = false;
      try {
        await bq.publish(URN, {});
        await eventually(() => countEvents("handled") === 1);

        // Three more messages arrive while the store is down.
        isDown = true;
        await server().kill();
        for (let n = 0; n < 3; n++) await bq.publish(URN, {});
        await eventually(() => countEvents("rateLimitStoreFailed") >= 2, { timeoutMs: 60_000 });
        await eventually(() => !bq.health().ok, { timeoutMs: 90_000 });
        assert.match(reasons(), /the rate limit store for 'shop' is failing/);
        assert.equal(handlerRuns, 1, `${handlerRuns} handlers ran, but only one had a grant`);

        // With `maxAttempts: 1`, a message would be dead-lettered if the outage used an attempt.
        await server().restart();
        isDown = false;
        await eventually(() => countEvents("handled") === 4, { timeoutMs: 60_000 });
        assert.equal(handlerRuns, 4);
        assert.equal(countEvents("retried"), 0);
        assert.equal(countEvents("deadLettered"), 0);
        await eventually(() => bq.health().ok);
      } finally {
        stop.abort();
        await running;
        await bq.close();
        if (isDown) await server().restart();
        await close();
      }
    },
    { ignore, timeoutMs: 300_000, sanitize: false },
  );
}
