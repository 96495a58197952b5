/**
 * Measures many daily schedules of one client, with the companion in Redis and in PostgreSQL. The broker is Redis.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { pgExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";
import { Cron } from "croner";
import pg from "pg";
import { RespClient, startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { median } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, DUE] = roundsAndJobs(3, 10_000);
const IDLE = 1_000;
const IDLE_MS = 60_000;
const HALF_DAY_MS = 43_200_000;
/** The time for declaring the schedules, and the longest wait for their ticks. */
const LEAD_MS = 40_000;
const MAX_LATE_MS = 120_000;
const CONCURRENCY = 20;
const URN = "urn:babel:digests:send";

interface Store {
  readonly companion: Companion | true;
  /** The commands or statements so far. */
  calls(): Promise<number>;
  stop(): Promise<void>;
}

interface SetUp {
  readonly bq: BabelQueue;
  readonly store: Store;
  readonly warnings: readonly string[];
}

interface Round {
  readonly seconds: number;
  readonly cpuSeconds: number;
  readonly warnings: number;
}

type StartStore = (brokerPort: number) => Promise<Store>;

const STORES = [["Redis", "commands", inRedis], ["PostgreSQL", "statements", inPostgres]] as const;

console.log(`Schedules on ${platform}`);
// These are counts, so the stores can run side by side.
await Promise.all(STORES.map(async ([name, unit, start]) => {
  report(`${unit} a second, ${IDLE} idle schedules, ${name}`, await withClient(start, idleRate));
}));
for (const [name, , start] of STORES) {
  const rounds: Round[] = [];
  while (rounds.length < ROUNDS) rounds.push(await withClient(start, dueTogether));
  report(
    `s for ${DUE} ticks that are due together, ${name}`,
    median(rounds.map((one) => one.seconds)),
  );
  report(`s of CPU in the client meanwhile, ${name}`, median(rounds.map((one) => one.cpuSeconds)));
  report(`warnings meanwhile, ${name}`, Math.max(...rounds.map((one) => one.warnings)));
}

async function inRedis(brokerPort: number): Promise<Store> {
  const server = await RespClient.connect(brokerPort);
  return {
    companion: true,
    calls: async () => Number(/total_commands_processed:(\d+)/.exec(await server.text("INFO"))![1]),
    stop: async () => await server.close(),
  };
}

async function inPostgres(): Promise<Store> {
  const server = await startSql("postgres", { own: true });
  const pool = new pg.Pool({ connectionString: server.url });
  let statements = 0;
  pool.on("connect", (client: pg.PoolClient) => {
    client.query = new Proxy(client.query, {
      apply(query, self, args): unknown {
        statements++;
        return Reflect.apply(query, self, args);
      },
    });
  });
  // The server may stop before the last connection has closed.
  pool.on("error", () => {});
  return {
    companion: sqlCompanion(pgExecutor(pool)),
    calls: () => Promise.resolve(statements),
    stop: () => pool.end().then(() => server.stop()),
  };
}

async function withClient<T>(start: StartStore, work: (setUp: SetUp) => Promise<T>): Promise<T> {
  const broker = await startRedis({ own: true });
  const store = await start(broker.port);
  const warnings: string[] = [];
  const bq = new BabelQueue(redis(broker.url), {
    deadLetter: true,
    companion: store.companion,
    concurrency: CONCURRENCY,
    onEvent: (event) => void (event.type === "warning" && warnings.push(event.code)),
  });
  try {
    return await work({ bq, store, warnings });
  } finally {
    await bq.close();
    await store.stop();
    await broker.stop();
  }
}

/** The rule has a time zone, which makes it slow to evaluate. */
async function declareDaily(bq: BabelQueue, count: number, atMs: number): Promise<void> {
  const timezone = "Asia/Tokyo";
  const time = new Date(atMs).toLocaleTimeString("en-GB", { timeZone: timezone });
  const daily = new Cron(`${time.split(":").map(Number).reverse().join(" ")} * * *`, { timezone });
  let next = 0;
  await Promise.all(Array.from({ length: 250 }, async () => {
    while (next < count) await bq.schedule(`digest-${++next}`, daily, URN, { customer: next });
  }));
  if (Date.now() >= atMs) throw new Error(`Cannot declare ${count} schedules before they are due`);
}

async function idleRate({ bq, store }: SetUp): Promise<number> {
  await declareDaily(bq, IDLE, Date.now() + HALF_DAY_MS);
  const [before, sinceMs] = [await store.calls(), performance.now()];
  await systemClock.sleep(IDLE_MS);
  return (await store.calls() - before) * 1_000 / (performance.now() - sinceMs);
}

function cpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

async function dueTogether(
  { bq, warnings }: SetUp,
): Promise<Round> {
  const served = new Set<unknown>();
  bq.handle(URN, ({ customer }) => void served.add(customer));
  void bq.run();
  const atMs = Math.ceil(Date.now() / 1_000) * 1_000 + LEAD_MS;
  await declareDaily(bq, DUE, atMs);
  const before = warnings.length;
  await systemClock.sleep(Math.max(0, atMs - Date.now()));
  const cpuBefore = cpuSeconds();
  while (served.size < DUE) {
    if (Date.now() > atMs + MAX_LATE_MS) {
      throw new Error(`Only ${served.size} of ${DUE} ticks have run`);
    }
    await systemClock.sleep(20);
  }
  return {
    seconds: (Date.now() - atMs) / 1_000,
    cpuSeconds: cpuSeconds() - cpuBefore,
    warnings: warnings.length - before,
  };
}
