/**
 * Runs the transport suite on ElasticMQ.
 *
 * @module
 */

import { testTransport } from "@bq/core/testing";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { IS_WHOLE_SUITE, test } from "../../fixtures/harness.ts";
import { FEATURES, sqsHarness } from "./harness.ts";

const ignore = await absentSqs({ own: IS_WHOLE_SUITE });
const broker = brokerOfFile(ignore, () => startSqs({ own: IS_WHOLE_SUITE }));
const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

testTransport(run, "sqs", () => sqsHarness(broker()), { ...FEATURES, restartBroker: true });
