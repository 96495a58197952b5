/**
 * Measures what a fleet of idle workers costs its companion: 100 instances with 50 queues each, on Redis and on
 * PostgreSQL. The broker is memory, so the store does nothing else. It reads the CPU time of PostgreSQL from Linux.
 *
 * Arguments such as `redis` choose stores, and `BQ_BENCH_JOBS` sets the number of instances.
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
const QUEUES = Array.from({ length: 50 }, (_, at) => `queue${at}`);
const OTHER_QUEUES = Array.from({ length: 10 }, (_, at) => `other${at}`);
const TIMERS = 45_000;
const WARM_UP_MS = 4_000;
const ROUND_MS = 4_000;
/** A scrape counts anew after five seconds. */
const SCRAPE_GAP_MS = 5_100;
const DAY_MS = 86_400_000;
const URN = "urn:babel:trials:ends";
const FAIR = { max: 1, key: (): string => "tenant", fair: true };

interface Store {
  /** Returns a companion with a connection of its own. */
  companion(): Companion;
  /** The CPU time that the server has spent on the fleet, or with `ofTool` on the first companion, in milliseconds. */
  cpuMs(ofTool?: boolean): Promise<number>;
  /** Closes the connections of the fleet. */
  disband(): Promise<void>;
  /** Does the upkeep that a server does by itself after a while. */
  settle(): Promise<void>;
  stop(): Promise<void>;
}

const STORES = [["Redis", inRedis], ["PostgreSQL", inPostgres]] as const;
const chosen = process.argv.slice(2);
const outages: string[] = [];

console.log(`${INSTANCES} idle instances with ${QUEUES.length} queues each, on ${platform}`);
for (const [name, start] of STORES) {
  if (chosen.length > 0 && !chosen.includes(name.toLowerCase())) continue;
  const store = await start();
  const tool = clientOf(store);
  try {
    await tool.size();
    report(`cores for 100 instances, no timers, ${name}`, await idleCores(store, false));
    report(
      `cores for 100 instances, no timers, fair queues, ${name}`,
      await idleCores(store, true),
    );
    await storeTimers(tool);
    await store.settle();
    report(`cores for 100 instances, ${TIMERS} timers, ${name}`, await idleCores(store, false));
    const metrics = monitor(tool, { queues: QUEUES });
    const scrape = async (): Promise<unknown> =>
      await metrics(new Request("http://localhost/metrics"));
    report(`ms of CPU for a first scrape, ${name}`, await cpuMsOf(store, scrape));
    await systemClock.sleep(SCRAPE_GAP_MS);
    report(`ms of CPU for the next, ${name}`, await cpuMsOf(store, scrape));
    const status = (): Promise<unknown> => statuses(tool, { queues: QUEUES, cheap: true });
    report(`ms of CPU for all statuses, without workers, ${name}`, await cpuMsOf(store, status));
  } finally {
    await tool.close();
    await store.stop();
  }
}

async function inRedis(): Promise<Store> {
  const server = await startRedis({ own: true });
  const admin = await RespClient.connect(server.port);
  return {
    companion: () => redisCompanion(server.url),
    async cpuMs(): Promise<number> {
      const times = (await admin.text("INFO", "cpu")).matchAll(/^used_cpu_(?:sys|user):([\d.]+)/gm);
      return [...times].reduce((sum, [, seconds]) => sum + 1_000 * Number(seconds), 0);
    },
    disband: () => Promise.resolve(),
    settle: () => Promise.resolve(),
    async stop(): Promise<void> {
      await admin.close();
      await server.stop();
    },
  };
}

async function inPostgres(): Promise<Store> {
  const server = await startSql("postgres", { own: true });
  const pools: { readonly pool: pg.Pool; pid?: number }[] = [];
  const end = (from: number): Promise<unknown> =>
    Promise.all(pools.splice(from).map(({ pool }) => pool.end()));
  return {
    companion(): Companion {
      const pool = new pg.Pool({ connectionString: server.url, max: 1, idleTimeoutMillis: 0 });
      const one: typeof pools[number] = { pool };
      pool.on("connect", (client) => one.pid = Reflect.get(client, "processID"));
      // The server may stop before the last connection has closed.
      pool.on("error", () => {});
      pools.push(one);
      return sqlCompanion(pgExecutor(pool));
    },
    cpuMs(ofTool): Promise<number> {
      const times = (ofTool ? pools.slice(0, 1) : pools.slice(1))
        .map(({ pid }) => Number(readFileSync(`/proc/${pid}/schedstat`, "utf8").split(" ")[0]));
      return Promise.resolve(times.reduce((sum, ns) => sum + ns / 1e6, 0));
    },
    disband: async () => void await end(1),
    settle: async () => void await pools[0]!.pool.query("VACUUM ANALYZE"),
    stop: () => end(0).then(() => server.stop()),
  };
}

function clientOf(store: Store): BabelQueue {
  return new BabelQueue(memory(), {
    companion: store.companion(),
    deadLetter: true,
    onEvent(event): void {
      if (event.type === "warning" && event.code === "companionDown") outages.push(event.message);
    },
  });
}

/** Those of the fleet's queues are due tomorrow. A sixth is due now, in queues that it does not serve. */
async function storeTimers(bq: BabelQueue): Promise<void> {
  const queues = [...QUEUES, ...OTHER_QUEUES];
  for (const queue of queues) {
    const delayMs = QUEUES.includes(queue) ? DAY_MS : 1;
    const timer = { message: URN, data: {}, queue, delayMs, cancelable: true };
    await bq.publishMany(Array(TIMERS / queues.length).fill(timer));
  }
}

async function cpuMsOf(store: Store, work: () => Promise<unknown>): Promise<number> {
  const before = await store.cpuMs(true);
  await work();
  return await store.cpuMs(true) - before;
}

/** An idle fair queue needs more CPU in its own process, so a fifth of the instances stand for all. */
async function idleCores(store: Store, isFair: boolean): Promise<number> {
  const fleet: BabelQueue[] = [];
  try {
    while (fleet.length < (isFair ? INSTANCES / 5 : INSTANCES)) {
      const bq = clientOf(store);
      fleet.push(bq);
      bq.handle(URN, () => {});
      void bq.run({ queues: QUEUES, ...(isFair && { concurrency: FAIR }) });
      // Real instances do not poll in step.
      await systemClock.sleep(23);
    }
    await systemClock.sleep(WARM_UP_MS);
    const rounds: number[] = [];
    const [since, ownCpu] = [performance.now(), process.cpuUsage()];
    while (rounds.length < ROUNDS) {
      const [before, sinceMs] = [await store.cpuMs(), performance.now()];
      await systemClock.sleep(ROUND_MS);
      rounds.push((await store.cpuMs() - before) / (performance.now() - sinceMs));
    }
    if (outages.length > 0) throw new Error(outages[0]);
    // Near a whole core, the instances poll less often than those of a real fleet.
    const { user, system } = process.cpuUsage(ownCpu);
    report("  cores of this process", (user + system) / 1_000 / (performance.now() - since));
    return median(rounds) * 100 / fleet.length;
  } finally {
    await Promise.all(fleet.map((bq) => bq.close()));
    await store.disband();
  }
}
