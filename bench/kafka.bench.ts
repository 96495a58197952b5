/**
 * Measures publishing and the worker on Kafka beside kafkajs alone.
 *
 * @module
 */

import { startKafka } from "../tests/fixtures/brokers/mod.ts";
import {
  consumeBare,
  consumeOurs,
  type KafkaLoad,
  produceBare,
  produceOurs,
} from "./kafka_load.ts";
import { platform, ratioInTurn, report } from "./measure.ts";
import { roundsAndJobs } from "./rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 10_000);

const broker = await startKafka();
const many: KafkaLoad = { port: broker.port, count: JOBS, batch: 100, partitions: 3 };
const few: KafkaLoad = { ...many, count: JOBS / 5 };

console.log(`Kafka on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
report(
  "produce, 100 calls at a time / one kafkajs call of 100",
  await ratioInTurn(ROUNDS, () => produceOurs(many), () => produceBare(many)),
);
report(
  "consume and commit each / bare kafkajs",
  await ratioInTurn(ROUNDS, () => consumeOurs(few), () => consumeBare(few)),
);
await broker.stop();
