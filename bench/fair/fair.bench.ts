/**
 * Measures how long a small tenant waits in a fair queue, and what the option costs the big tenant.
 * Arguments choose the setups (`redis`, `rabbitmq`) and the distances (`near`, `away`). With `fleet`, it measures only three workers.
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

const [ROUNDS, COUNT] = roundsAndJobs(1, 5_000);
const SLOTS = 20;
const PAGE = 500;
/** The number of the small tenant's jobs that are timed behind a backlog that has moved. */
const SAMPLES = 9;

/** A broker and a companion, by their URLs. */
interface Servers {
  readonly transportOf: (url: string) => Transport;
  readonly url: string;
  readonly storeUrl: string;
}

/** A backlog of the big tenant, and the worker that has just begun with it. */
interface Scene {
  /** Resolves with the time from the worker's start to the end of the backlog, in milliseconds. */
  readonly total: Promise<number>;
  /** Resolves with the time from the worker's start to that of a job which was behind the backlog. */
  readonly firstWait: Promise<number>;
  /** Publishes a job of the small tenant, and resolves with its wait. */
  wait(): Promise<number>;
  /** Counts the ready messages on the broker alone. */
  onBroker(): Promise<number>;
  close(): Promise<void>;
}

console.log(`Fair queues on ${platform}`);
if (isChosen("redis", "rabbitmq")) {
  const broker = await startRedis({ own: true });
  await measure("Redis", { transportOf: redis, url: broker.url, storeUrl: broker.url });
  await broker.stop();
}
if (isChosen("rabbitmq", "redis")) {
  const [broker, store] = [await startRabbitmq(), await startSql("postgres", { own: true })];
  await measure("RabbitMQ", { transportOf: rabbitmq, url: broker.url, storeUrl: store.url });
  await Promise.all([broker.stop(), store.stop()]);
}

function isChosen(name: string, other: string): boolean {
  return process.argv.includes(name) || !process.argv.includes(other);
}

async function measure(name: string, near: Servers): Promise<void> {
  const [plain, fair] = [await startsOfFleet(near, false), await startsOfFleet(near, true)];
  report(`starts of three workers with / without fair, ${name}`, fair / plain);
  if (process.argv.includes("fleet")) return;
  if (isChosen("near", "away")) await measureAt(name, near, near);
  if (!isChosen("away", "near")) return;
  const [broker, store] = [await distantOf(near.url), await distantOf(near.storeUrl)];
  await measureAt(`${name}, ${AWAY}`, near, { ...near, url: broker.url, storeUrl: store.url });
  await Promise.all([broker.stop(), store.stop()]);
}

/** Counts the starts of three workers in ten seconds, with a backlog and a steady tenant. */
async function startsOfFleet(
  { transportOf, url, storeUrl }: Servers,
  fair: boolean,
): Promise<number> {
  const queue = `fleet-${crypto.randomUUID()}`;
  const publisher = new BabelQueue(transportOf(url), { queue, onEvent() {} });
  await publishBacklog(publisher, COUNT);
  let starts = 0;
  const stores = Array.from({ length: 3 }, () => companionAt(storeUrl));
  const workers = stores.map(({ companion }) =>
    new BabelQueue(transportOf(url), {
      queue,
      companion,
      deadLetter: true,
      concurrency: fair ? { max: SLOTS, key: ({ data }) => data.tenant, fair } : SLOTS,
    }).handle(URN, async () => {
      starts++;
      await systemClock.sleep(250);
    })
  );
  const running = workers.map((worker) => worker.run());
  const startsIn = async (ms: number): Promise<number> => {
    const [before, untilMs] = [starts, performance.now() + ms];
    while (performance.now() < untilMs) {
      await Promise.all([publisher.publish(URN, { tenant: "steady" }), systemClock.sleep(20)]);
    }
    return starts - before;
  };
  // The backlog moves first.
  await startsIn(5_000);
  const counted = await startsIn(10_000);
  await Promise.all([...[publisher, ...workers].map((one) => one.close()), ...running]);
  await Promise.all(stores.map((store) => store.close?.()));
  return counted;
}

