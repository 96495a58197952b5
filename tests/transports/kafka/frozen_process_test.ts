/**
 * Tests that the Kafka client adapters (`transports/kafka/clients/`) can publish after their
 * process was _frozen_, as AWS Lambda does between requests. During the freeze, the broker closes
 * the idle connections.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { kafka, platformaticClient } from "@bq/kafka";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { withGroupFixture } from "./group_fixture.ts";

const IDLE_TIMEOUT_MS = 5_000;
const ignore = await absentKafka();
const broker = brokerOfFile(
  ignore,
  () => startKafka({ conf: [["connections.max.idle.ms", `${IDLE_TIMEOUT_MS}`]] }),
);

test(
  "the first publish after a freeze is confirmed and stored once, with each client",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });
      const publishers = [{ url: broker().url }, { client }]
        .map((options) => group.client(queue, {}, kafka(options)).bq);
      const publishWithEach = () => Promise.all(publishers.map((bq) => bq.publish(SAMPLE_URN, {})));
      await publishWithEach();

      // Freeze the process by blocking its event loop.
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2 * IDLE_TIMEOUT_MS);
      await publishWithEach();

      // Two clients have published twice each.
      assert.equal((await publishers[0]!.size(queue)).ready, 4);
    }),
  { ignore, timeoutMs: 180_000 },
);
