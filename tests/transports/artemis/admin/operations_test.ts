/**
 * Runs the shared tests of `@bq/core/operations` on `transports/artemis/`, and tests that an undo
 * preserves AMQP metadata.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../../features/operations/concurrent_operations.ts";
import { testErasure } from "../../../features/operations/erasure_on_broker.ts";
import { testOperations, undoAndRedrive } from "../../../features/operations/on_broker.ts";
import { redrivenBody } from "../../../features/operations/records.ts";
import { Buffer } from "node:buffer";
import { artemis } from "@bq/artemis";
import rhea from "rhea";
import { test } from "../../../fixtures/harness.ts";
import { withFixture } from "../fixture.ts";
import { artemisHarness } from "../harness.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

testOperations("artemis", () => artemisHarness(broker()), ignore);
testErasure("artemis", () => artemisHarness(broker()), {
  removes: "deadLetters",
  delays: true,
  ignore,
});
testBesideOthers("artemis", () => artemisHarness(broker()), { messages: 240, rounds: 6, ignore });

test(
  "artemis: a dead letter keeps its source queue and typed properties through an undo and a redrive",
  () =>
    withFixture(broker().url, async ({ url, peer, queue, dead }) => {
      await peer.manage(
        "broker",
        "createQueue",
        JSON.stringify({ name: dead, "routing-type": "ANYCAST" }),
      );
      await peer.manage(
        "broker",
        "addAddressSettings",
        queue,
        JSON.stringify({ deadLetterAddress: dead }),
      );

      // The broker itself dead-letters the message. The body names another queue, so only the
      // broker's metadata identifies the source.
      const typedProperties = {
        shard: rhea.types.wrap_long(7),
        blob: Buffer.of(255, 0),
        tenant: "acme",
      };
      const fields = { durable: true, priority: 9, reply_to: "answers", group_id: "g" };
      await peer.send(queue, {
        ...fields,
        body: redrivenBody("a", { queue: "elsewhere" }),
        application_properties: typedProperties,
      });
      await peer.manage(`queue.${queue}`, "sendMessagesToDeadLetterAddress", "");

      await undoAndRedrive(artemis(url), dead, queue, "moved");
      const [redriven] = await peer.receive(queue) as unknown as [rhea.Message];
      const { shard, blob, tenant } = redriven.application_properties!;
      assert.equal(redriven.priority, 9);
      assert.equal(redriven.reply_to, "answers");
      assert.equal(redriven.group_id, "g");
      assert.deepEqual({ shard, blob: [...blob], tenant }, {
        shard: 7,
        blob: [255, 0],
        tenant: "acme",
      });
    }),
  { ignore },
);
