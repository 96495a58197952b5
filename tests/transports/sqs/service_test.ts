/** What only SQS does, on ElasticMQ: groups, polls that outlast their worker, batches, redrive policies. */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { fakeClock, settleOne } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { B0, U } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

test("SQS FIFO: a failing message holds back the later ones of its own group alone", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq } = fixture.client({ maxAttempts: 3, deadLetter: true, retry: { baseMs: 2_000 } });
    const came: string[] = [];
    bq.handle(U, ({ name }, ctx) => {
      came.push(`${name}:${ctx.attempt}`);
      if (name === "a1" && ctx.attempt === 1) throw new Error("fails once");
    });
    for (const name of ["a1", "a2", "b1", "b2"]) {
      await bq.publish(U, { name }, { key: name.slice(0, 1) });
    }
    const run = bq.run({ concurrency: 4 });
    await eventually(() => came.length >= 5);
    await bq.close();
    await run;
    assert.deepEqual(came.filter((one) => one.startsWith("a")), ["a1:1", "a1:2", "a2:1"]);
    assert.deepEqual(came.filter((one) => one.startsWith("b")), ["b1:1", "b2:1"]);
    assert.ok(came.indexOf("b2:1") < came.indexOf("a1:2"), `the other group went on: ${came}`);
  }, { fifo: true });
}, { ignore, timeoutMs: 60_000 });

test("SQS FIFO: deduplication drops no redrive, restore or second record (S25, C198)", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq } = fixture.client({ maxAttempts: 1, deadLetter: true });
    const attempts: number[] = [];
    bq.handle(U, (_, { attempt }) => {
      if (attempts.push(attempt) < 3) throw new Error("fails twice");
    });
    await bq.publish(U, {}, { key: "a" });
    for (const waiting of [1, 1, 0]) {
      await bq.consume({ maxMessages: 1, waitMs: 10_000 });
      assert.equal((await redrive(bq, fixture.dead, { dryRun: true })).skipped, waiting);
      assert.equal((await redrive(bq, fixture.dead)).redriven, waiting);
    }
    assert.deepEqual(attempts, [1, 1, 1]);
  }, { fifo: true });
}, { ignore, timeoutMs: 60_000 });

test("SQS: what a last poll brings after its worker stopped goes back at once", async () => {
  await withFixture(broker().url, async (fixture) => {
    // The transport's own client, whose handler is what Deno needs.
    const transport = await fixture.transport(fixture.own({ waitTimeMs: 4_000 }));
    const receiving = new AbortController();
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 1,
      receiving: receiving.signal,
      lost: () => {},
    });
    const waiting = subscription.receive(1, 4_000);
    // A request before it leaves a connection to use again.
    await new Promise((resolve) => setTimeout(resolve, 500));
    receiving.abort();
    assert.deepEqual(await waiting, []);
    await fixture.peer.send(fixture.queue, B0);
    await subscription.close();
    const [message] = await fixture.peer.receive(fixture.queue, 1, 30, 1);
    assert.equal(message?.Body, B0, "it is visible, long before its visibility time-out");
    assert.equal(message?.Attributes?.["ApproximateReceiveCount"], "2");
  });
}, { ignore, timeoutMs: 60_000 });

test("SQS: a poll that is cut off takes no message by a request that is sent again", async () => {
  await withFixture(broker().url, async (fixture) => {
    const transport = await fixture.transport(fixture.own({ waitTimeMs: 20_000 }));
    await transport.publish(fixture.queue, [{ body: bytes(B0) }]);
    await fixture.take();
    const subscription = await fixture.subscribe(transport);
    const waiting = subscription.receive(1, 20_000).catch(() => []);
    await new Promise((resolve) => setTimeout(resolve, 500));
    await subscription.close({ signal: AbortSignal.abort() });
    await waiting;
    // The server itself still gives one message to the poll that is gone; a request that was sent again
    // would take another.
    for (let n = 0; n < 3; n++) await fixture.peer.send(fixture.queue, B0);
    await new Promise((resolve) => setTimeout(resolve, 1_000));
    const [ready, , inFlight] = await fixture.peer.count(fixture.queue);
    assert.ok(ready >= 2 && inFlight <= 1, `${ready} visible, ${inFlight} taken`);
  });
}, { ignore, timeoutMs: 60_000 });

test("SQS: sends and deletes go ten at a time, and one bad entry fails alone", async () => {
  await withFixture(broker().url, async (fixture) => {
    const transport = await fixture.transport();
    const bodies = Array.from({ length: 25 }, (_, n) => bytes(n === 7 ? "a\u0001" : B0));
    const outcomes = await transport.publish(fixture.queue, bodies.map((body) => ({ body })));
    assert.deepEqual(
      outcomes.map(({ status }) => status),
      bodies.map((_, n) => n === 7 ? "failed" : "confirmed"),
    );
    const sizes = fixture.of("SendMessageBatch").map(({ Entries }) => (Entries as []).length);
    assert.deepEqual(sizes.sort((a, b) => b - a), [10, 10, 4]);
    const subscription = await fixture.subscribe(transport);
    const came = [];
    while (came.length < 24) came.push(...await subscription.receive(10, 5_000));
    const settled = came.map((one) => settleOne(subscription, one, { kind: "ack" }));
    assert.deepEqual(new Set(await Promise.all(settled)), new Set(["settled"]));
    const deletes = fixture.of("DeleteMessageBatch").map(({ Entries }) => (Entries as []).length);
    assert.deepEqual(deletes.sort((a, b) => b - a), [10, 10, 4]);
    assert.deepEqual(await fixture.peer.count(fixture.queue), [0, 0, 0]);
  });
}, { ignore, timeoutMs: 60_000 });

