/**
 * A publisher stands still between two requests, as on Lambda, and the broker closes its idle connections meanwhile.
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

const IDLE_MS = 5_000;
const ignore = await absentKafka();
const broker = brokerOfFile(
  ignore,
  () => startKafka({ conf: [["connections.max.idle.ms", `${IDLE_MS}`]] }),
);

test(
  "the first publish after a freeze is confirmed and stored once, with each client",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });
      const publishers = [{ url: broker().url }, { client }]
        .map((options) => group.client(queue, {}, kafka(options)).bq);
      const publish = () => Promise.all(publishers.map((bq) => bq.publish(SAMPLE_URN, {})));
      await publish();
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2 * IDLE_MS);
      await publish();
      assert.equal((await publishers[0]!.size(queue)).ready, 4);
    }),
  { ignore, timeoutMs: 180_000 },
);
