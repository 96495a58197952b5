/**
 * Runs the Kafka programs in `examples/` against a real broker, and checks what they print.
 *
 * @module
 * @level short
 */

import { exampleTests } from "../../fixtures/examples.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { uniqueName } from "./fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

exampleTests({
  name: "Kafka",
  files: "kafka",
  ignore,
  url: () => broker().url,
  queue: uniqueName,
  prints: [/order 1042, attempt 1/, /order 3, attempt 2/, /reminded of order 1042/],
  omits: /check:/,
});
