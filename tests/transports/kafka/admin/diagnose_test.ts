/**
 * The checks of `diagnose`, and a cursor over partitions and tiers.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createTopics, transportFromUrl } from "@bq/kafka";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { assertFaults, faultsOf, withTransports } from "../../findings.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

test(
  "diagnose() names missing and unknown tiers, and a cursor spans partitions and tiers",
  withTransports(async (open) => {
    const prefix = `p${crypto.randomUUID()}.`;
    const { url } = broker();
    await createTopics({ url, prefix, retryTiersMs: [60_000] }, ["orders"], { partitions: 2 });
    const tool = (query: string) => open(transportFromUrl(`${url}?prefix=${prefix}${query}`));
    const right = await tool("&tiers=60000");
    assertFaults(await faultsOf(right, "orders"));
    assert.deepEqual((await Array.fromAsync(right.queues!())).sort(), ["orders", "orders.dlq"]);
    assertFaults(
      await faultsOf(right, "mail"),
      /^error topics: .*mail' does not/,
      /^error topics: .*retry\.1' does not/,
      /^error deadLetterQueue/,
    );
    const none = await tool("");
    assertFaults(await faultsOf(none, "orders"), /^warning topics: .*retry\.1' is a retry tier/);
    const more = await tool("&tiers=60000,999999999");
    assertFaults(
      await faultsOf(more, "orders"),
      /^error topics: .*retry\.2' does not/,
      /^error topics: .*; raise retention\.ms$/,
    );

    await right.publish(
      "orders",
      [..."abcdef"].map((key, n) => ({ body: bytes(key), key, delayMs: n < 4 ? 0 : 60_000 })),
    );
    const ids: unknown[] = [];
    for (let from = {};;) {
      const [next] = await Array.fromAsync(right.peek!("orders", { max: 1, ...from }));
      if (next === undefined) break;
      assert.deepEqual(next.key, next.body);
      assert.ok(next.enqueuedAtMs! > 0);
      assert.ok(ids.push(next.id) <= 6);
      from = { after: next.cursor };
    }
    assert.equal(new Set(ids).size, 6);
  }),
  { ignore },
);
