/**
 * Retries on an address that is full.
 *
 * @module
 * @level long
 */

import { transportFromUrl } from "@bq/artemis";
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
    `under ${policy}, a message that fills its address gets its attempts in the worker`,
    async () => {
      const { port, url } = broker();
      const queue = `orders${policy}`;
      const settings = { maxSizeMessages: 1, maxSizeBytes: -1, addressFullMessagePolicy: policy };
      await withPeer(
        port,
        (peer) => peer.manage("broker", "addAddressSettings", queue, JSON.stringify(settings)),
      );
      const filler = new BabelQueue(transportFromUrl(url), { queue });
      await filler.publish(SAMPLE_URN, {}).finally(() => filler.close());
      await assertRetriesInWorker(transportFromUrl(url), queue, /full|no credit/);
    },
    { ignore },
  );
}
