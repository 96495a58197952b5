/**
 * Runs the shared transport suite on `transports/rabbitmq/`, with a broker whose default queue type
 * is quorum.
 *
 * @module
 * @level long
 */

import { testTransport } from "@bq/core/testing";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { FEATURES, rabbitmqHarness } from "./harness.ts";

const conf = ["default_queue_type = quorum"];
const ignore = await absentRabbitmq({ conf });
const broker = brokerOfFile(ignore, () => startRabbitmq({ conf }));
const brokerTest: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

testTransport(brokerTest, "rabbitmq, default quorum", () => rabbitmqHarness(broker()), {
  ...FEATURES,
  restartBroker: true,
});
