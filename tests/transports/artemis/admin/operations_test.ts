/**
 * Every operation on Artemis.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../../features/operations/beside_others.ts";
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
testBesideOthers("artemis", () => artemisHarness(broker()), { messages: 240, rounds: 6, ignore });

test(
  "artemis: the source and the typed properties of a dead letter outlast an undo",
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
      const typed = { shard: rhea.types.wrap_long(7), blob: Buffer.of(255, 0), tenant: "acme" };
      const fields = { durable: true, priority: 9, reply_to: "answers", group_id: "g" };
      await peer.send(queue, {
        ...fields,
        body: redrivenBody("a", { queue: "elsewhere" }),
        application_properties: typed,
      });
      await peer.manage(`queue.${queue}`, "sendMessagesToDeadLetterAddress", "");
      await undoAndRedrive(artemis(url), dead, queue, "moved");
      const [back] = await peer.receive(queue) as unknown as [rhea.Message];
      const { shard, blob, tenant } = back.application_properties!;
      assert.deepEqual([back.priority, back.reply_to, back.group_id], [9, "answers", "g"]);
      assert.deepEqual([shard, [...blob], tenant], [7, [255, 0], "acme"]);
    }),
  { ignore },
);
