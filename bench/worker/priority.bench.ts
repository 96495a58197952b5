/**
 * Measures what the option `priority` costs, on Redis with 50 empty handlers:
 *
 * - A backlog in only one of two ordered queues, against a plain worker on that queue.
 * - The low queue's backlog while 50 urgent messages arrive each second, against a worker that
 *   consumes the same two queues without an order.
 * - A backlog in both queues, against one BullMQ queue whose jobs have two priorities.
 *
 * The two sides take turns, and each figure is the median ratio of the rounds. Filling the queues
 * is not timed. Pass `loopback` or `away` to measure only one distance.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, type RunOptions } from "@bq/core";
import { redis } from "@bq/redis";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { bullmqWithPriorities } from "../redis/bull.ts";
import { items } from "../support/broker_ours.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { countdown, dataOf, perSecond, URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, COUNT] = roundsAndJobs(7, 30_000);
const CONCURRENCY = 50;
const URGENT_URN = "urn:babel:bench:urgent";
const TRICKLE_INTERVAL_MS = 20;
const ORDERED: RunOptions = { priority: ["high", "low"] };

interface Scenario {
  /** The queues that share the backlog of `COUNT` messages. */
  readonly filled: readonly string[];
  readonly hasTrickle?: boolean;
}

const server = await startRedis();

/** Returns the messages per second at which a worker with `options` drains the backlog. */
async function measureRate(
  workerPort: number,
  { filled, hasTrickle }: Scenario,
  options: RunOptions,
): Promise<number> {
  const connect = (port: number): BabelQueue =>
    new BabelQueue(redis(`redis://127.0.0.1:${port}`), { onEvent() {} });
  const [publisher, bq] = [connect(server.port), connect(workerPort)];
  const countPerQueue = Math.ceil(COUNT / filled.length);
  for (const queue of filled) {
    for (const batch of items(countPerQueue, 500)) {
      await publisher.publishMany(batch.map((item) => ({ ...item, queue })));
    }
  }
  const { done, tick } = countdown(COUNT);
  await bq.handle(URN, tick).handle(URGENT_URN, () => {}).connect();
  const publishUrgent = () => publisher.publish(URGENT_URN, dataOf(0), { queue: "high" });
  const trickle = hasTrickle ? setInterval(publishUrgent, TRICKLE_INTERVAL_MS) : undefined;
  const startMs = performance.now();
  const workerStopped = bq.run({ ...options, concurrency: CONCURRENCY });
  await Promise.race([done, workerStopped]);
  const elapsedMs = performance.now() - startMs;
  clearInterval(trickle);
  await Promise.all([bq.close(), publisher.close(), workerStopped]);
  return perSecond(COUNT, elapsedMs);
}

async function compare(place: string, workerPort: number): Promise<void> {
  const ours = (scenario: Scenario, options: RunOptions) => () =>
    measureRate(workerPort, scenario, options);
  const row = async (title: string, scenario: Scenario, baseline: () => Promise<number>) =>
    report(`${title}, ${place}`, await ratioInTurn(ROUNDS, ours(scenario, ORDERED), baseline));

  for (const queue of ["high", "low"]) {
    const lone = { filled: [queue] };
    await row(`only the ${queue} queue / a plain worker`, lone, ours(lone, { queue }));
  }
  const trickle = { filled: ["low"], hasTrickle: true };
  const unordered = ours(trickle, { queues: ["high", "low"] });
  await row("the low queue and a trickle / a plain worker", trickle, unordered);
  const load = { port: server.port, workerPort, count: COUNT, concurrency: CONCURRENCY, pad: 0 };
  await row("both queues / BullMQ", { filled: ["high", "low"] }, () => bullmqWithPriorities(load));
}

console.log(`Priorities on ${platform}, ${ROUNDS} rounds of ${COUNT} messages`);
if (!process.argv.includes("away")) await compare("on loopback", server.port);
if (!process.argv.includes("loopback")) {
  const proxy = await atDistance(server.port);
  await compare(AWAY, proxy.port);
  await proxy.stop();
}
await server.stop();
