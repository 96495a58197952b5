/**
 * Runs the shared transport suite against `transports/sqs/` on a real account, with standard and
 * FIFO queues. It registers no test unless `BQ_LIVE_SQS` has a URL such as `sqs://eu-central-1`.
 * Run it with `deno task test:live`.
 *
 * The SDK finds the credentials. They need `sqs:CreateQueue`, `sqs:DeleteQueue` and the transport's
 * permissions, on queues named `bq-live-*`. Each test deletes its own queues, unless the process is
 * interrupted.
 *
 * @module
 * @level live
 */

import assert from "node:assert/strict";
import { type SuiteFeatures, testTransport } from "@bq/core/testing";
import type { QueueSize } from "@bq/core/transport";
import { settleOne } from "../../features/testing/settle_one.ts";
import { envelope } from "../../features/testing/suite/bodies.ts";
import { withTimeout } from "../../features/testing/suite/fixture.ts";
import { bytes } from "../fixtures/bytes.ts";
import { environment, eventually, test } from "../fixtures/harness.ts";
import { QueueFixture } from "../fixtures/queue_fixture.ts";
import { LAG_TIMEOUT_MS, LiveSqsHarness } from "./sqs_harness.ts";

const TEST_TIMEOUT_MS = 600_000;
/** The SDK keeps its connections open. The extra time is for deleting a hung test's queues. */
const OPTIONS = { sanitize: false, timeoutMs: TEST_TIMEOUT_MS + 60_000 };
const FEATURES: SuiteFeatures = {
  versionGate: true,
  binaryBodies: false,
  bodyBytes: 250_000,
  leaseMs: 5_000,
  quietMs: 1_000,
};
const SKIP = {
  "size() counts what waits, what is delayed and what is in flight, where it is offered":
    "it waits only 30 s for a count, so `assertSizeCatchesUp` replaces it",
};
const SKIP_ON_FIFO = {
  ...SKIP,
  "poison without dead-lettering takes the broker's own way":
    "a message that is left to the RedrivePolicy blocks the others of its group",
};

async function assertSizeCatchesUp(harness: LiveSqsHarness): Promise<void> {
  const queue = await harness.queue();
  await new QueueFixture(queue).run(async (fixture) => {
    const transport = await fixture.opened(harness.transport({ leaseMs: TEST_TIMEOUT_MS }));
    const waitForSize = (expected: QueueSize): Promise<void> =>
      eventually(
        async () => assert.deepEqual(await transport.size!(queue), expected),
        { timeoutMs: LAG_TIMEOUT_MS },
      );
    await transport.publish(
      queue,
      ["a", "b"].map((key) => ({ body: bytes(envelope(queue)), key })),
    );
    // A FIFO queue cannot delay an individual message.
    const delayed = transport.capabilities.publishDelay.kind === "native" ? 1 : 0;
    if (delayed > 0) {
      await transport.publish(queue, [{ body: bytes(envelope(queue)), delayMs: TEST_TIMEOUT_MS }]);
    }
    const subscription = await fixture.subscribe(transport);
    const [delivery] = await subscription.receive(1, 30_000);
    await waitForSize({ ready: 1, delayed, inFlight: 1 });
    await settleOne(subscription, delivery!, { kind: "ack" });
    await waitForSize({ ready: 1, delayed, inFlight: 0 });
  });
}

function registerSuite(url: string, fifo: boolean): void {
  const name = `live sqs, ${fifo ? "FIFO" : "standard"}`;
  let harness: LiveSqsHarness;
  // The suite does not close a harness when its setup fails or its test hangs, so clean up here.
  const testAndCleanUp = (title: string, run: () => Promise<void>): void =>
    test(title, async () => {
      harness = new LiveSqsHarness(url, fifo);
      let failures: string[];
      try {
        await withTimeout(run(), "the test", TEST_TIMEOUT_MS);
      } finally {
        failures = await harness.deleteQueues();
        for (const failure of failures) console.error(failure);
      }
      assert.deepEqual(failures, []);
    }, OPTIONS);

  const skip = fifo ? SKIP_ON_FIFO : SKIP;
  testTransport(testAndCleanUp, name, () => harness, { ...FEATURES, skip });
  testAndCleanUp(
    `${name}: size() eventually counts ready, delayed and in-flight messages`,
    () => assertSizeCatchesUp(harness),
  );
}

const url = environment("BQ_LIVE_SQS");
if (url) {
  if (!url.startsWith("sqs://")) {
    throw new Error("Cannot use BQ_LIVE_SQS: it must be a URL such as sqs://eu-central-1");
  }
  for (const fifo of [false, true]) registerSuite(url, fifo);
}
