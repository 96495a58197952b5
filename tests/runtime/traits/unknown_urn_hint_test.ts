/**
 * Tests the hint in the log line of a message without a handler (`runtime/settle/reporter.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { describeEvent } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import { KAFKA, PULSAR, RABBITMQ } from "./brokers.ts";
import { withBroker } from "./fixture.ts";

const CASES = [
  { where: "on Kafka", traits: KAFKA, options: {}, hasHint: true },
  { where: "on Pulsar", traits: PULSAR, options: {}, hasHint: true },
  { where: "on RabbitMQ", traits: RABBITMQ, options: {}, hasHint: false },
  { where: "if it is set", traits: KAFKA, options: { onUnknownUrn: "fail" }, hasHint: false },
] as const;

for (const { where, traits, options, hasHint } of CASES) {
  test(`an unknown URN's log line ${hasHint ? "names" : "omits"} onUnknownUrn ${where}`, () =>
    withBroker(traits, options, async ({ bq, broker, seen, start }) => {
      bq.handle("urn:babel:warehouse:restocked", () => {});
      broker.put(1);
      await start();

      const line = describeEvent(seen.of("unknown_urn")[0]!);
      assert.equal(line.includes(`set 'onUnknownUrn' to "delete"`), hasHint, line);
    }));
}
