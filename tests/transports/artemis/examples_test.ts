/**
 * Runs `examples/artemis_producer.ts` and `examples/artemis_worker.ts` on a real broker, and checks
 * their output.
 *
 * @module
 * @level short
 */

import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { exampleTests } from "../../fixtures/examples.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

exampleTests({
  name: "Artemis",
  files: "artemis",
  ignore,
  url: () => broker().url,
  queue: freshQueue,
  prints: [/order 1042, attempt 1/, /reminded acme of order 1042/],
});
