/**
 * Times jobs with priorities, with shared caps and with created parts, through `runWorker` and
 * through NestJS. Redis is 2 ms away, and 50 handlers each wait 5 ms. The data are the orders of
 * `support/orders.ts`, small and large.
 *
 * A figure is the number of handler calls a second, from the start of the worker to the last call.
 * For created parts, that includes storing the parts and joining them. The last rows do the same
 * with BullMQ, whose processor adds the children and then calls `moveToWaitingChildren`.
 *
 * @module
 */

import "reflect-metadata";
import process from "node:process";
import { BabelQueue, type JsonObject } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { runWorker, type RunWorkerOptions } from "@bq/core/process";
import { BabelQueueModule } from "@bq/nestjs";
import { redis } from "@bq/redis";
import { NestFactory } from "@nestjs/core";
import { Queue, WaitingChildrenError, Worker } from "bullmq";
import { Redis } from "ioredis";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { CONCURRENCY, PARENT_URN, work } from "../jobs/client.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { countdown, inFlight, median, perSecond, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { ORDER_SIZES, orderOf } from "../support/orders.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, SMALL_COUNT] = roundsAndJobs(3, 4_000);
const CUSTOMERS = 40;

interface Feature {
  readonly title: string;
  readonly worker: RunWorkerOptions;
  /** The queues over which the jobs are spread. */
  readonly queues?: readonly string[];
  /** If set, each published job creates this many parts. */
  readonly parts?: number;
}

const FEATURES: readonly Feature[] = [
  { title: "plain jobs", worker: { concurrency: CONCURRENCY } },
  {
    title: "two priorities",
    worker: { priority: ["paid", "free"], concurrency: CONCURRENCY },
    queues: ["paid", "free"],
  },
  {
    title: "a shared cap of 50",
    worker: { concurrency: { max: CONCURRENCY, shared: { max: CONCURRENCY } } },
  },
  {
    title: `a shared cap of 5 for each of ${CUSTOMERS} keys`,
    worker: {
      concurrency: { max: CONCURRENCY, key: ({ data }) => data.tenant, shared: { perKey: 5 } },
    },
  },
  { title: "4 created parts each", worker: { concurrency: CONCURRENCY }, parts: 4 },
  { title: "199 created parts each", worker: { concurrency: CONCURRENCY }, parts: 199 },
];

/** One measurement: `count` handler calls, on orders of `lineCount` lines. */
interface Round extends Feature {
  readonly count: number;
  readonly lineCount: number;
}

/** Starts a worker, and returns the function that stops it. */
type Start = (round: Round, addHandlers: (bq: BabelQueue) => void) => Promise<() => Promise<void>>;

const broker = await startRedis({ own: true });
const proxy = await atDistance(broker.port);
const admin = new Redis(broker.url);
const workerUrl = `redis://127.0.0.1:${proxy.port}`;
const CLIENT_OPTIONS = { companion: true, onEvent(): void {} } as const;

const startWithRunWorker: Start = ({ worker }, addHandlers) => {
  const bq = new BabelQueue(redis(workerUrl), CLIENT_OPTIONS);
  addHandlers(bq);
  const stop = new AbortController();
  const running = runWorker(bq, { ...worker, signal: stop.signal });
  return Promise.resolve(() => (stop.abort(), running));
};

const startWithNest: Start = async ({ worker }, addHandlers) => {
  const useFactory = (bq: BabelQueue): object => ({ onModuleInit: () => addHandlers(bq) });
  const app = await NestFactory.createApplicationContext({
    module: class App {},
    imports: [
      BabelQueueModule.forRoot({ transport: () => redis(workerUrl), ...CLIENT_OPTIONS, worker }),
    ],
    providers: [{ provide: "handlers", inject: [BabelQueue], useFactory }],
  }, { logger: false });
  return () => app.close();
};

/** BullMQ cannot store a `bigint`, so the order's id is text here. */
function dataOf(serial: number, { lineCount }: Round): JsonObject {
  return { ...orderOf(serial, lineCount), id: `${serial}`, tenant: `t${serial % CUSTOMERS}` };
}

async function measureOurs(round: Round, start: Start): Promise<number> {
  const { count, parts = 0, queues = ["default"] } = round;
  const publisher = new BabelQueue(redis(broker.url), CLIENT_OPTIONS);
  const published = new Jobs(publisher);
  let serial = 0;
  await inFlight(count / (parts + 1), 100, () => {
    const queue = queues[serial % queues.length]!;
    return published.publish(parts > 0 ? PARENT_URN : URN, dataOf(serial++, round), { queue });
  });
  await publisher.close();
  const { done, tick } = countdown(count);
  const startMs = performance.now();
  const stop = await start(round, (bq) => {
    const jobs = new Jobs(bq).handle(URN, () => work().finally(tick));
    jobs.handle(PARENT_URN, async (_, ctx) => (await ctx.parts(), await work().finally(tick)), {
      after: (data) => Array.from({ length: parts }, () => ({ message: URN, data })),
    });
  });
  await done;
  const rate = perSecond(count, performance.now() - startMs);
  await stop();
  return rate;
}

async function measureBullMq(round: Round): Promise<number> {
  const { count, parts = 0 } = round;
  const connection = { host: "127.0.0.1", port: proxy.port, maxRetriesPerRequest: null };
  const queue = new Queue("documents", { connection });
  let serial = 0;
  await inFlight(count / (parts + 1), 100, () => queue.add(PARENT_URN, dataOf(serial++, round)));
  const { done, tick } = countdown(count);
  const startMs = performance.now();
  const worker = new Worker(queue.name, async (job, token) => {
    if (job.name === PARENT_URN && !job.data.hasParts) {
      const opts = { parent: { id: job.id!, queue: job.queueQualifiedName } };
      await queue.addBulk(
        Array.from({ length: parts }, () => ({ name: URN, data: job.data, opts })),
      );
      await job.updateData({ ...job.data, hasParts: true });
      if (await job.moveToWaitingChildren(token!)) throw new WaitingChildrenError();
    }
    if (job.name === PARENT_URN) await job.getChildrenValues();
    return await work().finally(tick);
  }, { connection, concurrency: CONCURRENCY });
  await done;
  const rate = perSecond(count, performance.now() - startMs);
  await worker.close();
  await queue.close();
  return rate;
}

console.log(`Jobs with features on ${platform}, ${AWAY}: handler calls a second`);
for (const [size, lineCount] of Object.entries(ORDER_SIZES)) {
  const count = Math.ceil(SMALL_COUNT / (size === "small" ? 1 : 5) / 200) * 200;
  for (const feature of FEATURES) {
    const round = { ...feature, count, lineCount };
    const title = `${size} orders, ${feature.title}`;
    if (!process.argv.slice(2).every((word) => title.includes(word))) continue;
    const sides = {
      runWorker: () => measureOurs(round, startWithRunWorker),
      NestJS: () => measureOurs(round, startWithNest),
      ...(feature.parts !== undefined && { BullMQ: () => measureBullMq(round) }),
    };
    const rates = Object.keys(sides).map((): number[] => []);
    for (let turn = 0; turn < ROUNDS; turn++) {
      for (const [index, measure] of Object.values(sides).entries()) {
        rates[index]!.push(await measure());
        await admin.flushall();
      }
    }
    Object.keys(sides).forEach((side, index) => report(`${title}, ${side}`, median(rates[index]!)));
  }
}
admin.disconnect();
await proxy.stop();
await broker.stop();
