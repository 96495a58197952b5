/**
 * Runs the shared transport suite on `transports/pulsar/`, over WebSocket. The whole suite runs on
 * a Shared subscription, and its `flow:` cases also run on the ordered subscription types.
 *
 * @module
 * @level short
 * @portable smoke
 * @slow
 */

import { testTransport } from "@bq/core/testing";
import { pulsar } from "@bq/pulsar";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { FEATURES, pulsarHarness } from "./harness.ts";

/** Only the long run restarts the broker; the short run shares one. */
const own = !IS_SHORT_RUN;
const ignore = await absentPulsar({ own });
const broker = brokerOfFile(ignore, () => startPulsar({ own }));
/** The timeout allows for Pulsar to restart and to serve its topics again. */
const brokerTest: typeof test = (name, fn, options) =>
  test(name, fn, { timeoutMs: 300_000, ...options, ignore });

testTransport(brokerTest, "pulsar", () => pulsarHarness(broker()), {
  ...FEATURES,
  restartBroker: own,
});

/** The ordered subscription types share their code, so the short run tests only one of them. */
const ORDERED_TYPES = IS_SHORT_RUN
  ? ["KeyShared"] as const
  : ["KeyShared", "Exclusive", "Failover"] as const;

for (const subscriptionType of ORDERED_TYPES) {
  testTransport(
    (name, fn) => {
      if (name.includes("flow:")) brokerTest(name, fn);
    },
    `pulsar, ${subscriptionType}`,
    () => pulsarHarness(broker(), () => pulsar({ url: broker().url, subscriptionType })),
    FEATURES,
  );
}
