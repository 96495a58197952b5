/**
 * Runs the shared transport suite on `transports/rabbitmq/` in its default mode, in which the
 * broker pushes messages from a classic queue.
 *
 * @module
 * @level short
 * @portable smoke
 * @slow
 */

import { testTransport } from "@bq/core/testing";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { FEATURES, rabbitmqHarness } from "./harness.ts";

/** Only the long run restarts the broker; the short run shares one. */
const own = !IS_SHORT_RUN;
const ignore = await absentRabbitmq({ own });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own }));
const brokerTest: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

testTransport(brokerTest, "rabbitmq", () => rabbitmqHarness(broker()), {
  ...FEATURES,
  restartBroker: own,
});
