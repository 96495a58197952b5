/**
 * Shared rate limits with processes of their own, and with stores that are killed. The servers are real.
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
import { maxStartsWithin, openStore, startsOf } from "./fixture.ts";

const URN = "urn:babel:orders:created";
const OUT = fileURLToPath(new URL("../../../.out/", import.meta.url));

const noRedis = await absentRedis({ own: true });
const noPostgres = await absentSql("postgres", { own: true });
const noMariadb = await absentSql("mariadb", { own: true });
const redisServer = brokerOfFile(noRedis, () => startRedis({ own: true }));
const postgresServer = brokerOfFile(noPostgres, () => startSql("postgres", { own: true }));
const mariadbServer = brokerOfFile(noMariadb, () => startSql("mariadb", { own: true }));

const SERVERS = [
  ["redis", redisServer, noRedis],
  ["postgres", postgresServer, noPostgres],
  ["pg", postgresServer, noPostgres],
  ["mysql2", mariadbServer, noMariadb],
] as const;

for (const [client, server, absent] of [...SERVERS, ["sqlite", undefined, false] as const]) {
  test(`${client}: four processes are never granted more than their limit`, async () => {
    const [table, max, perMs, messages] = [tableName(), 40, 300, 200];
    const file = `${OUT}${table}.db`;
    mkdirSync(OUT, { recursive: true });
    const store = { client, url: server?.().url ?? file, table };
    const redisUrl = redisServer().url;
    const plan = { redisUrl, queue: table, urn: URN, store, max, perMs, workers: 4 };
    const reports = await runLimitedWorkers("deno", plan, messages)
      .finally(() => rmSync(file, { force: true }));
    for (const { starts, grants } of reports) {
      starts.forEach((atMs, earlier) => {
        const granted = startsOf(grants.filter(({ answeredAtMs }) => answeredAtMs <= atMs));
        assert.ok(earlier < granted, "each handler starts after a grant of its own");
      });
    }
    assert.equal(reports.flatMap(({ starts }) => starts).length, messages);
    const most = maxStartsWithin(perMs, reports.flatMap(({ grants }) => grants));
    assert.ok(most <= max, `${most} starts within ${perMs} ms`);
  }, { ignore: noRedis || absent, timeoutMs: 180_000 });
}

for (const [client, server, ignore] of SERVERS) {
  test(
    `${client}: a worker whose store is killed waits, says so, uses no attempt, and goes on`,
    async () => {
      const { store, close } = await openStore({ client, url: server().url, table: tableName() });
      const events: BabelQueueEvent[] = [];
      const count = (type: BabelQueueEvent["type"]): number =>
        events.filter((event) => event.type === type).length;
      const bq = new BabelQueue(memory(), {
        queue: "shop",
        deadLetter: true,
        maxAttempts: 1,
        rateLimit: { max: 100, perMs: 1_000, store },
        onEvent: (event) => void events.push(event),
      });
      let runs = 0;
      bq.handle(URN, () => void runs++);
      const reasons = (): string => JSON.stringify(bq.health().reasons);
      const stop = new AbortController();
      const running = bq.run({ signal: stop.signal });
      let isDown = false;
      try {
        await bq.publish(URN, {});
        await eventually(() => count("handled") === 1);
        isDown = true;
        await server().kill();
        for (let n = 0; n < 3; n++) await bq.publish(URN, {});
        await eventually(() => count("rateLimitStoreFailed") >= 2, { timeoutMs: 60_000 });
        await eventually(() => !bq.health().ok, { timeoutMs: 90_000 });
        assert.match(reasons(), /the rate limit store for 'shop' is failing/);
        assert.equal(runs, 1, "no handler starts without a grant");
        await server().restart();
        isDown = false;
        await eventually(() => count("handled") === 4, { timeoutMs: 60_000 });
        assert.deepEqual([runs, count("retried"), count("deadLettered")], [4, 0, 0]);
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
