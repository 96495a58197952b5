/**
 * The transport suite on a classic queue with pushed messages.
 *
 * @module
 */

import { testTransport } from "@bq/core/testing";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { IS_WHOLE_SUITE, test } from "../../fixtures/harness.ts";
import { FEATURES, rabbitmqHarness } from "./harness.ts";

const ignore = await absentRabbitmq({ own: IS_WHOLE_SUITE });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: IS_WHOLE_SUITE }));
const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

testTransport(run, "rabbitmq", () => rabbitmqHarness(broker()), {
  ...FEATURES,
  restartBroker: true,
});
