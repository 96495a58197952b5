/**
 * Measures the overhead of the plugins (tracing, field encryption and idempotency) and of _typed_
 * messages, which are validated against a schema. Proxies add latency to Redis and PostgreSQL.
 *
 * Arguments select the tables to print. The default is all four:
 *
 * - `worker`: a worker with empty handlers.
 * - `waiting`: a worker with ten handlers that each wait 5 ms.
 * - `publish`: publishing to Redis.
 * - `outbox`: writing messages to an outbox table, one per transaction.
 *
 * Ratios are calculated within a round, after one warm-up round. CPU time covers all threads of the
 * client's process. _Promoted_ bytes are those that reach V8's old generation, where they cost more
 * to collect. The workers' queues are filled by this process too, which raises that figure: V8 sees
 * the objects of a large `publishMany` survive, and then allocates their kind in the old generation.
 * The outbox runs without a relay.
 *
 * With ten handlers that wait, each message occupies a handler slot for one round trip on both
 * sides. Our worker claims the id, and BullMQ without plugins fetches its next job. Our worker also
 * decrypts, validates and traces in that slot.
 *
 * Encryption takes one WebCrypto call for each marked value, so marking a whole address is cheaper
 * than marking each of its lines. Idempotency adds two round trips to its store, so a distant store
 * needs a higher `concurrency`. The outbox adds one statement to a transaction.
 *
 * @module
 */

import { idempotent, postgresExecutor, redisStore, sqlStore } from "@bq/core/idempotency";
import { postgresStore } from "@bq/core/outbox";
import { Redis } from "ioredis";
import process from "node:process";
import postgres from "postgres";
import { startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { type Load, median } from "../support/load.ts";
import { platform } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";
import {
  bareWriter,
  bullPublisher,
  ourPublisher,
  OUTBOX_TABLE,
  outboxWriter,
  POOL_SIZE,
} from "./publishers.ts";
import { CONCURRENCY, type Measurement, type Setup, TTL_MS } from "./setup.ts";
import { bullWorker, ourWorker } from "./workers.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 6_000);
const TRANSACTION_COUNT = Math.ceil(JOBS / 10);
/** Everything except idempotency, which needs a store and applies only to workers. */
const ALL_FEATURES: Setup = { typed: true, traced: true, encrypted: true };
const selectedTables = process.argv.slice(2);

const broker = await startRedis({ own: true });
const database = await startSql("postgres", { own: true });
const proxiedDatabaseUrl = new URL(database.url);
const [brokerProxy, databaseProxy] = [
  await atDistance(broker.port),
  await atDistance(Number(proxiedDatabaseUrl.port)),
];
proxiedDatabaseUrl.port = String(databaseProxy.port);
const sql = postgres(proxiedDatabaseUrl.href, { onnotice: () => {}, max: POOL_SIZE });
const ioredis = new Redis(brokerProxy.port, "127.0.0.1");
const postgresIdStore = sqlStore(postgresExecutor(sql));
await postgresIdStore.migrate();
await postgresStore(sql, { table: OUTBOX_TABLE }).migrate();

/**
 * Prints one table. Each round runs every row's measurement once, and round 0 is a warm-up. Each
 * printed value is a median. A row's `ratio` is its rate divided by the first row's in that round.
 */
async function runTable(
  name: string,
  rows: Record<string, () => Promise<Measurement>>,
): Promise<void> {
  if (selectedTables.length > 0 && !selectedTables.includes(name)) return;
  const results: (Measurement & { title: string; ratio: number })[] = [];
  for (let round = 0; round <= ROUNDS; round++) {
    let baseline: Measurement | undefined;
    for (const [title, measure] of Object.entries(rows)) {
      await ioredis.flushall();
      const result = await measure();
      baseline ??= result;
      if (round > 0) results.push({ ...result, title, ratio: result.rate / baseline.rate });
    }
  }
  console.log(
    `${name} on ${platform}, ${AWAY}: times as fast, messages a second, µs of CPU, bytes promoted`,
  );
  for (const title of Object.keys(rows)) {
    const samples = results.filter((figure) => figure.title === title);
    const cells = (["ratio", "rate", "cpuUs", "promotedBytes"] as const).map((field) =>
      median(samples.map((figure) => figure[field])).toFixed(field === "ratio" ? 2 : 0).padStart(8)
    );
    console.log(title.padEnd(32) + cells.join(""));
  }
}

const { port } = brokerProxy;
const load: Load = {
  port: broker.port,
  workerPort: port,
  count: JOBS,
  concurrency: CONCURRENCY,
  pad: 0,
};
// These two setups add the idempotency plugin, and differ in where it records the handled ids.
const onRedis = (): Setup => ({ idempotency: idempotent(redisStore(ioredis), { ttlMs: TTL_MS }) });
const onPostgres = (): Setup => ({ idempotency: idempotent(postgresIdStore, { ttlMs: TTL_MS }) });

// Given a Redis client, `bullWorker` also does the plugins' work by hand (see `by_hand.ts`).
await runTable("worker", {
  "BullMQ, without plugins": () => bullWorker(load),
  "bare": () => ourWorker(load, {}),
  "otel": () => ourWorker(load, { traced: true }),
  "gdpr, two fields": () => ourWorker(load, { encrypted: true }),
  "idempotent on Redis": () => ourWorker(load, onRedis()),
  "idempotent on PostgreSQL": () =>
    ourWorker({ ...load, count: Math.ceil(JOBS / 3) }, onPostgres()),
  "typed, and all three": () => ourWorker(load, { ...ALL_FEATURES, ...onRedis() }),
  "BullMQ, the same by hand": () => bullWorker(load, ioredis),
});
const slowLoad: Load = { ...load, count: Math.ceil(JOBS / 4), concurrency: 10, handlerMs: 5 };
await runTable("waiting", {
  "BullMQ, without plugins": () => bullWorker(slowLoad),
  "typed, and all three": () => ourWorker(slowLoad, { ...ALL_FEATURES, ...onRedis() }),
  "BullMQ, the same by hand": () => bullWorker(slowLoad, ioredis),
});
await runTable("publish", {
  "BullMQ, without plugins": () => bullPublisher(port, JOBS),
  "bare": () => ourPublisher(port, JOBS, {}),
  "otel": () => ourPublisher(port, JOBS, { traced: true }),
  "gdpr, two fields": () => ourPublisher(port, JOBS, { encrypted: true }),
  "typed, and both": () => ourPublisher(port, JOBS, ALL_FEATURES),
  "BullMQ, the same by hand": () => bullPublisher(port, JOBS, { byHand: true }),
});
await runTable("outbox", {
  "INSERT by hand": () => bareWriter(sql, TRANSACTION_COUNT),
  "bare": () => outboxWriter(sql, port, TRANSACTION_COUNT, {}),
  "typed, otel and gdpr": () => outboxWriter(sql, port, TRANSACTION_COUNT, ALL_FEATURES),
});

ioredis.disconnect();
await sql.end();
for (const server of [brokerProxy, databaseProxy, database, broker]) await server.stop();
