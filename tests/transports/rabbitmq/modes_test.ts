/**
 * Runs the shared transport suite on `transports/rabbitmq/` in two more modes: polling with
 * `receive: "get"`, and quorum queues.
 *
 * @module
 * @level long
 */

import { testTransport } from "@bq/core/testing";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { quickFeatures, rabbitmqHarness } from "./harness.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const brokerTest: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });
const features = quickFeatures();

testTransport(
  brokerTest,
  "rabbitmq, get",
  () => rabbitmqHarness(broker(), { receive: "get" }),
  features,
);

testTransport(
  brokerTest,
  "rabbitmq, quorum",
  () => rabbitmqHarness(broker(), { arguments: { "x-queue-type": "quorum" } }),
  features,
);
