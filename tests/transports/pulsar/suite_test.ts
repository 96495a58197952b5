/**
 * The transport suite over WebSocket.
 *
 * @module
 */

import { testTransport } from "@bq/core/testing";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { FEATURES, pulsarHarness } from "./harness.ts";

/** Only the long run restarts the broker; the short run shares one. */
const own = !IS_SHORT_RUN;
const ignore = await absentPulsar({ own });
const broker = brokerOfFile(ignore, () => startPulsar({ own }));
// A restart of Pulsar, and the time until it serves its topics again.
const run: typeof test = (name, fn, options) =>
  test(name, fn, { timeoutMs: 300_000, ...options, ignore });

testTransport(run, "pulsar", () => pulsarHarness(broker()), { ...FEATURES, restartBroker: own });
