/**
 * The two sides of `jobs.bench.ts`: this library and Graphile Worker. Each runs its worker in this
 * process, and adds a job within the application's transaction.
 *
 * @module
 */

import { BabelQueue, describeEvent } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay } from "@bq/core/outbox";
import type { SqlRunner } from "@bq/core/sql";
import { redis } from "@bq/redis";
import { Logger, run } from "graphile-worker";
import { CLIENT_OPENERS, tableName } from "../../tests/fixtures/databases.ts";
import { type Kind, openOutbox } from "../../tests/outbox/databases.ts";
import { dataOf, URN } from "../support/load.ts";

const DATA: object = dataOf(0);

/** A running worker, and the database in which its jobs are committed. */
export interface JobSystem {
  /** Called by the handler of each job. */
  onJob: () => void;
  /** Commits one job. `beforeCommit` runs last in the transaction. */
  commitJob(beforeCommit?: () => Promise<void>): Promise<void>;
  stop(): Promise<void>;
}

/** Starts a relay and a worker. Redis is the broker, and also the companion. */
export async function startOurs(
  kind: Kind,
  databaseUrl: string,
  redisUrl: string,
  concurrency: number = 1,
): Promise<JobSystem> {
  const name = tableName();
  const { db, store, close } = await openOutbox(kind, databaseUrl, name);
  if (kind === "sqlite") await db.query("PRAGMA journal_mode = WAL");
  await store.migrate();
  const bq = new BabelQueue(redis(redisUrl), {
    queue: name,
    companion: true,
    concurrency,
    onEvent(event): void {
      if (event.level === "error") console.error(describeEvent(event));
    },
  });
  const jobs = new Jobs(bq, { outbox: new Outbox(bq, store) });
  jobs.handle(URN, () => system.onJob());
  const stopRelay = new AbortController();
  const working = bq.run();
  const relaying = new OutboxRelay(bq, store).run({ signal: stopRelay.signal });
  const system: JobSystem = {
    onJob() {},
    commitJob: (beforeCommit) =>
      db.transaction(async (transaction) => {
        await jobs.publish(URN, DATA, { transaction });
        await beforeCommit?.();
      }),
    async stop() {
      stopRelay.abort();
      await relaying;
      await Promise.all([bq.close(), working]);
      await close();
    },
  };
  return system;
}

/** Starts Graphile Worker, in a schema of its own. */
export async function startGraphile(url: string, concurrency: number = 1): Promise<JobSystem> {
  const schema = tableName();
  const { executor, close } = CLIENT_OPENERS.pg(url);
  const runner = await run({
    connectionString: url,
    schema,
    concurrency,
    noHandleSignals: true,
    logger: new Logger(() => (level, message) => {
      if (level === "error") console.error(message);
    }),
    taskList: { order: () => system.onJob() },
  });
  const addJob = (transaction: SqlRunner): Promise<unknown> =>
    transaction.execute(`SELECT ${schema}.add_job('order', ?::json)`, [JSON.stringify(DATA)]);
  const system: JobSystem = {
    onJob() {},
    commitJob: (beforeCommit) =>
      executor.transaction(async (transaction) => {
        await addJob(transaction);
        await beforeCommit?.();
      }),
    stop: () => runner.stop().then(close),
  };
  return system;
}
