/**
 * Every operation on the Service Bus peer.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { testBesideOthers } from "../../features/operations/beside_others.ts";
import { testOperations } from "../../features/operations/on_broker.ts";
import { exportMessages, planDrop, planImport, planRedrive, search } from "@bq/core/operations";
import { redrivenBody } from "../../features/operations/records.ts";
import { test } from "../../fixtures/harness.ts";
import { redrive } from "@bq/core/redrive";
import { assertFaults } from "../findings.ts";
import { withFixture } from "./fixture.ts";
import { peerHarness } from "./harness.ts";
import { absentPeer, startPeer } from "./peer/mod.ts";

const ignore = absentPeer();
const peer = brokerOfFile(ignore, () => startPeer());

testOperations("service bus", () => peerHarness(peer(), false), ignore);
testBesideOthers("service bus", () => peerHarness(peer(), false), {
  messages: 120,
  rounds: 6,
  ignore,
});

test(
  "service bus: an undo keeps typed properties, and the sub-queue tells cause and source",
  () =>
    withFixture(peer().url, async (fixture) => {
      const { queue, subQueue } = fixture;
      const fields = { reply_to: "answers", application_properties: { shard: 7, urgent: true } };
      await fixture.store(redrivenBody("a", { queue: "elsewhere" }), fields);
      const { bq } = fixture.client();
      const kept: string[] = [];
      await (await planDrop(bq, queue, { keep: (lines) => kept.push(...lines) })).apply();
      await (await planImport(bq, () => kept)).apply();
      assert.deepEqual(await Array.fromAsync(exportMessages(bq, queue)), kept);
      const { replyTo, applicationProperties } = JSON.parse(kept[0]!).native.value;
      assert.deepEqual([replyTo, applicationProperties], [
        "answers",
        fields.application_properties,
      ]);

      const receiving = new AbortController().signal;
      const subscription = await bq.transport.subscribe(queue, {
        prefetch: 1,
        receiving,
        lost() {},
      });
      const [delivery] = await subscription.receive(1, 60_000);
      const settlement = {
        kind: "deadLetterNatively",
        reason: "Refused",
        description: "no stock",
      } as const;
      await subscription.settle([{ delivery: delivery!, settlement }])[0];
      await subscription.close();
      const [found] = await Array.fromAsync(search(bq, subQueue));
      assert.deepEqual([found!.deadLetter?.reason, found!.deadLetter?.error], [
        "Refused",
        "no stock",
      ]);
      const plan = await planRedrive(bq, subQueue);
      assert.deepEqual([plan.targets, (await plan.apply()).done], [{ [queue]: 1 }, 1]);
    }),
  { ignore },
);

test(
  "service bus: a look at a partitioned entity warns once, and a plan names the reach of a topic",
  () =>
    withFixture(peer().url, async (fixture) => {
      const { bq, seen } = fixture.client();
      const warnings = (): string[] => seen.of("warning").map(({ message }) => message);
      await fixture.store(redrivenBody("a"));
      assert.match(
        (await planDrop(bq, fixture.queue)).notes.join(),
        /all the topic's subscriptions/,
      );
      assert.deepEqual(warnings(), []);
      await fixture.call("configure", fixture.queue, { partitioned: true });
      for (const id of ["b", "c"]) await fixture.store(redrivenBody(id));
      assert.equal((await Array.fromAsync(exportMessages(bq, fixture.queue))).length, 3);
      assertFaults(warnings(), /is partitioned, .* can miss messages/);
    }),
  { ignore },
);

test(
  "service bus: a redrive that ends before its last message says so",
  () =>
    withFixture(peer().url, async (fixture) => {
      for (const id of ["a", "b"]) await fixture.store(redrivenBody(id));
      const other = await fixture.transport();
      const options = { prefetch: 1, receiving: new AbortController().signal, lost(): void {} };
      const holder = await other.subscribe(fixture.queue, options);
      assert.equal((await holder.receive(1, 60_000)).length, 1);
      const { bq, seen } = fixture.client();
      const { redriven } = await redrive(bq, fixture.queue, { toQueue: fixture.dead });
      const [warning] = seen.of("warning");
      assert.match(warning!.message, new RegExp(`missed ${2 - redriven} of the messages`));
      await holder.close();
    }),
  { ignore },
);
