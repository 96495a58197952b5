/**
 * Tests `diagnose()`, `queues()` and the cost of metrics on Artemis (`transports/artemis/admin/`).
 *
 * A _fault_ is a warning or an error from `diagnose()`. A _scrape_ is one request for a client's
 * Prometheus metrics.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { artemis } from "@bq/artemis";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { assertFaults, faultsOf, MINUTE_AHEAD, withTransports } from "../../findings.ts";
import { withPeer } from "../harness.ts";
import { assertScrapeCost, withCountingProxy } from "../../../fixtures/scrapes.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

test(
  "diagnose() reports clock skew and a low delivery limit, and peek() refuses a cursor",
  withTransports(async (open) => {
    const queue = `q-${crypto.randomUUID()}`;
    const transport = await open(artemis(broker().url));
    await transport.publish(queue, [{ body: bytes("waits") }]);
    const queues = await Array.fromAsync(transport.queues!());
    assert.ok(queues.includes(queue), `'${queue}' is not among ${queues}`);
    // With the test broker's settings and a correct clock, there are no faults.
    assertFaults(await faultsOf(transport, queue));

    // The broker's limit must be above `maxAttempts`, but here both are 5.
    const settings = JSON.stringify({ maxDeliveryAttempts: 5 });
    await withPeer(
      broker().port,
      (peer) => peer.manage("broker", "addAddressSettings", queue, settings),
    );
    const minuteAhead = await open(artemis(broker().url), 60_000);
    assertFaults(
      await faultsOf(minuteAhead, queue, 5),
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
  "diagnose() says that a message can wait for a busy worker, but not as a fault",
  withTransports(async (open) => {
    const transport = await open(artemis(broker().url));

    const findings = await transport.diagnose!({ queues: [], maxAttempts: 3 });

    const notice = findings.find(({ check }) => check === "busyWorker");
    assert.equal(notice?.level, "ok");
    assert.match(notice.message, /can wait until that worker's running handlers finish/);
  }),
  { ignore },
);

test(
  "a scrape sends eight management requests, whatever the size of the backlog",
  () =>
    withCountingProxy(broker().url, /_AMQ_ResourceName/g, async (url, count) => {
      const bq = new BabelQueue(artemis(url));
      const queue = `q-${crypto.randomUUID()}`;
      await bq.publishRaw(`${queue}.dlq`, bytes("dead"));
      // The queue and its dead-letter queue each need one request for the address, and three for
      // the message counts.
      await assertScrapeCost(bq, queue, { count, requests: 8 }).finally(() => bq.close());
    }),
  { ignore },
);
