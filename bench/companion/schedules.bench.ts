/**
 * Measures one client with many daily schedules: its load while they are idle, and the time that it
 * needs when all their _ticks_ (the messages that schedules publish) are due at the same moment.
 *
 * The broker is Redis. The _companion_, the store that holds the schedules, is Redis or PostgreSQL.
 *
 * - Due together is timed from the due time to the last handler. The client has 20 handlers, and
 *   also stores the next ticks during that time.
 * - Idle covers the first minute after the schedules are declared, without a worker. The Redis
 *   count includes commands inside scripts. One command or statement reads many records.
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

const [ROUNDS, DUE_SCHEDULE_COUNT] = roundsAndJobs(3, 10_000);
const IDLE_SCHEDULE_COUNT = 1_000;
const IDLE_MS = 60_000;
const HALF_DAY_MS = 43_200_000;
/** How long before their due time the benchmark starts to declare the schedules. */
const LEAD_TIME_MS = 40_000;
/** The benchmark fails if a tick has not run this long after its due time. */
const MAX_LATE_MS = 120_000;
const CONCURRENCY = 20;
const URN = "urn:babel:digests:send";

interface Store {
  /** The client's `companion` option. `true` uses the broker's own Redis server. */
  readonly companion: Companion | true;
  /** Returns the number of Redis commands or SQL statements executed so far. */
  calls(): Promise<number>;
  stop(): Promise<void>;
}

interface Fixture {
  readonly bq: BabelQueue;
  readonly store: Store;
  readonly warnings: readonly string[];
}

interface BurstResult {
  readonly seconds: number;
  readonly cpuSeconds: number;
  readonly warnings: number;
}

type StartStore = (brokerPort: number) => Promise<Store>;

const STORES = [["Redis", "commands", useRedis], ["PostgreSQL", "statements", usePg]] as const;

console.log(`Schedules on ${platform}`);
// This measurement counts calls instead of timing them, so both stores can run concurrently.
await Promise.all(STORES.map(async ([name, unit, startStore]) => {
  report(
    `${unit} a second, ${IDLE_SCHEDULE_COUNT} idle schedules, ${name}`,
    await withClient(startStore, measureIdleCallRate),
  );
}));
for (const [name, , startStore] of STORES) {
  const rounds: BurstResult[] = [];
  while (rounds.length < ROUNDS) rounds.push(await withClient(startStore, measureBurst));
  report(
    `s for ${DUE_SCHEDULE_COUNT} ticks that are due together, ${name}`,
    median(rounds.map((round) => round.seconds)),
  );
  report(
    `s of CPU in the client meanwhile, ${name}`,
    median(rounds.map((round) => round.cpuSeconds)),
  );
  report(`warnings meanwhile, ${name}`, Math.max(...rounds.map((round) => round.warnings)));
}

async function useRedis(brokerPort: number): Promise<Store> {
  const server = await RespClient.connect(brokerPort);
  return {
    companion: true,
    calls: async () => Number(/total_commands_processed:(\d+)/.exec(await server.text("INFO"))![1]),
    stop: async () => await server.close(),
  };
}

async function usePg(): Promise<Store> {
  const server = await startSql("postgres", { own: true });
  const pool = new pg.Pool({ connectionString: server.url });
  let statementCount = 0;
  pool.on("connect", (client: pg.PoolClient) => {
    client.query = new Proxy(client.query, {
      apply(query, self, args): unknown {
        statementCount++;
        return Reflect.apply(query, self, args);
      },
    });
  });
  // Ignore connection errors, because the server may stop before every connection has closed.
  pool.on("error", () => {});
  return {
    companion: sqlCompanion(pgExecutor(pool)),
    calls: () => Promise.resolve(statementCount),
    stop: () => pool.end().then(() => server.stop()),
  };
}

async function withClient<T>(
  startStore: StartStore,
  work: (fixture: Fixture) => Promise<T>,
): Promise<T> {
  const broker = await startRedis({ own: true });
  const store = await startStore(broker.port);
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

/** Declares daily schedules, first due at `dueAtMs`. The time zone makes them slow to evaluate. */
async function declareDaily(bq: BabelQueue, count: number, dueAtMs: number): Promise<void> {
  const timezone = "Asia/Tokyo";
  const time = new Date(dueAtMs).toLocaleTimeString("en-GB", { timeZone: timezone });
  // "HH:MM:SS" reversed gives the first three cron fields: second, minute and hour.
  const daily = new Cron(`${time.split(":").map(Number).reverse().join(" ")} * * *`, { timezone });
  let declaredCount = 0;
  // Declares up to 250 schedules concurrently.
  await Promise.all(Array.from({ length: 250 }, async () => {
    while (declaredCount < count) {
      await bq.schedule(`digest-${++declaredCount}`, daily, URN, { customer: declaredCount });
    }
  }));
  if (Date.now() >= dueAtMs) {
    throw new Error(`Cannot declare ${count} schedules before they are due`);
  }
}

/** Returns the store's calls per second while no schedule is due. */
async function measureIdleCallRate({ bq, store }: Fixture): Promise<number> {
  await declareDaily(bq, IDLE_SCHEDULE_COUNT, Date.now() + HALF_DAY_MS);
  const [callsBefore, startMs] = [await store.calls(), performance.now()];
  await systemClock.sleep(IDLE_MS);
  return (await store.calls() - callsBefore) * 1_000 / (performance.now() - startMs);
}

function processCpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

/** Measures from the moment when all schedules are due until every tick has been handled. */
async function measureBurst(
  { bq, warnings }: Fixture,
): Promise<BurstResult> {
  const servedCustomers = new Set<unknown>();
  bq.handle(URN, ({ customer }) => void servedCustomers.add(customer));
  void bq.run();
  // Round up to a whole second, because a cron expression cannot be more precise.
  const dueAtMs = Math.ceil(Date.now() / 1_000) * 1_000 + LEAD_TIME_MS;
  await declareDaily(bq, DUE_SCHEDULE_COUNT, dueAtMs);
  const warningsBefore = warnings.length;
  await systemClock.sleep(Math.max(0, dueAtMs - Date.now()));
  const cpuBefore = processCpuSeconds();
  while (servedCustomers.size < DUE_SCHEDULE_COUNT) {
    if (Date.now() > dueAtMs + MAX_LATE_MS) {
      throw new Error(`Only ${servedCustomers.size} of ${DUE_SCHEDULE_COUNT} ticks have run`);
    }
    await systemClock.sleep(20);
  }
  return {
    seconds: (Date.now() - dueAtMs) / 1_000,
    cpuSeconds: processCpuSeconds() - cpuBefore,
    warnings: warnings.length - warningsBefore,
  };
}
