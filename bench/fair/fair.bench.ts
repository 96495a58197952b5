/**
 * Measures how long a small tenant waits behind a big tenant's backlog, with and without the `fair`
 * option, and how much the option slows the big tenant.
 *
 * A fair worker _moves_ the backlog from the broker into the _companion_, a store alongside it, and
 * from there serves the tenants in turn. A job behind the backlog therefore waits for that move.
 *
 * The arguments `redis` and `rabbitmq` select a broker. `near` selects direct connections, and
 * `away` proxies that add latency. `fleet` runs only the throughput comparison with three workers.
 *
 * Once a backlog of any size has moved, a new job waits only for the messages already released. The
 * worker releases enough work to last for eight release calls: at least 50 ms of work, and at most
 * 200 ms. With 50 ms jobs, the wait is therefore one to three times a job's duration. With jobs of
 * a few seconds, little or nothing is released ahead, so the new job gets one of the next free
 * slots.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, describeEvent } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import type { Transport } from "@bq/core/transport";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { startRabbitmq, startRedis, startSql } from "../../tests/fixtures/brokers/mod.ts";
import { companionAt } from "../../tests/promises/companion_at.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { countdown, median, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, BACKLOG] = roundsAndJobs(1, 5_000);
const CONCURRENCY = 20;
const BATCH_SIZE = 500;
/** How many of the small tenant's jobs are timed after the backlog has moved. */
const WAIT_SAMPLE_COUNT = 9;

/** The addresses of a broker (`url`) and of its companion (`storeUrl`). */
interface Servers {
  readonly transportOf: (url: string) => Transport;
  readonly url: string;
  readonly storeUrl: string;
}

/** A worker that has just started on the big tenant's backlog. All times are in milliseconds. */
interface Trial {
  /** The time from the worker's start until it has finished the backlog. */
  readonly totalMs: Promise<number>;
  /** The time from the worker's start until it starts the small tenant's job, published last. */
  readonly firstWaitMs: Promise<number>;
  /** Publishes another job for the small tenant, and returns the time until that job starts. */
  timeSmallJob(): Promise<number>;
  /** Counts the ready messages on the broker, excluding those that have moved to the companion. */
  countOnBroker(): Promise<number>;
  close(): Promise<void>;
}

console.log(`Fair queues on ${platform}`);
if (isSelected("redis", "rabbitmq")) {
  const broker = await startRedis({ own: true });
  await measureBroker("Redis", { transportOf: redis, url: broker.url, storeUrl: broker.url });
  await broker.stop();
}
if (isSelected("rabbitmq", "redis")) {
  const [broker, store] = [await startRabbitmq(), await startSql("postgres", { own: true })];
  await measureBroker("RabbitMQ", { transportOf: rabbitmq, url: broker.url, storeUrl: store.url });
  await Promise.all([broker.stop(), store.stop()]);
}

/** Returns whether to run `name`: always, unless the command line names only its `alternative`. */
function isSelected(name: string, alternative: string): boolean {
  return process.argv.includes(name) || !process.argv.includes(alternative);
}

async function measureBroker(name: string, direct: Servers): Promise<void> {
  const [plainStarts, fairStarts] = [
    await countFleetStarts(direct, false),
    await countFleetStarts(direct, true),
  ];
  report(`starts of three workers with / without fair, ${name}`, fairStarts / plainStarts);
  if (process.argv.includes("fleet")) return;
  if (isSelected("near", "away")) await measureWaits(name, direct, direct);
  if (!isSelected("away", "near")) return;
  const [brokerProxy, storeProxy] = [
    await startProxy(direct.url),
    await startProxy(direct.storeUrl),
  ];
  await measureWaits(`${name}, ${AWAY}`, direct, {
    ...direct,
    url: brokerProxy.url,
    storeUrl: storeProxy.url,
  });
  await Promise.all([brokerProxy.stop(), storeProxy.stop()]);
}

/**
 * Counts the jobs that three workers start in ten seconds, while one tenant has a backlog and
 * another publishes steadily.
 */
async function countFleetStarts(
  { transportOf, url, storeUrl }: Servers,
  fair: boolean,
): Promise<number> {
  const queue = `fleet-${crypto.randomUUID()}`;
  const publisher = new BabelQueue(transportOf(url), { queue, onEvent() {} });
  await publishBacklog(publisher, BACKLOG);
  let starts = 0;
  const stores = Array.from({ length: 3 }, () => companionAt(storeUrl));
  const workers = stores.map(({ companion }) =>
    new BabelQueue(transportOf(url), {
      queue,
      companion,
      deadLetter: true,
      concurrency: fair ? { max: CONCURRENCY, key: ({ data }) => data.tenant, fair } : CONCURRENCY,
    }).handle(URN, async () => {
      starts++;
      await systemClock.sleep(250);
    })
  );
  const running = workers.map((worker) => worker.run());
  const publishAndCountStarts = async (durationMs: number): Promise<number> => {
    const [startsBefore, untilMs] = [starts, performance.now() + durationMs];
    while (performance.now() < untilMs) {
      await Promise.all([publisher.publish(URN, { tenant: "steady" }), systemClock.sleep(20)]);
    }
    return starts - startsBefore;
  };
  // Give the backlog time to move before counting.
  await publishAndCountStarts(5_000);
  const measuredStarts = await publishAndCountStarts(10_000);
  await Promise.all([...[publisher, ...workers].map((client) => client.close()), ...running]);
  await Promise.all(stores.map((store) => store.close?.()));
  return measuredStarts;
}

