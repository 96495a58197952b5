/**
 * Tests `diagnose.ts` and the cursor of `peek.ts` (`transports/kafka/admin/`) on a real broker.
 *
 * A _tier_ is a topic, `<queue>.retry.<n>`, in which delayed records wait. A _fault_ is a warning
 * or an error that `diagnose()` reports.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createTopics, kafka } from "@bq/kafka";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { assertFaults, faultsOf, withTransports } from "../../findings.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

test(
  "diagnose() reports missing and unconfigured tiers, and peek() pages across partitions and tiers",
  withTransports(async (open) => {
    const prefix = `p${crypto.randomUUID()}.`;
    const { url } = broker();
    await createTopics({ url, prefix, retryTiersMs: [60_000] }, ["orders"], { partitions: 2 });
    const openWith = (query: string) => open(kafka(`${url}?prefix=${prefix}${query}`));

    // This transport is configured with the one tier that exists.
    const transport = await openWith("&tiers=60000");
    assertFaults(await faultsOf(transport, "orders"));
    assert.deepEqual((await Array.fromAsync(transport.queues!())).sort(), ["orders", "orders.dlq"]);

    // No topics were created for "mail". A worker would create the dead-letter topic itself.
    assertFaults(
      await faultsOf(transport, "mail"),
      /^error topics: .*mail' does not/,
      /^error topics: .*retry\.1' does not/,
    );

    const withoutTiers = await openWith("");
    assertFaults(
      await faultsOf(withoutTiers, "orders"),
      /^warning topics: .*retry\.1' is a retry tier/,
    );

    // The second tier does not exist, and its delay exceeds the first tier's retention.
    const withExtraTier = await openWith("&tiers=60000,999999999");
    assertFaults(
      await faultsOf(withExtraTier, "orders"),
      /^error topics: .*retry\.2' does not/,
      /^error topics: .*; raise retention\.ms$/,
    );

    // Page through four ready and two delayed messages, one message per peek.
    await transport.publish(
      "orders",
      [..."abcdef"].map((key, n) => ({ body: bytes(key), key, delayMs: n < 4 ? 0 : 60_000 })),
    );
    const ids: unknown[] = [];
    let from = {};
    while (true) {
      const [message] = await Array.fromAsync(transport.peek!("orders", { max: 1, ...from }));
      if (message === undefined) break;
      assert.deepEqual(message.key, message.body);
      assert.ok(message.enqueuedAtMs! > 0, `enqueuedAtMs is ${message.enqueuedAtMs}`);
      ids.push(message.id);
      assert.ok(ids.length <= 6, `peek() returned too many messages: ${ids}`);
      from = { after: message.cursor };
    }
    assert.equal(new Set(ids).size, 6);
  }),
  { ignore },
);