async function distantOf(url: string): Promise<{ url: string; stop(): Promise<void> }> {
  const { port } = new URL(url);
  const distant = await atDistance(Number(port));
  return { url: url.replace(`:${port}`, `:${distant.port}`), stop: distant.stop };
}

async function measureAt(name: string, near: Servers, ofWorker: Servers): Promise<void> {
  for (const handlerMs of [50, 5]) {
    const rounds: Record<"plainWait" | "fairWait" | "ratio", number>[] = [];
    const play = async (fair: boolean): Promise<{ wait: number; total: number }> => {
      const scene = await begin(near, ofWorker, { count: COUNT, handlerMs, fair });
      const figures = { wait: await scene.firstWait, total: await scene.total };
      await scene.close();
      return figures;
    };
    while (rounds.length < ROUNDS) {
      const [plain, fair] = [await play(false), await play(true)];
      rounds.push({ plainWait: plain.wait, fairWait: fair.wait, ratio: fair.total / plain.total });
    }
    const of = (figure: keyof typeof rounds[0]): number => median(rounds.map((one) => one[figure]));
    const where = `jobs of ${handlerMs} ms, ${name}`;
    report(`ms of wait without fair, ${where}`, of("plainWait"));
    report(`ms of wait with fair, ${where}`, of("fairWait"));
    report(`total time with / without fair, ${where}`, of("ratio"));
  }

  const scene = await begin(near, ofWorker, { count: 10 * COUNT, handlerMs: 50, fair: true });
  report(`ms of wait while ${10 * COUNT} jobs move, ${name}`, await scene.firstWait);
  while (await scene.onBroker() > PAGE) await systemClock.sleep(100);
  const waits: number[] = [];
  while (waits.length < SAMPLES) {
    await systemClock.sleep(170);
    waits.push(await scene.wait());
  }
  report(`ms of wait once they have moved, median, ${name}`, median(waits));
  report(`ms of wait once they have moved, longest, ${name}`, Math.max(...waits));
  await scene.close();
}

async function begin(
  near: Servers,
  { transportOf, url, storeUrl }: Servers,
  { count, handlerMs, fair }: { count: number; handlerMs: number; fair: boolean },
): Promise<Scene> {
  const queue = `fair-${crypto.randomUUID()}`;
  const publisher = new BabelQueue(transportOf(near.url), { queue, onEvent() {} });
  await publishBacklog(publisher, count);
  await publisher.publish(URN, { tenant: "small" });

  const store = companionAt(storeUrl);
  const worker = new BabelQueue(transportOf(url), {
    queue,
    companion: store.companion,
    deadLetter: true,
    concurrency: fair ? { max: SLOTS, key: ({ data }) => data.tenant, fair } : SLOTS,
    // The proxy gives one broker a second address, which looks like a second broker.
    onEvent(event): void {
      const isWarning = event.type === "warning" && event.code !== "companionShared";
      if (event.level === "error" || isWarning) console.error(describeEvent(event));
    },
  });
  const big = countdown(count);
  let small = Promise.withResolvers<void>();
  worker.handle(URN, async ({ tenant }) => {
    if (tenant === "small") small.resolve();
    await new Promise((resolve) => setTimeout(resolve, handlerMs));
    if (tenant === "big") big.tick();
  });
  await worker.connect();
  const timeOf = (end: Promise<unknown>, sinceMs = performance.now()): Promise<number> =>
    end.then(() => performance.now() - sinceMs);
  const [total, firstWait] = [timeOf(big.done), timeOf(small.promise)];
  const running = worker.run();
  return {
    total,
    firstWait,
    async wait(): Promise<number> {
      small = Promise.withResolvers();
      const wait = timeOf(small.promise);
      await publisher.publish(URN, { tenant: "small" });
      return await wait;
    },
    onBroker: async () => (await publisher.size()).ready,
    async close(): Promise<void> {
      await Promise.all([worker.close(), publisher.close(), running]);
      await store.close?.();
    },
  };
}

async function publishBacklog(publisher: BabelQueue, count: number): Promise<void> {
  for (let left = count; left > 0; left -= PAGE) {
    const length = Math.min(PAGE, left);
    await publisher.publishMany(
      Array.from({ length }, () => ({ message: URN, data: { tenant: "big" } })),
    );
  }
}
