/**
 * Measures publishing and the worker on Kafka beside kafkajs, each side with its default options.
 *
 * @module
 */

import { startKafka } from "../../tests/fixtures/brokers/mod.ts";
import { freePort } from "../../tests/fixtures/brokers/port.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import {
  type Backlog,
  consumeBare,
  consumeOurs,
  filledTopic,
  type KafkaLoad,
  produceBare,
  produceOurs,
} from "./load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 20_000);

const port = await freePort();
const proxy = await atDistance(port);
const broker = await startKafka({ proxied: { port, proxyPort: proxy.port } });
const load: KafkaLoad = { port: broker.port, count: JOBS, batch: 100, partitions: 3 };
const half: KafkaLoad = { ...load, count: JOBS / 2 };
const empty: Backlog = { ...load, topic: await filledTopic(load), handlerMs: 0 };
const slow: Backlog = { ...empty, count: JOBS / 10, handlerMs: 5 };

console.log(`Kafka on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
report(
  "produce, 100 calls at a time / one kafkajs call of 100",
  await ratioInTurn(ROUNDS, () => produceOurs(half), () => produceBare(half)),
);
report(
  "worker, empty handlers / kafkajs eachMessage",
  await ratioInTurn(ROUNDS, () => consumeOurs(empty), () => consumeBare(empty)),
);
report(
  "worker, order by key, 50 handlers of 5 ms / kafkajs with 3",
  await ratioInTurn(
    ROUNDS,
    () => consumeOurs(slow, { order: "key" }),
    () => consumeBare({ ...slow, count: slow.count / 5 }),
  ),
);
const farHalf: KafkaLoad = { ...half, port: proxy.port };
report(
  `produce, 100 calls at a time, ${AWAY} / one kafkajs call of 100`,
  await ratioInTurn(ROUNDS, () => produceOurs(farHalf), () => produceBare(farHalf)),
);
const far: Backlog = { ...empty, port: proxy.port };
report(
  `worker, empty handlers / kafkajs eachMessage, ${AWAY}`,
  await ratioInTurn(ROUNDS, () => consumeOurs(far), () => consumeBare(far)),
);
const tenSlow: Backlog = {
  ...slow,
  topic: await filledTopic({ ...slow, partitions: 10 }),
  count: slow.count * 3 / 4,
};
report(
  `worker, 10 handlers of 5 ms, ${AWAY} / at no distance`,
  await ratioInTurn(
    ROUNDS,
    () => consumeOurs({ ...tenSlow, port: far.port }, {}, 10),
    () => consumeOurs(tenSlow, {}, 10),
  ),
);
await proxy.stop();
await broker.stop();
