/**
 * Runs the shared transport suite against `transports/sqs/` on ElasticMQ.
 *
 * @module
 * @level short
 * @portable smoke
 * @slow
 */

import { testTransport } from "@bq/core/testing";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { FEATURES, sqsHarness } from "./harness.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());
const brokerTest: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

testTransport(brokerTest, "sqs", () => sqsHarness(broker()), FEATURES);

testTransport(
  (name, fn) => name.includes("flow:") && brokerTest(name, fn),
  "sqs, FIFO",
  () => sqsHarness(broker(), { fifo: true }),
  FEATURES,
);

// A server that persists its messages sometimes fails to respond to a request, so only the restart
// tests use such a server.
if (!IS_SHORT_RUN) {
  const ignore = await absentSqs({ own: true });
  const persistentBroker = brokerOfFile(ignore, () => startSqs({ own: true }));
  testTransport(
    (name, fn) => name.includes("the broker was restarted") && test(name, fn, { ignore }),
    "sqs",
    () => sqsHarness(persistentBroker()),
    { ...FEATURES, restartBroker: true },
  );
}
