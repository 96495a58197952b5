/**
 * Measures the CPU load that a fleet of idle workers puts on their _companion_, the store alongside
 * the broker that holds _timers_ (delayed messages) and other shared state. It also measures what a
 * monitoring client costs that store.
 *
 * The fleet is 100 _instances_ (clients that each run a worker on 50 queues) in this process. Their
 * broker is in memory, so the store, Redis or PostgreSQL, has no other load. PostgreSQL's CPU time
 * is read from `/proc`, which requires Linux.
 *
 * The arguments `redis` and `postgresql` select stores. `BQ_BENCH_JOBS` sets the fleet's size.
 *
 * Scaling up from a smaller fleet overstates the load, because a busier server spends less time per
 * call.
 *
 * - Cores are the median of three four-second rounds. On PostgreSQL, they cover the instances'
 *   connections, but not background processes.
 * - Fair queues are measured with a fifth of the instances and scaled up, because all instances
 *   share one process, which cannot run 5,000 fair queues.
 * - Timers: five sixths are due the next day in the fleet's queues, and the rest are already due in
 *   other queues.
 *
 * Metrics scrapes and statuses are measured as single calls with those timers stored, after the
 * fleet has stopped. Statuses use `cheap: true`.
 *
 * @module
 */

import { readFileSync } from "node:fs";
import process from "node:process";
import { BabelQueue, memory, monitor } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { statuses } from "@bq/core/operations";
import { pgExecutor } from "@bq/core/sql";
import { redisCompanion } from "@bq/redis";
import pg from "pg";
import { RespClient, startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { median } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, INSTANCES] = roundsAndJobs(3, 100);
const QUEUES = Array.from({ length: 50 }, (_, index) => `queue${index}`);
const UNSERVED_QUEUES = Array.from({ length: 10 }, (_, index) => `other${index}`);
const TIMER_COUNT = 45_000;
const WARM_UP_MS = 4_000;
const ROUND_MS = 4_000;
/** Slightly longer than the five seconds for which `monitor` caches the counts of a scrape. */
const SCRAPE_GAP_MS = 5_100;
const DAY_MS = 86_400_000;
const URN = "urn:babel:trials:ends";
/** Makes a queue _fair_: its backlog is kept in the companion, and served tenant by tenant. */
const FAIR_CONCURRENCY = { max: 1, key: (): string => "tenant", fair: true };

/** A running database server. The monitoring client must be the first to call `companion`. */
interface Store {
  /** Creates a companion with its own connection. */
  companion(): Companion;
  /**
   * Returns the server's CPU time so far. On PostgreSQL this covers only the fleet's connections,
   * or only the monitoring client's if `forMonitor` is true. On Redis it covers the whole server.
   */
  cpuMs(forMonitor?: boolean): Promise<number>;
  /** Closes the fleet's connections. */
  closeFleetConnections(): Promise<void>;
  /** Runs the maintenance that the server would eventually run by itself, such as a vacuum. */
  runMaintenance(): Promise<void>;
  stop(): Promise<void>;
}

const STORES = [["Redis", startRedisStore], ["PostgreSQL", startPostgresStore]] as const;
const selectedStores = process.argv.slice(2);
const outages: string[] = [];

console.log(`${INSTANCES} idle instances with ${QUEUES.length} queues each, on ${platform}`);
for (const [name, startStore] of STORES) {
  if (selectedStores.length > 0 && !selectedStores.includes(name.toLowerCase())) continue;
  const store = await startStore();
  const monitorClient = createClient(store);
  try {
    await monitorClient.size();
    report(`cores for 100 instances, no timers, ${name}`, await idleCores(store, false));
    report(
      `cores for 100 instances, no timers, fair queues, ${name}`,
      await idleCores(store, true),
    );
    await storeTimers(monitorClient);
    await store.runMaintenance();
    report(
      `cores for 100 instances, ${TIMER_COUNT} timers, ${name}`,
      await idleCores(store, false),
    );
    const handleMetricsRequest = monitor(monitorClient, { queues: QUEUES });
    const scrape = async (): Promise<unknown> =>
      await handleMetricsRequest(new Request("http://localhost/metrics"));
    report(`ms of CPU for a first scrape, ${name}`, await measureMonitorCpuMs(store, scrape));
    await systemClock.sleep(SCRAPE_GAP_MS);
    report(`ms of CPU for the next, ${name}`, await measureMonitorCpuMs(store, scrape));
    const readStatuses = (): Promise<unknown> =>
      statuses(monitorClient, { queues: QUEUES, cheap: true });
    report(
      `ms of CPU for all statuses, without workers, ${name}`,
      await measureMonitorCpuMs(store, readStatuses),
    );
  } finally {
    await monitorClient.close();
    await store.stop();
  }
}

