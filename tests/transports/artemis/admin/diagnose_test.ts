/**
 * The checks of `diagnose`, the list of queues, and the refusal of a cursor.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { transportFromUrl } from "@bq/artemis";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { assertFaults, faultsOf, MINUTE_AHEAD, withTransports } from "../../findings.ts";
import { withPeer } from "../harness.ts";
import { assertScrapeCost, withCountingProxy } from "../../../fixtures/scrapes.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

test(
  "diagnose() names the clock and the delivery limit, and peek() refuses a cursor",
  withTransports(async (open) => {
    const queue = `q-${crypto.randomUUID()}`;
    const transport = await open(transportFromUrl(broker().url));
    await transport.publish(queue, [{ body: bytes("waits") }]);
    assert.ok((await Array.fromAsync(transport.queues!())).includes(queue));
    assertFaults(await faultsOf(transport, queue));
    const settings = JSON.stringify({ maxDeliveryAttempts: 5 });
    await withPeer(
      broker().port,
      (peer) => peer.manage("broker", "addAddressSettings", queue, settings),
    );
    const ahead = await open(transportFromUrl(broker().url), 60_000);
    assertFaults(
      await faultsOf(ahead, queue, 5),
      MINUTE_AHEAD,
      /deliveryLimit: .*max-delivery-attempts above 5/,
    );
    await assert.rejects(Array.fromAsync(transport.peek(queue, { after: "1" })), {
      code: "unsupported",
    });
  }),
  { ignore },
);

test(
  "a scrape is eight management messages, whatever the backlog",
  () =>
    withCountingProxy(broker().url, /_AMQ_ResourceName/g, async (url, count) => {
      const bq = new BabelQueue(transportFromUrl(url));
      const queue = `q-${crypto.randomUUID()}`;
      await bq.publishRaw(`${queue}.dlq`, bytes("dead"));
      await assertScrapeCost(bq, queue, { count, requests: 8 }).finally(() => bq.close());
    }),
  { ignore },
);
