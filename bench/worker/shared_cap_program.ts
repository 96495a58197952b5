/**
 * A worker process of `shared_cap.bench.ts`. Its argument is a `WorkerSetup` in JSON. It prints
 * `ready`, works until its standard input closes, and then prints its `WorkerLog` as JSON.
 *
 * @module
 */

import { once } from "node:events";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { type CompanionStore, sqlCompanion } from "@bq/core/companion";
import { pgExecutor } from "@bq/core/sql";
import { redis, redisCompanion } from "@bq/redis";
import pg from "pg";
import { linkOf } from "../../features/companion/admin.ts";
import { URN } from "../support/load.ts";

export interface WorkerSetup {
  readonly library: "ours" | "BullMQ";
  readonly queue: string;
  readonly redisPort: number;
  /** The companion's database. If unset, the companion is on Redis. */
  readonly postgresUrl: string | undefined;
  readonly cap: number;
  readonly handlerMs: number;
}

/** All times are in Unix milliseconds. */
export interface WorkerLog {
  readonly runs: [startMs: number, endMs: number][];
  /** Each call of a method of the companion's store. */
  readonly calls: { readonly atMs: number; readonly isForCap: boolean }[];
}

const { library, queue, redisPort, postgresUrl, cap, handlerMs }: WorkerSetup = JSON.parse(
  process.argv[2]!,
);
const log: WorkerLog = { runs: [], calls: [] };

const stop = library === "ours" ? await startOurs() : await startBullmq();
console.log("ready");
await once(process.stdin.resume(), "end");
await stop();
console.log(JSON.stringify(log));

async function handle(): Promise<void> {
  const startMs = Date.now();
  await systemClock.sleep(handlerMs);
  log.runs.push([startMs, Date.now()]);
}

async function startOurs(): Promise<() => Promise<void>> {
  const url = `redis://127.0.0.1:${redisPort}`;
  const pool = postgresUrl ? new pg.Pool({ connectionString: postgresUrl }) : undefined;
  const companion = pool ? sqlCompanion(pgExecutor(pool)) : redisCompanion(url);
  const bq = new BabelQueue(redis(url), { queue, companion }).handle(URN, handle);
  const { calls } = await linkOf(bq);
  const call = calls.call.bind(calls);
  calls.call = (kind, work, signal) =>
    call(
      kind,
      (store, signal) => work(logged(store, kind.endsWith("shared caps")), signal),
      signal,
    );
  const running = bq.run({ concurrency: { shared: { max: cap } } });
  return async () => {
    await Promise.all([bq.close(), running]);
    await pool?.end();
  };
}

function logged(store: CompanionStore, isForCap: boolean): CompanionStore {
  return new Proxy(store, {
    get(target, name): unknown {
      const member = Reflect.get(target, name);
      if (typeof member !== "function") return member;
      return (...args: unknown[]) => {
        log.calls.push({ atMs: Date.now(), isForCap });
        return Reflect.apply(member, target, args);
      };
    },
  });
}

/** BullMQ's global concurrency is a setting of the queue, which the benchmark has stored. */
async function startBullmq(): Promise<() => Promise<void>> {
  const { Worker } = await import("bullmq");
  const connection = { host: "127.0.0.1", port: redisPort, maxRetriesPerRequest: null };
  const worker = new Worker(queue, handle, { connection, concurrency: cap });
  await worker.waitUntilReady();
  return () => worker.close();
}