test("SQS: throttling and 5xx are tried again by themselves, entries alone too", async () => {
  let bad = 3;
  await withFixture(broker().url, async (fixture) => {
    const transport = await fixture.transport();
    const outcomes = await transport.publish(fixture.queue, [{ body: bytes(B0) }, {
      body: bytes(B0),
    }]);
    assert.deepEqual(outcomes, [{ status: "confirmed" }, { status: "confirmed" }]);
    assert.equal((await fixture.peer.count(fixture.queue))[0], 2);
    assert.equal(fixture.of("SendMessageBatch").length, 4);
    assert.equal((fixture.of("SendMessageBatch").at(-1)?.["Entries"] as []).length, 1);
  }, {
    around: async ({ name, input }, go) => {
      if (name !== "SendMessageBatch" || bad === 0) return await go();
      bad--;
      const failure = (errorName: string, status: number): Error =>
        Object.assign(new Error("no"), { name: errorName, $metadata: { httpStatusCode: status } });
      if (bad === 2) throw failure("RequestThrottled", 400);
      if (bad === 1) throw failure("Unknown", 503);
      // The second entry is refused in passing, the first one is sent.
      const entries = input["Entries"] as object[];
      entries.pop();
      const answer = await go() as object;
      return { ...answer, Failed: [{ Id: "1", Code: "InternalError", SenderFault: false }] };
    },
  });
}, { ignore, timeoutMs: 60_000 });

test("SQS: a worker warns of a redrive policy that is quicker than itself", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq, seen } = fixture.client({ maxAttempts: 3, deadLetter: true });
    const queue = `${fixture.queue}-r`;
    const transport = await fixture.transport();
    await transport.createQueues([queue], { maxReceiveCount: 3 });
    bq.handle(U, () => {});
    const run = bq.run({ queues: [queue] });
    await eventually(() =>
      seen.of("warning").some(({ message }) => /after 3 receives/.test(message))
    );
    await bq.close();
    await run;
    assert.deepEqual(await transport.size(`${queue}-dlq`), { ready: 0, delayed: 0, inFlight: 0 });
  });
}, { ignore, timeoutMs: 60_000 });

test("SQS: a worker goes on when its queue was deleted and created again", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq, seen } = fixture.client();
    bq.handle(U, () => {});
    const run = bq.run();
    await bq.publish(U, {});
    await seen.waitFor("handled");
    await fixture.peer.deleteQueue(fixture.queue);
    await seen.waitFor("receiveFailed");
    await fixture.peer.create(fixture.queue);
    await bq.publish(U, {});
    await eventually(() => seen.of("handled").length === 2);
    await bq.close();
    await run;
  });
}, { ignore, timeoutMs: 60_000 });

test(
  "SQS: a receive that worked before is refused for two minutes, then that is fatal",
  async () => {
    let refused = false;
    const clock = fakeClock();
    await withFixture(broker().url, async (fixture) => {
      const transport = await fixture.transport(fixture.make(), { clock });
      const subscription = await fixture.subscribe(transport);
      const refusal = () =>
        subscription.receive(1, 0).then(() => undefined, (error) => [error.fatal, error.message]);
      assert.equal(await refusal(), undefined);
      refused = true;
      const message =
        `Cannot receive from '${fixture.queue}': AccessDenied: no; these credentials lack ` +
        "the permission sqs:ReceiveMessage for the queue";
      assert.deepEqual(await refusal(), [false, message]);
      await clock.advance(119_999);
      assert.deepEqual(await refusal(), [false, message]);
      await clock.advance(1);
      assert.deepEqual(await refusal(), [true, message]);
      refused = false;
      assert.equal(await refusal(), undefined);
      refused = true;
      assert.deepEqual(await refusal(), [false, message]);
    }, {
      around: async ({ name }, go) => {
        if (name !== "ReceiveMessage" || !refused) return await go();
        throw Object.assign(new Error("no"), {
          name: "AccessDenied",
          $metadata: { httpStatusCode: 400 },
        });
      },
    });
  },
  { ignore, timeoutMs: 60_000 },
);

test("SQS: a queue that is not there is named, and run() rejects", async () => {
  await withFixture(broker().url, async (fixture) => {
    const { bq } = fixture.client({ deadLetter: true });
    bq.handle(U, () => {});
    await assert.rejects(bq.run({ queues: ["no-such-queue"] }), /'no-such-queue'.*does not exist/s);
    await assert.rejects(
      bq.publish(U, {}, { queue: "no-such-queue" }),
      /'no-such-queue'.*does not exist/s,
    );
  });
}, { ignore, timeoutMs: 60_000 });
