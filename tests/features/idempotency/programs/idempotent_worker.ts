/**
 * A worker process for `crash_test.ts` that consumes from Redis, and can kill itself at a chosen
 * step. It takes a `Plan` as JSON in its first argument, and prints its counts as JSON.
 *
 * For each message it _claims_ (locks) the id in an idempotency store, writes an _effect_ (a row or
 * a list entry), and _marks_ the id as handled.
 *
 * @module
 */

import process from "node:process";
import { Redis as Ioredis } from "ioredis";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { systemClock } from "@bq/core/codec";
import {
  type ClaimingStore,
  idempotent,
  type IdempotentOptions,
  redisStore,
  type SqlStore,
  sqlStore,
  withTransaction,
} from "../../../../features/idempotency/mod.ts";
import { CLIENT_OPENERS, type OpenDatabase, openSqlite } from "../../../fixtures/databases.ts";

/** The worker's configuration. */
export interface Plan {
  readonly redisUrl: string;
  readonly queue: string;
  readonly client: "redis" | keyof typeof CLIENT_OPENERS | "sqlite";
  /** Where the store is: a URL, or the path of a file. */
  readonly storeUrl: string;
  readonly table: string;
  /** True to use `withTransaction` instead of the `idempotent` plugin on a SQL store. */
  readonly transaction: boolean;
  /** When the worker kills itself: after the claim, after the effect, or after the mark. */
  readonly dieAt?: "claimed" | "effect" | "marked";
  readonly concurrency: number;
  /** How long each handler sleeps after its effect. */
  readonly workMs: number;
  /** The worker exits once the queue has been idle for this long. */
  readonly idleMs: number;
}

const URN = "urn:babel:orders:created";
/** The lease of a surviving worker. Only a killed worker's leases need to expire during a test. */
const LONG_LEASE_MS = 60_000;
const plan = JSON.parse(process.argv[2] ?? "{}") as Plan;
const { table, dieAt } = plan;

/** Kills the process if the plan names this step. SIGKILL prevents any cleanup. */
async function dieIfPlanned(step: Plan["dieAt"]): Promise<void> {
  if (dieAt !== step) return;
  process.kill(process.pid, "SIGKILL");
  await new Promise(() => {});
}

let runs = 0;
let duplicates = 0;
let deferred = 0;
const options: IdempotentOptions = {
  leaseMs: dieAt === undefined ? LONG_LEASE_MS : 3_000,
  deferMs: 200,
  onDuplicate: () => void duplicates++,
};
const bq = new BabelQueue(
  redis({
    url: plan.redisUrl,
    layout: "zset",
    retryAfterMs: dieAt === undefined ? LONG_LEASE_MS : 2_000,
  }),
  {
    queue: plan.queue,
    deadLetter: true,
    maxAttempts: 10,
    concurrency: plan.concurrency,
    onEvent: (event) => {
      if (event.type === "deferred") deferred++;
    },
  },
);

/** Wraps a store so that the process can be killed right after it writes a mark. */
function dyingAfterMark(store: ClaimingStore): ClaimingStore {
  const dying: Record<string, unknown> = {};
  for (const name of ["seen", "forget", "claim", "extend", "release"] as const) {
    dying[name] = (...args: never[]) => (store[name] as (...args: never[]) => unknown)(...args);
  }
  return {
    ...dying as unknown as ClaimingStore,
    async remember(id, ttlMs) {
      await store.remember(id, ttlMs);
      await dieIfPlanned("marked");
    },
  };
}

/** The handler's body, which runs between the claim and the mark. */
async function work(effect: () => Promise<unknown>): Promise<void> {
  runs++;
  await dieIfPlanned("claimed");
  await effect();
  await systemClock.sleep(plan.workMs);
  await dieIfPlanned("effect");
}

/** Registers the handler with a SQL store. Returns a function that closes the database. */
async function setUpSqlStore({ executor, close }: OpenDatabase): Promise<() => Promise<void>> {
  const insert = `INSERT INTO ${table}_effects VALUES (?)`;
  if (!plan.transaction) {
    bq.use(idempotent(dyingAfterMark(sqlStore(executor, { table })), options));
    bq.handle(URN, (_, ctx) => work(() => executor.execute(insert, [ctx.messageId])));
    return await Promise.resolve(close);
  }
  const store: SqlStore = sqlStore({
    dialect: executor.dialect,
    query: (sql, values) => executor.query(sql, values),
    execute: (sql, values) => executor.execute(sql, values),
    async transaction(inside) {
      const result = await executor.transaction(inside);
      await dieIfPlanned("marked");
      return result;
    },
  }, { table });
  const handler = withTransaction(
    store,
    (_, ctx, tx) => work(() => tx.execute(insert, [ctx.messageId])),
    options,
  );
  bq.handle(URN, handler);
  return close;
}

/** Registers the handler with a Redis store. Returns a function that closes its client. */
function setUpRedisStore(url: string): () => Promise<void> {
  const client = new Ioredis(url);
  const store = redisStore(client, { prefix: `${table}:` });
  bq.use(idempotent(dyingAfterMark(store), options));
  bq.handle(URN, (_, ctx) => work(() => client.rpush(`${table}_effects`, ctx.messageId)));
  return async () => void await client.quit();
}

let close: () => Promise<void>;
if (plan.client === "redis") close = setUpRedisStore(plan.storeUrl);
else if (plan.client === "sqlite") close = await setUpSqlStore(await openSqlite(plan.storeUrl));
else close = await setUpSqlStore(CLIENT_OPENERS[plan.client](plan.storeUrl));

for (let isIdle = false; !isIdle;) {
  const { handled, failed } = await bq.consume({ waitMs: plan.idleMs });
  const sizes = Object.values(await bq.size(plan.queue)).filter((n) => typeof n === "number");
  isIdle = handled + failed === 0 && sizes.every((n) => n === 0);
}
await bq.close();
await close();
console.log(JSON.stringify({ runs, duplicates, deferred }));
