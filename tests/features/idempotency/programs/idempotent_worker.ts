/**
 * A worker on Redis that claims messages in a store and kills itself at a chosen step. Its effects
 * are rows or list entries. It takes its plan as JSON and prints its counts.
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

/** The plan of the program. */
export interface Plan {
  readonly redisUrl: string;
  readonly queue: string;
  readonly client: "redis" | keyof typeof CLIENT_OPENERS | "sqlite";
  /** Where the store is: a URL, or the path of a file. */
  readonly storeUrl: string;
  readonly table: string;
  readonly transaction: boolean;
  /** Where it kills itself: after the claim, after the effect, or after the mark. */
  readonly dieAt?: "claimed" | "effect" | "marked";
  readonly concurrency: number;
  /** The duration of a handler. */
  readonly workMs: number;
  /** It ends when the queue was idle for so long. */
  readonly idleMs: number;
}

const URN = "urn:babel:orders:created";
/** The leases of a worker that lives. Only those of a worker that dies have to end during a test. */
const LONG_MS = 60_000;
const plan = JSON.parse(process.argv[2] ?? "{}") as Plan;
const { table, dieAt } = plan;

/** SIGKILL allows no cleanup. */
async function die(at: Plan["dieAt"]): Promise<void> {
  if (dieAt !== at) return;
  process.kill(process.pid, "SIGKILL");
  await new Promise(() => {});
}

let runs = 0;
let duplicates = 0;
let deferred = 0;
const options: IdempotentOptions = {
  leaseMs: dieAt === undefined ? LONG_MS : 3_000,
  deferMs: 200,
  onDuplicate: () => void duplicates++,
};
const bq = new BabelQueue(
  redis({
    url: plan.redisUrl,
    layout: "zset",
    retryAfterMs: dieAt === undefined ? LONG_MS : 2_000,
  }),
  {
    queue: plan.queue,
    deadLetter: true,
    maxAttempts: 10,
    concurrency: plan.concurrency,
    onEvent: (event) => void (event.type === "deferred" && deferred++),
  },
);

/** The store whose mark is the last thing that the program does. */
function dyingAfterMark(store: ClaimingStore): ClaimingStore {
  const dying: Record<string, unknown> = {};
  for (const name of ["seen", "forget", "claim", "extend", "release"] as const) {
    dying[name] = (...args: never[]) => (store[name] as (...args: never[]) => unknown)(...args);
  }
  return {
    ...dying as unknown as ClaimingStore,
    async remember(id, ttlMs) {
      await store.remember(id, ttlMs);
      await die("marked");
    },
  };
}

/** A handler between claim and mark. */
async function work(effect: () => Promise<unknown>): Promise<void> {
  runs++;
  await die("claimed");
  await effect();
  await systemClock.sleep(plan.workMs);
  await die("effect");
}

async function onSql({ executor, close }: OpenDatabase): Promise<() => Promise<void>> {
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
      await die("marked");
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

function onRedis(url: string): () => Promise<void> {
  const client = new Ioredis(url);
  const store = redisStore(client, { prefix: `${table}:` });
  bq.use(idempotent(dyingAfterMark(store), options));
  bq.handle(URN, (_, ctx) => work(() => client.rpush(`${table}_effects`, ctx.messageId)));
  return async () => void await client.quit();
}

let close: () => Promise<void>;
if (plan.client === "redis") close = onRedis(plan.storeUrl);
else if (plan.client === "sqlite") close = await onSql(await openSqlite(plan.storeUrl));
else close = await onSql(CLIENT_OPENERS[plan.client](plan.storeUrl));

for (let idle = false; !idle;) {
  const { handled, failed } = await bq.consume({ waitMs: plan.idleMs });
  const sizes = Object.values(await bq.size(plan.queue)).filter((n) => typeof n === "number");
  idle = handled + failed === 0 && sizes.every((n) => n === 0);
}
await bq.close();
await close();
console.log(JSON.stringify({ runs, duplicates, deferred }));
