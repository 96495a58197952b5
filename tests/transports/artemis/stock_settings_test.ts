/**
 * Tests Artemis with the stock values of the address settings that the tests' broker overrides. A
 * stock broker creates multicast addresses, and deletes an automatically created queue and its
 * address once the queue is empty and unused. It looks for such queues every 30 s.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

const STOCK_SETTINGS = JSON.stringify({
  autoDeleteQueues: true,
  autoDeleteAddresses: true,
  defaultAddressRoutingType: "MULTICAST",
  defaultQueueRoutingType: "MULTICAST",
  maxDeliveryAttempts: 10,
});

test(
  "nothing is lost when the broker deletes unused queues",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { peer, queue } = fixture;
      const [drained, waiting, delayed] = [
        `${queue}.drained`,
        `${queue}.waiting`,
        `${queue}.delayed`,
      ];
      await peer.manage("broker", "addAddressSettings", `${queue}.#`, STOCK_SETTINGS);
      const { bq: publisher } = fixture.client();
      /** Handles one message, so that the queue has had a consumer and is empty again. */
      const useQueue = async (name: string): Promise<void> => {
        await publisher.publish(SAMPLE_URN, {}, { queue: name });
        const { bq } = fixture.client({ queue: name });
        let runs = 0;
        await bq.handle(SAMPLE_URN, () => void runs++).consume({ maxMessages: 1, waitMs: 20_000 });
        await bq.close();
        assert.equal(runs, 1, `'${name}' delivered ${runs} messages`);
      };
      await useQueue(waiting);
      await publisher.publish(SAMPLE_URN, {}, { queue: waiting });
      await useQueue(delayed);
      await publisher.publish(SAMPLE_URN, {}, { queue: delayed, delayMs: 3_600_000 });
      await useQueue(drained);

      await eventually(async () => {
        const names = String(await peer.manage("broker", "getQueueNames", "ANYCAST"));
        assert.ok(!names.includes(drained), "the drained queue still exists");
      }, { timeoutMs: 120_000 });

      assert.equal((await publisher.size(waiting)).ready, 1);
      assert.equal((await publisher.size(delayed)).delayed, 1);
      // The publisher used this queue before the broker deleted it.
      await useQueue(drained);
    }),
  { ignore, timeoutMs: 240_000 },
);
