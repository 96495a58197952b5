/**
 * Tests the features of SQS on ElasticMQ: the settle table, groups, polls, batches and leases.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { fakeClock, settleOne } from "@bq/core/testing";
import { latch } from "../../fixtures/client.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";
import { groupTest, tableTests } from "./table.ts";
import { untilAfter } from "../../fixtures/timers.ts";
import { assertScrapeCost } from "../../fixtures/scrapes.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

test("SQS FIFO: deduplication drops no redrive, restore or second record (S25, C198)", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq } = fixture.client({ maxAttempts: 1, deadLetter: true });
    const attempts: number[] = [];
    bq.handle(SAMPLE_URN, (_, { attempt }) => {
      if (attempts.push(attempt) < 3) throw new Error("fails twice");
    });
    await bq.publish(SAMPLE_URN, {}, { key: "a" });
    for (const waiting of [1, 1, 0]) {
      await bq.consume({ maxMessages: 1, waitMs: 10_000 });
      assert.equal((await redrive(bq, fixture.dead, { dryRun: true })).skipped, waiting);
      assert.equal((await redrive(bq, fixture.dead)).redriven, waiting);
    }
    assert.deepEqual(attempts, [1, 1, 1]);
  }, { fifo: true });
}, { ignore, timeoutMs: 60_000 });

tableTests("ElasticMQ", () => broker().url, ignore);
groupTest("ElasticMQ", () => broker().url, ignore);

test("SQS: sends and deletes go ten at a time, and one bad entry fails alone", async () => {
  await withFixture(broker().url, async (fixture) => {
    const transport = await fixture.transport();
    const bodies = Array.from({ length: 25 }, (_, n) => bytes(n === 7 ? "a\u0001" : SAMPLE_BODY));
    const outcomes = await transport.publish(fixture.queue, bodies.map((body) => ({ body })));
    assert.deepEqual(
      outcomes.map(({ status }) => status),
      bodies.map((_, n) => n === 7 ? "failed" : "confirmed"),
    );
    const sizes = fixture.inputsOf("SendMessageBatch").map(({ Entries }) => (Entries as []).length);
    assert.deepEqual(sizes.sort((a, b) => b - a), [10, 10, 4]);
    const subscription = await fixture.subscribe(transport);
    const came = [];
    while (came.length < 24) came.push(...await subscription.receive(10, 5_000));
    const settled = came.map((one) => settleOne(subscription, one, { kind: "ack" }));
    assert.deepEqual(new Set(await Promise.all(settled)), new Set(["settled"]));
    const deletes = fixture.inputsOf("DeleteMessageBatch").map(({ Entries }) =>
      (Entries as []).length
    );
    assert.deepEqual(deletes.sort((a, b) => b - a), [10, 10, 4]);
    assert.deepEqual(await fixture.peer.count(fixture.queue), [0, 0, 0]);
    assert.equal(fixture.inputsOf("GetQueueUrl").length, 1, "Contract: S5");
  });
}, { ignore });

// Contract: S26.
test("SQS: a worker warns of a RedrivePolicy that is missing or too strict", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq, seen } = fixture.client({ maxAttempts: 3, deadLetter: true });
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
    // The handler deletes the queue, because ElasticMQ never answers a poll that is open at that time.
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

test("SQS: a queue that is not there is named, and run() rejects", async () => {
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

test("SQS: a worker fills its long polls, up to its free handler slots", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq } = fixture.client({ concurrency: 25 });
    await bq.publishMany(Array.from({ length: 40 }, () => ({ message: SAMPLE_URN, data: {} })));
    const { opened, open } = latch();
    let started = 0;
    const run = bq.handle(SAMPLE_URN, () => ++started && opened).run();
    await eventually(() => started === 25);
    const size = await bq.size();
    const stopping = bq.stop();
    open();
    await Promise.all([run, stopping]);
    assert.deepEqual(size, { ready: 15, delayed: 0, inFlight: 25 });
    const polls = fixture.inputsOf("ReceiveMessage").map((
      poll,
    ) => [poll["MaxNumberOfMessages"], poll["WaitTimeSeconds"]]);
    assert.deepEqual(polls, [[10, 1], [10, 1], [5, 1]], "Contract: S10");
  });
}, { ignore });

test("SQS: a lease is extended up to 12 hours, then the worker emits leaseLost", async () => {
  const HOUR_MS = 3_600_000;
  await withFixture(broker().url, async (fixture) => {
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    const clock = fakeClock();
    const transport = fixture.make({ visibilityTimeoutMs: 10 * HOUR_MS });
    const { bq, seen } = fixture.client({ clock, handlerTimeoutMs: 24 * HOUR_MS }, transport);
    const [started, extended] = [latch(), latch()];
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
    await clock.advance(5 * HOUR_MS);
    await extended.opened;
    await clock.advance(7 * HOUR_MS - 1_000);
    assert.equal(seen.of("leaseLost").length, 0);
    await clock.advance(1_000);
    await consuming;
    assert.equal(seen.of("leaseLost").length, 1);
    const changes = fixture.inputsOf("ChangeMessageVisibilityBatch")
      .flatMap(({ Entries }) => Entries as { VisibilityTimeout: number }[]);
    assert.deepEqual(changes.map((entry) => entry.VisibilityTimeout), [7 * 3_600], "Contract: S31");
  });
}, { ignore });

test("SQS: a message that other workers only released still reaches its handler", async () => {
  await withFixture(broker().url, async (fixture) => {
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    const old = fixture.client({ maxAttempts: 2, onUnknownUrn: "release" }).bq;
    assert.equal((await old.consume({ maxMessages: 3, waitMs: 30_000 })).released, 3);
    const updated = fixture.client({ maxAttempts: 2 }).bq.handle(SAMPLE_URN, () => {});
    assert.equal((await updated.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);
  });
}, { ignore });

test("SQS: a snapshot skips newer messages and returns them when it closes", async () => {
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
    await fixture.take();
    await untilAfter(Date.now());
    await peer.send(queue, "new");
    assert.equal((await snapshot.receive(10, 0)).length, 1);
    assert.deepEqual(await snapshot.receive(10, 60_000), []);
    await snapshot.close();
    assert.deepEqual(await peer.count(queue), [2, 0, 0]);
  });
}, { ignore });

test(
  "SQS: a scrape is two requests, whatever the backlog",
  () =>
    withFixture(broker().url, (fixture) =>
      assertScrapeCost(fixture.client().bq, fixture.queue, {
        count: () => fixture.calls.length,
        requests: 2,
      })),
  { ignore },
);
