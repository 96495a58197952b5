/**
 * Runs the transport suite on ElasticMQ.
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
const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

testTransport(run, "sqs", () => sqsHarness(broker()), FEATURES);

testTransport(
  (name, fn) => name.includes("flow:") && run(name, fn),
  "sqs, FIFO",
  () => sqsHarness(broker(), { fifo: true }),
  FEATURES,
);

// A server that stores its messages at times leaves a request unanswered, so only the restarts get one.
if (!IS_SHORT_RUN) {
  const ignore = await absentSqs({ own: true });
  const storing = brokerOfFile(ignore, () => startSqs({ own: true }));
  testTransport(
    (name, fn) => name.includes("the broker was restarted") && test(name, fn, { ignore }),
    "sqs",
    () => sqsHarness(storing()),
    { ...FEATURES, restartBroker: true },
  );
}
