/**
 * Tests `transports/sqs/` on ElasticMQ: settlement, FIFO groups, polls, batches and leases.
 *
 * A _lease_ is a message's visibility timeout. A _snapshot_ is a subscription that delivers only
 * the messages that were in the queue when it began.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { latch } from "../../fixtures/client.ts";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";
import { groupTest, tableTests } from "./table.ts";
import { untilAfter } from "../../fixtures/timers.ts";
import { assertScrapeCost } from "../../fixtures/scrapes.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

test(
  "SQS FIFO: deduplication does not drop a message that is redriven, restored by a dry run or dead-lettered again (S25, C198)",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      const { bq } = fixture.client({ maxAttempts: 1, deadLetter: true });
      const attempts: number[] = [];
      bq.handle(SAMPLE_URN, (_, { attempt }) => {
        attempts.push(attempt);
        if (attempts.length < 3) throw new Error("fails twice");
      });
      await bq.publish(SAMPLE_URN, {}, { key: "a" });
      // The first two rounds dead-letter the message, and the third handles it.
      for (const [round, deadLetters] of [1, 1, 0].entries()) {
        await bq.consume({ maxMessages: 1, waitMs: 10_000 });
        const { skipped } = await redrive(bq, fixture.dead, { dryRun: true });
        assert.equal(skipped, deadLetters, `the dry run of round ${round + 1} skipped ${skipped}`);
        const { redriven } = await redrive(bq, fixture.dead);
        assert.equal(redriven, deadLetters, `round ${round + 1} redrove ${redriven}`);
      }
      assert.deepEqual(attempts, [1, 1, 1]);
    }, { fifo: true });
  },
  { ignore, timeoutMs: 60_000 },
);

tableTests("ElasticMQ", () => broker().url, ignore);
groupTest("ElasticMQ", () => broker().url, ignore);

test("SQS: sends and deletes are batched in tens, and an invalid message fails alone", async () => {
  await withFixture(broker().url, async (fixture) => {
    const transport = await fixture.transport();
    // SQS forbids U+0001, so only 24 of the 25 messages are sent.
    const bodies = Array.from({ length: 25 }, (_, n) => bytes(n === 7 ? "a\u0001" : SAMPLE_BODY));
    const outcomes = await transport.publish(fixture.queue, bodies.map((body) => ({ body })));
    assert.deepEqual(
      outcomes.map(({ status }) => status),
      bodies.map((_, n) => n === 7 ? "failed" : "confirmed"),
    );
    const sendSizes = fixture.inputsOf("SendMessageBatch").map(({ Entries }) =>
      (Entries as []).length
    );
    assert.deepEqual(sendSizes.sort((a, b) => b - a), [10, 10, 4]);

    const subscription = await fixture.subscribe(transport);
    const deliveries = [];
    while (deliveries.length < 24) deliveries.push(...await subscription.receive(10, 5_000));
    const settled = deliveries.map((delivery) =>
      settleOne(subscription, delivery, { kind: "ack" })
    );
    assert.deepEqual(new Set(await Promise.all(settled)), new Set(["settled"]));
    const deleteSizes = fixture.inputsOf("DeleteMessageBatch").map(({ Entries }) =>
      (Entries as []).length
    );
    assert.deepEqual(deleteSizes.sort((a, b) => b - a), [10, 10, 4]);
    assert.deepEqual(await fixture.peer.size(fixture.queue), { ready: 0, delayed: 0, inFlight: 0 });
    // The queue's URL is cached. Contract: S5.
    assert.equal(fixture.inputsOf("GetQueueUrl").length, 1);
  });
}, { ignore });

// Contract: S26.
test("SQS: a worker warns of a RedrivePolicy that is missing or too strict", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq, seen } = fixture.client({ maxAttempts: 3, deadLetter: true });
    // The fixture's queue has no RedrivePolicy. Of the other two, only the FIFO queue has a
    // `maxReceiveCount` above `maxAttempts`.
    const queue = `${fixture.queue}-r`;
    const transport = await fixture.transport();
    await transport.createQueues([queue], { maxReceiveCount: 3 });
    bq.handle(SAMPLE_URN, () => {});
    await transport.createQueues([`${queue}.fifo`], { maxReceiveCount: 4 });
    // A second subscription, as after a pause, repeats no warning.
    for (const name of [fixture.queue, queue, `${queue}.fifo`, fixture.queue]) {
      await bq.consume({ queue: name, waitMs: 0 });
    }
    const warnings = seen.of("warning").filter(({ code }) => code === "redrivePolicy");
    assert.equal(warnings.length, 2);
    assert.match(warnings[0]!.message, /has no RedrivePolicy/);
    assert.match(warnings[1]!.message, /after 3 receives/);
    assert.deepEqual(await transport.size(`${queue}-dlq`), { ready: 0, delayed: 0, inFlight: 0 });
  });
}, { ignore });

test("SQS: a worker continues when its queue was deleted and created again", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq, seen } = fixture.client();
    // The handler deletes the queue, because ElasticMQ never responds to a poll that is in flight
    // during the deletion.
    bq.handle(SAMPLE_URN, ({ first }) => first && fixture.peer.deleteQueue(fixture.queue));
    const run = bq.run();
    await bq.publish(SAMPLE_URN, { first: true });
    await seen.waitFor("receiveFailed");

    await fixture.peer.create(fixture.queue);
    const id = await bq.publish(SAMPLE_URN, {});
    await eventually(() => seen.of("handled").some(({ messageId }) => messageId === id));
    await bq.close();
    await run;
  });
}, { ignore });

test("SQS: run() and publish() reject with the name of a queue that does not exist", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq } = fixture.client({ deadLetter: true });
    bq.handle(SAMPLE_URN, () => {});
    await assert.rejects(bq.run({ queues: ["no-such-queue"] }), /'no-such-queue'.*does not exist/s);
    await assert.rejects(
      bq.publish(SAMPLE_URN, {}, { queue: "no-such-queue" }),
      /'no-such-queue'.*does not exist/s,
    );
  });
}, { ignore });

test(
  "SQS: a worker requests up to ten messages per long poll, until its handler slots are full",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      const { bq } = fixture.client({ concurrency: 25 });
      await bq.publishMany(Array.from({ length: 40 }, () => ({ message: SAMPLE_URN, data: {} })));
      const { opened, open } = latch();
      let started = 0;
      const run = bq.handle(SAMPLE_URN, () => {
        started++;
        return opened;
      }).run();
      await eventually(() => started === 25);
      const size = await bq.size();
      const stopping = bq.stop();
      open();
      await Promise.all([run, stopping]);
      assert.deepEqual(size, { ready: 15, delayed: 0, inFlight: 25 });
      // The fixture sets `waitTimeMs` to one second. Contract: S10.
      const polls = fixture.inputsOf("ReceiveMessage").map((poll) => ({
        max: poll["MaxNumberOfMessages"],
        waitSeconds: poll["WaitTimeSeconds"],
      }));
      assert.deepEqual(polls, [
        { max: 10, waitSeconds: 1 },
        { max: 10, waitSeconds: 1 },
        { max: 5, waitSeconds: 1 },
      ]);
    });
  },
  { ignore },
);

test("SQS: a lease is extended up to 12 hours, then the worker emits leaseLost", async () => {
  const HOUR_MS = 3_600_000;
  await withFixture(broker().url, async (fixture) => {
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    const clock = fakeClock();
    const transport = fixture.make({ visibilityTimeoutMs: 10 * HOUR_MS });
    const { bq, seen } = fixture.client({ clock, handlerTimeoutMs: 24 * HOUR_MS }, transport);
    const started = latch();
    const extended = latch();
    bq.use({
      name: "observe extensions",
      subscription(subscription) {
        const extend = subscription.extend!.bind(subscription);
        subscription.extend = (delivery) => extend(delivery).finally(extended.open);
        return subscription;
      },
    });
    bq.handle(SAMPLE_URN, async () => {
      started.open();
      await latch().opened;
    });
    const consuming = bq.consume({ maxMessages: 1 });
    await started.opened;

    // The worker extends the lease halfway through, when 7 of the 12 hours remain. Contract: S31.
    await clock.advance(5 * HOUR_MS);
    await extended.opened;
    await clock.advance(7 * HOUR_MS - 1_000);
    assert.equal(seen.of("leaseLost").length, 0);
    await clock.advance(1_000);
    await consuming;
    assert.equal(seen.of("leaseLost").length, 1);
    const changes = fixture.inputsOf("ChangeMessageVisibilityBatch")
      .flatMap(({ Entries }) => Entries as { VisibilityTimeout: number }[]);
    assert.deepEqual(changes.map((entry) => entry.VisibilityTimeout), [7 * 3_600]);
  });
}, { ignore });

test(
  "SQS: a message that was released more than maxAttempts times still reaches its handler",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      await fixture.peer.send(fixture.queue, SAMPLE_BODY);
      const withoutHandler = fixture.client({ maxAttempts: 2, onUnknownUrn: "release" }).bq;
      assert.equal((await withoutHandler.consume({ maxMessages: 3, waitMs: 30_000 })).released, 3);
      const withHandler = fixture.client({ maxAttempts: 2 }).bq.handle(SAMPLE_URN, () => {});
      assert.equal((await withHandler.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);
    });
  },
  { ignore },
);

test("SQS: a snapshot skips newer messages and requeues them when it closes", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { peer, queue } = fixture;
    for (const body of ["taken", "old"]) await peer.send(queue, body);
    const options = {
      prefetch: 10,
      receiving: new AbortController().signal,
      lost() {},
      snapshot: true,
    };
    const snapshot = await (await fixture.transport()).subscribe(queue, options);

    // The snapshot has counted two messages. Replace one of them with a newer message.
    await fixture.take();
    await untilAfter(Date.now());
    await peer.send(queue, "new");
    const deliveries = await snapshot.receive(10, 0);
    assert.equal(deliveries.length, 1);
    assert.notEqual(bodyText(deliveries[0]!), "new");
    assert.deepEqual(await snapshot.receive(10, 60_000), []);
    await snapshot.close();
    assert.deepEqual(await peer.size(queue), { ready: 2, delayed: 0, inFlight: 0 });
  });
}, { ignore });

test(
  "SQS: a metrics scrape costs two requests, regardless of the backlog",
  () =>
    withFixture(broker().url, (fixture) =>
      assertScrapeCost(fixture.client().bq, fixture.queue, {
        count: () => fixture.calls.length,
        requests: 2,
      })),
  { ignore },
);