async function startProxy(url: string): Promise<{ url: string; stop(): Promise<void> }> {
  const { port } = new URL(url);
  const proxy = await atDistance(Number(port));
  return { url: url.replace(`:${port}`, `:${proxy.port}`), stop: proxy.stop };
}

/**
 * Reports how long the small tenant waits. The publisher connects to `direct`, and the
 * worker to `forWorker`, which are either the same addresses or proxies to them.
 */
async function measureWaits(name: string, direct: Servers, forWorker: Servers): Promise<void> {
  for (const handlerMs of [50, 5]) {
    const rounds: Record<"plainWait" | "fairWait" | "ratio", number>[] = [];
    const runTrial = async (fair: boolean): Promise<{ wait: number; total: number }> => {
      const trial = await startTrial(direct, forWorker, { count: BACKLOG, handlerMs, fair });
      const timings = { wait: await trial.firstWaitMs, total: await trial.totalMs };
      await trial.close();
      return timings;
    };
    while (rounds.length < ROUNDS) {
      const [plain, fair] = [await runTrial(false), await runTrial(true)];
      rounds.push({ plainWait: plain.wait, fairWait: fair.wait, ratio: fair.total / plain.total });
    }
    const medianOf = (figure: keyof typeof rounds[0]): number =>
      median(rounds.map((round) => round[figure]));
    const label = `jobs of ${handlerMs} ms, ${name}`;
    report(`ms of wait without fair, ${label}`, medianOf("plainWait"));
    report(`ms of wait with fair, ${label}`, medianOf("fairWait"));
    report(`total time with / without fair, ${label}`, medianOf("ratio"));
  }

  // With a backlog ten times as large, measure the wait both during the move and after it.
  const trial = await startTrial(direct, forWorker, {
    count: 10 * BACKLOG,
    handlerMs: 50,
    fair: true,
  });
  report(`ms of wait while ${10 * BACKLOG} jobs move, ${name}`, await trial.firstWaitMs);
  // Treat the move as complete once at most one batch is left on the broker.
  while (await trial.countOnBroker() > BATCH_SIZE) await systemClock.sleep(100);
  const waitsMs: number[] = [];
  while (waitsMs.length < WAIT_SAMPLE_COUNT) {
    await systemClock.sleep(170);
    waitsMs.push(await trial.timeSmallJob());
  }
  report(`ms of wait once they have moved, median, ${name}`, median(waitsMs));
  report(`ms of wait once they have moved, longest, ${name}`, Math.max(...waitsMs));
  await trial.close();
}

/** Publishes the backlog and then one job for the small tenant, and starts a worker. */
async function startTrial(
  direct: Servers,
  { transportOf, url, storeUrl }: Servers,
  { count, handlerMs, fair }: { count: number; handlerMs: number; fair: boolean },
): Promise<Trial> {
  const queue = `fair-${crypto.randomUUID()}`;
  const publisher = new BabelQueue(transportOf(direct.url), { queue, onEvent() {} });
  await publishBacklog(publisher, count);
  await publisher.publish(URN, { tenant: "small" });

  const store = companionAt(storeUrl);
  const worker = new BabelQueue(transportOf(url), {
    queue,
    companion: store.companion,
    deadLetter: true,
    concurrency: fair ? { max: CONCURRENCY, key: ({ data }) => data.tenant, fair } : CONCURRENCY,
    // Through the proxy the broker has a second address, so it looks as if two brokers shared the
    // companion. Ignore the resulting warning.
    onEvent(event): void {
      const isWarning = event.type === "warning" && event.code !== "companionShared";
      if (event.level === "error" || isWarning) console.error(describeEvent(event));
    },
  });
  const backlog = countdown(count);
  let smallJobStarted = Promise.withResolvers<void>();
  worker.handle(URN, async ({ tenant }) => {
    if (tenant === "small") smallJobStarted.resolve();
    await new Promise((resolve) => setTimeout(resolve, handlerMs));
    if (tenant === "big") backlog.tick();
  });
  await worker.connect();
  const timeUntil = (event: Promise<unknown>, startMs = performance.now()): Promise<number> =>
    event.then(() => performance.now() - startMs);
  const [total, firstWait] = [timeUntil(backlog.done), timeUntil(smallJobStarted.promise)];
  const running = worker.run();
  return {
    totalMs: total,
    firstWaitMs: firstWait,
    async timeSmallJob(): Promise<number> {
      smallJobStarted = Promise.withResolvers();
      const elapsedMs = timeUntil(smallJobStarted.promise);
      await publisher.publish(URN, { tenant: "small" });
      return await elapsedMs;
    },
    countOnBroker: async () => (await publisher.size()).ready,
    async close(): Promise<void> {
      await Promise.all([worker.close(), publisher.close(), running]);
      await store.close?.();
    },
  };
}

async function publishBacklog(publisher: BabelQueue, count: number): Promise<void> {
  for (let remaining = count; remaining > 0; remaining -= BATCH_SIZE) {
    const length = Math.min(BATCH_SIZE, remaining);
    await publisher.publishMany(
      Array.from({ length }, () => ({ message: URN, data: { tenant: "big" } })),
    );
  }
}
