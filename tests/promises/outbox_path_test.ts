/**
 * Tests an event service from the outbox to the handler: a PostgreSQL outbox, a relay, and two
 * workers with `gdpr`, `idempotent`, `otel` and a typed message. The workers and the relay are
 * killed, and both servers restart. `outbox_path/run.ts` has the steps.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { absentKafka, absentRabbitmq, startKafka, startRabbitmq } from "../fixtures/brokers/mod.ts";
import { absentSql, startSql } from "../fixtures/brokers/sql.ts";
import { platformPath, test } from "../fixtures/harness.ts";
import { playOutboxPath } from "./outbox_path/run.ts";

const TIMEOUT_MS = 20 * 60_000;

const lacksPostgres = await absentSql("postgres", { own: true });

const PATHS = [
  {
    what: "on Kafka with gzip, in each key's order",
    setUp: "kafka partition",
    platform: "deno",
    start: () => startKafka({ own: true }),
    ignore: lacksPostgres || await absentKafka({ own: true }),
  },
  {
    what: "on RabbitMQ with Bun",
    setUp: "rabbitmq classic",
    platform: "bun",
    start: () => startRabbitmq({ own: true }),
    ignore: lacksPostgres || platformPath("bun") === null || await absentRabbitmq({ own: true }),
  },
] as const;

for (const { what, setUp, platform, start, ignore } of PATHS) {
  test(`every committed event ends, and none leaks, ${what}`, async () => {
    await using servers = new AsyncDisposableStack();
    const broker = servers.adopt(await start(), (server) => server.stop());
    const postgres = servers.adopt(
      await startSql("postgres", { own: true }),
      (server) => server.stop(),
    );

    assert.deepEqual(await playOutboxPath(setUp, { broker, postgres }, { platform }), []);
  }, { ignore, timeoutMs: TIMEOUT_MS, sanitize: false });
}
