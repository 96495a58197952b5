/**
 * Measures publishing and the worker on RabbitMQ beside amqplib alone.
 *
 * @module
 */

import { startRabbitmq } from "../tests/fixtures/brokers/mod.ts";
import { bareConsume, barePublish } from "./rabbitmq_bare.ts";
import { publishMany, work } from "./rabbitmq_ours.ts";
import { platform, ratioInTurn, report } from "./measure.ts";
import { roundsAndJobs } from "./rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 5_000);
const WINDOW = 100;

const broker = await startRabbitmq();

console.log(`RabbitMQ on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
for (
  const [title, own, bare] of [
    [`publishMany, ${WINDOW} unconfirmed`, publishMany(WINDOW), barePublish(WINDOW)],
    [`worker, ${WINDOW} handlers`, work(WINDOW), bareConsume(WINDOW)],
  ] as const
) {
  const { url } = broker;
  report(
    `${title} / bare amqplib`,
    await ratioInTurn(ROUNDS, () => own(url, JOBS), () => bare(url, JOBS)),
  );
}
await broker.stop();
