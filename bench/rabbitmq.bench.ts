/**
 * Measures publishing and the worker on RabbitMQ beside amqplib with its own defaults.
 *
 * @module
 */

import { startRabbitmq } from "../tests/fixtures/brokers/mod.ts";
import { bareConsume, barePublish } from "./rabbitmq_bare.ts";
import { publish, work } from "./rabbitmq_ours.ts";
import { platform, ratioInTurn, report } from "./measure.ts";
import { roundsAndJobs } from "./rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 5_000);
const WINDOW = 100;
const HANDLERS = 50;

const broker = await startRabbitmq();

console.log(`RabbitMQ on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
for (
  const [title, own, bare] of [
    [`publish, ${WINDOW} unconfirmed`, publish(WINDOW), barePublish(WINDOW)],
    [`worker, ${HANDLERS} handlers`, work({ concurrency: HANDLERS }), bareConsume],
    ["worker, 1 handler", work({}), bareConsume],
    ["worker, 1 handler, prefetch 1,000", work({ prefetch: 1_000 }), bareConsume],
  ] as const
) {
  const { url } = broker;
  report(
    `${title} / amqplib`,
    await ratioInTurn(ROUNDS, () => own(url, JOBS), () => bare(url, JOBS)),
  );
}
await broker.stop();
