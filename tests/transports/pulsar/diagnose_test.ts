/**
 * The checks of `diagnose`.
 *
 * @module
 * @level short
 */

import { transportFromUrl } from "@bq/pulsar";
import { bytes } from "../../fixtures/bytes.ts";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertFaults, faultsOf, MINUTE_AHEAD, withTransports } from "../findings.ts";

const ignore = await absentPulsar();
const broker = brokerOfFile(ignore, () => startPulsar());

test(
  "diagnose() names a missing topic, one that keeps nothing, and another subscription",
  withTransports(async (open) => {
    const queue = `q-${crypto.randomUUID()}`;
    const transport = await open(transportFromUrl(broker().url));
    assertFaults(await faultsOf(transport, queue), /^warning subscription: .*does not exist/);
    await transport.publish(queue, [{ body: bytes("waits") }]);
    assertFaults(
      await faultsOf(transport, queue),
      /^error subscription: .*no retention policy.*starting a worker/,
    );
    const { signal: receiving } = new AbortController();
    await (await transport.subscribe(queue, { prefetch: 1, receiving, lost: () => {} })).close();
    assertFaults(await faultsOf(transport, queue));
    const other = await open(transportFromUrl(`${broker().url}?subscription=other`), 60_000);
    assertFaults(
      await faultsOf(other, queue),
      MINUTE_AHEAD,
      /no subscription 'other' \(existing subscriptions: babelqueue\)/,
    );
    // Another SDK writes a dead letter, and creates no subscription for it.
    await transport.publish(`${queue}.dlq`, [{ body: bytes("failed") }]);
    assertFaults(
      await faultsOf(transport, queue),
      /^error deadLetterQueue: .*create the subscription 'babelqueue' on the topic, starting at the earliest/,
    );
  }),
  { ignore },
);
