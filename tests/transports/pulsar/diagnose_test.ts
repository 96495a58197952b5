/**
 * Tests `transports/pulsar/admin/diagnose.ts` on a real broker.
 *
 * A _fault_ is a warning or an error from `diagnose()`. Without a pattern, `assertFaults` asserts
 * that there are no faults.
 *
 * @module
 * @level short
 */

import { pulsar } from "@bq/pulsar";
import { bytes } from "../../fixtures/bytes.ts";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertFaults, faultsOf, MINUTE_AHEAD, withTransports } from "../findings.ts";

const ignore = await absentPulsar();
const broker = brokerOfFile(ignore, () => startPulsar());

test(
  "diagnose() reports a missing topic, a topic that discards messages, and a wrong subscription name",
  withTransports(async (open) => {
    const queue = `q-${crypto.randomUUID()}`;
    const transport = await open(pulsar(broker().url));
    assertFaults(await faultsOf(transport, queue), /^warning subscription: .*does not exist/);

    // This publisher creates the topic, but no subscription that would keep the message.
    const publisher = await open(pulsar(broker().url, { initialPosition: "latest" }));
    await publisher.publish(queue, [{ body: bytes("waits") }]);
    assertFaults(
      await faultsOf(transport, queue),
      /^error subscription: .*no retention policy.*starting a worker/,
    );

    // Subscribing once creates the subscription.
    const { signal: receiving } = new AbortController();
    await (await transport.subscribe(queue, { prefetch: 1, receiving, lost: () => {} })).close();
    assertFaults(await faultsOf(transport, queue));

    // This client uses another subscription name, and its clock is a minute ahead.
    const other = await open(pulsar(`${broker().url}?subscription=other`), 60_000);
    assertFaults(
      await faultsOf(other, queue),
      MINUTE_AHEAD,
      /no subscription 'other' \(existing subscriptions: babelqueue\)/,
    );

    // Another SDK writes a dead letter, and creates no subscription for it.
    await publisher.publish(`${queue}.dlq`, [{ body: bytes("failed") }]);
    assertFaults(
      await faultsOf(transport, queue),
      /^error deadLetterQueue: .*create the subscription 'babelqueue' on the topic, starting at the earliest/,
    );
  }),
  { ignore },
);
