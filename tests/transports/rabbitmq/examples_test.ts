/**
 * Runs `examples/rabbitmq_producer.ts` and `examples/rabbitmq_worker.ts` against a real broker.
 *
 * @module
 * @level short
 */

import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { exampleTests } from "../../fixtures/examples.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

exampleTests({
  name: "RabbitMQ",
  files: "rabbitmq",
  ignore,
  // amqplib needs only network permission, and the examples take their settings as arguments.
  needs: [],
  url: () => broker().url,
  queue: freshQueue,
  prints: [/order 1042, attempt 2/, /reminded of order 1042/],
});