async function startRedisStore(): Promise<Store> {
  const server = await startRedis({ own: true });
  const admin = await RespClient.connect(server.port);
  return {
    companion: () => redisCompanion(server.url),
    async cpuMs(): Promise<number> {
      const times = (await admin.text("INFO", "cpu")).matchAll(/^used_cpu_(?:sys|user):([\d.]+)/gm);
      return [...times].reduce((sum, [, seconds]) => sum + 1_000 * Number(seconds), 0);
    },
    closeFleetConnections: () => Promise.resolve(),
    runMaintenance: () => Promise.resolve(),
    async stop(): Promise<void> {
      await admin.close();
      await server.stop();
    },
  };
}

async function startPostgresStore(): Promise<Store> {
  const server = await startSql("postgres", { own: true });
  // Each pool keeps one connection open, and `pid` is the PostgreSQL process that serves it. The
  // first pool is the monitoring client's, and the others are the fleet's.
  const pools: { readonly pool: pg.Pool; pid?: number }[] = [];
  const closePoolsFrom = (firstIndex: number): Promise<unknown> =>
    Promise.all(pools.splice(firstIndex).map(({ pool }) => pool.end()));
  return {
    companion(): Companion {
      const pool = new pg.Pool({ connectionString: server.url, max: 1, idleTimeoutMillis: 0 });
      const entry: typeof pools[number] = { pool };
      pool.on("connect", (client) => entry.pid = Reflect.get(client, "processID"));
      // Ignore connection errors, because the server may stop before every connection has closed.
      pool.on("error", () => {});
      pools.push(entry);
      return sqlCompanion(pgExecutor(pool));
    },
    cpuMs(forMonitor): Promise<number> {
      // The first field of `schedstat` is the process's CPU time in nanoseconds.
      const times = (forMonitor ? pools.slice(0, 1) : pools.slice(1))
        .map(({ pid }) => Number(readFileSync(`/proc/${pid}/schedstat`, "utf8").split(" ")[0]));
      return Promise.resolve(times.reduce((sum, ns) => sum + ns / 1e6, 0));
    },
    closeFleetConnections: async () => void await closePoolsFrom(1),
    runMaintenance: async () => void await pools[0]!.pool.query("VACUUM ANALYZE"),
    stop: () => closePoolsFrom(0).then(() => server.stop()),
  };
}

function createClient(store: Store): BabelQueue {
  return new BabelQueue(memory(), {
    companion: store.companion(),
    deadLetter: true,
    onEvent(event): void {
      if (event.type === "warning" && event.code === "companionDown") outages.push(event.message);
    },
  });
}

/** Stores timers: five sixths due tomorrow in the fleet's queues, the rest due now in others. */
async function storeTimers(bq: BabelQueue): Promise<void> {
  const queues = [...QUEUES, ...UNSERVED_QUEUES];
  for (const queue of queues) {
    const delayMs = QUEUES.includes(queue) ? DAY_MS : 1;
    const timer = { message: URN, data: {}, queue, delayMs, cancelable: true };
    await bq.publishMany(Array(TIMER_COUNT / queues.length).fill(timer));
  }
}

async function measureMonitorCpuMs(store: Store, work: () => Promise<unknown>): Promise<number> {
  const cpuMsBefore = await store.cpuMs(true);
  await work();
  return await store.cpuMs(true) - cpuMsBefore;
}

/**
 * Starts an idle fleet, and returns how many server cores it uses, scaled to 100 instances. Idle
 * fair queues need more CPU in this process, so with `isFair` only a fifth of the instances run.
 */
async function idleCores(store: Store, isFair: boolean): Promise<number> {
  const fleet: BabelQueue[] = [];
  try {
    while (fleet.length < (isFair ? INSTANCES / 5 : INSTANCES)) {
      const bq = createClient(store);
      fleet.push(bq);
      bq.handle(URN, () => {});
      void bq.run({ queues: QUEUES, ...(isFair && { concurrency: FAIR_CONCURRENCY }) });
      // Stagger the starts, because real instances do not poll in lockstep.
      await systemClock.sleep(23);
    }
    await systemClock.sleep(WARM_UP_MS);
    const coresByRound: number[] = [];
    const [startMs, processCpuBefore] = [performance.now(), process.cpuUsage()];
    while (coresByRound.length < ROUNDS) {
      const [cpuMsBefore, roundStartMs] = [await store.cpuMs(), performance.now()];
      await systemClock.sleep(ROUND_MS);
      coresByRound.push((await store.cpuMs() - cpuMsBefore) / (performance.now() - roundStartMs));
    }
    if (outages.length > 0) throw new Error(outages[0]);
    // If this process uses nearly a whole core, its instances poll less often than real ones would.
    const { user, system } = process.cpuUsage(processCpuBefore);
    report("  cores of this process", (user + system) / 1_000 / (performance.now() - startMs));
    return median(coresByRound) * 100 / fleet.length;
  } finally {
    await Promise.all(fleet.map((bq) => bq.close()));
    await store.closeFleetConnections();
  }
}
