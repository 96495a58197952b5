/**
 * Runs the shared transport test suite (`testTransport`) for `transports/artemis/` on a real
 * broker.
 *
 * @module
 * @level short
 * @portable smoke
 * @slow
 */

import { testTransport } from "@bq/core/testing";
import { artemisHarness, FEATURES } from "./harness.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { IS_SHORT_RUN, test } from "../../fixtures/harness.ts";

/** The long run restarts the broker, so it needs its own. The short run shares a broker. */
const own = !IS_SHORT_RUN;
const ignore = await absentArtemis({ own });
const broker = brokerOfFile(ignore, () => startArtemis({ own }));
const register: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

testTransport(register, "artemis", () => artemisHarness(broker()), {
  ...FEATURES,
  restartBroker: own,
});
