/**
 * Tests retries on a full Artemis address (`transports/artemis/publisher.ts` and
 * `runtime/settle/full_queue.ts`).
 *
 * A delayed retry normally publishes a copy of the message. Here the original alone fills the
 * address, so the worker must keep the message and run the remaining attempts itself.
 *
 * @module
 * @level long
 */

import { artemis } from "@bq/artemis";
import { BabelQueue } from "@bq/core";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertRetriesInWorker } from "../full_queue.ts";
import { withPeer } from "./harness.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

for (const policy of ["FAIL", "BLOCK"]) {
  test(
    `a message that fills its address is retried in the worker if address-full-policy is ${policy}`,
    async () => {
      const { port, url } = broker();
      const queue = `orders${policy}`;
      const settings = { maxSizeMessages: 1, maxSizeBytes: -1, addressFullMessagePolicy: policy };
      await withPeer(
        port,
        (peer) => peer.manage("broker", "addAddressSettings", queue, JSON.stringify(settings)),
      );
      const publisher = new BabelQueue(artemis(url), { queue });
      await publisher.publish(SAMPLE_URN, {}).finally(() => publisher.close());
      await assertRetriesInWorker(artemis(url), queue, /full|no credit/);
    },
    { ignore },
  );
}
