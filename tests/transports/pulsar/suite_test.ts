/**
 * The transport suite over WebSocket.
 *
 * @module
 */

import { testTransport } from "@bq/core/testing";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { IS_WHOLE_SUITE, test } from "../../fixtures/harness.ts";
import { FEATURES, pulsarHarness } from "./harness.ts";

const ignore = await absentPulsar({ own: IS_WHOLE_SUITE });
const broker = brokerOfFile(ignore, () => startPulsar({ own: IS_WHOLE_SUITE }));
// A restart of Pulsar, and the time until it serves its topics again.
const run: typeof test = (name, fn, options) =>
  test(name, fn, { timeoutMs: 300_000, ...options, ignore });

testTransport(run, "pulsar", () => pulsarHarness(broker()), FEATURES);
