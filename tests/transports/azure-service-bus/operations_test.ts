/**
 * Tests `@bq/core/operations` (search, export, import, drop and redrive) on Service Bus. Most tests
 * are shared, and are in `tests/features/operations/`.
 *
 * The _peer_ (`peer/`) simulates the service. The _sub-queue_ is the service's built-in dead-letter
 * queue.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { testBesideOthers } from "../../features/operations/concurrent_operations.ts";
import {
  assertNoGapWithoutDeadLetterQueue,
  testErasure,
} from "../../features/operations/erasure_on_broker.ts";
import { testOperations } from "../../features/operations/on_broker.ts";
import {
  exportMessages,
  planDrop,
  planErase,
  planImport,
  planRedrive,
  search,
} from "@bq/core/operations";
import { Jobs } from "@bq/core/jobs";
import { memoryCompanion } from "@bq/core/companion";
import { idsOn, redrivenBody, URN } from "../../features/operations/records.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { redrive } from "@bq/core/redrive";
import { assertFaults } from "../findings.ts";
import { withFixture } from "./fixture.ts";
import { peerHarness } from "./harness.ts";
import { absentPeer, startPeer } from "./peer/mod.ts";

const ignore = absentPeer();
const peer = brokerOfFile(ignore, () => startPeer());

testOperations("service bus", () => peerHarness(peer(), false), ignore);
testErasure("service bus", () => peerHarness(peer(), false), {
  removes: "deadLetters",
  delays: true,
  ignore,
});
testErasure("service bus, sessions", () => peerHarness(peer(), true), {
  removes: "deadLetters",
  delays: true,
  ignore,
});
testBesideOthers("service bus", () => peerHarness(peer(), false), {
  messages: 120,
  rounds: 6,
  ignore,
});

test(
  "service bus: a dropped message is reimported with its typed properties, and in the sub-queue shows its reason and source queue",
  () =>
    withFixture(peer().url, async (fixture) => {
      const { queue, subQueue } = fixture;
      const fields = { reply_to: "answers", application_properties: { shard: 7, urgent: true } };
      await fixture.store(redrivenBody("a", { queue: "elsewhere" }), fields);
      const { bq } = fixture.client();

      // Drop the message, and undo the drop by importing the lines that it saved.
      const kept: string[] = [];
      await (await planDrop(bq, queue, { keep: (lines) => kept.push(...lines) })).apply();
      await (await planImport(bq, () => kept)).apply();
      assert.deepEqual(await Array.fromAsync(exportMessages(bq, queue)), kept);
      const { replyTo, applicationProperties } = JSON.parse(kept[0]!).native.value;
      assert.equal(replyTo, "answers");
      assert.deepEqual(applicationProperties, fields.application_properties);

      // Move the message to the sub-queue, and search for it there.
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
      assert.equal(found!.deadLetter?.reason, "Refused");
      assert.equal(found!.deadLetter?.error, "no stock");

      // The redrive targets the sub-queue's parent, although the body names the queue "elsewhere".
      const plan = await planRedrive(bq, subQueue);
      assert.deepEqual(plan.targets, { [queue]: 1 });
      assert.equal((await plan.apply()).done, 1);
    }),
  { ignore },
);

test(
  "service bus: a plan notes that a topic reaches all subscriptions, and exporting a partitioned queue warns once",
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
  "service bus: redrive() warns how many messages it missed if another receiver has one locked",
  () =>
    withFixture(peer().url, async (fixture) => {
      for (const id of ["a", "b"]) await fixture.store(redrivenBody(id));
      const other = await fixture.transport();
      const options = { prefetch: 1, receiving: new AbortController().signal, lost(): void {} };
      const otherReceiver = await other.subscribe(fixture.queue, options);
      assert.equal((await otherReceiver.receive(1, 60_000)).length, 1);
      const { bq, seen } = fixture.client();
      const { redriven } = await redrive(bq, fixture.queue, { toQueue: fixture.dead });
      const [warning] = seen.of("warning");
      assert.match(warning!.message, new RegExp(`missed ${2 - redriven} of the messages`));
      await otherReceiver.close();
    }),
  { ignore },
);

test("service bus: an erasure has no gap for a dead-letter queue that does not exist", async () => {
  const harness = peerHarness(peer(), false);
  await assertNoGapWithoutDeadLetterQueue(harness.transport(), await harness.queue());
}, { ignore });

test(
  "service bus: an erasure removes only the customer's messages from the sub-queue",
  () =>
    withFixture(peer().url, async (fixture) => {
      const { queue, subQueue } = fixture;
      const { bq } = fixture.client({
        companion: memoryCompanion(),
        maxAttempts: 1,
        concurrency: 1,
      });
      const jobs = new Jobs(bq);
      jobs.handle(URN, () => Promise.reject(new Error("no stock")));
      for (const [messageId, customer] of [["a", 1], ["b", 4711], ["c", 2]] as const) {
        await jobs.publish(URN, { customer }, { messageId });
      }
      const running = bq.run();
      await eventually(async () => assert.equal((await bq.size(subQueue)).ready, 3));
      await bq.stop();
      await running;

      const plan = await planErase(bq, {
        where: "data.customer:4711",
        queues: [queue],
        outbox: false,
      });
      const { counts, gaps } = await plan.apply();
      assert.deepEqual({ counts, gaps }, {
        counts: [{ kind: "deadLetters", queue: subQueue, count: 1 }, {
          kind: "jobs",
          queue,
          count: 1,
        }],
        gaps: [],
      });
      assert.deepEqual(await idsOn(bq, subQueue), ["a", "c"]);
    }),
  { ignore },
);
