/**
 * Tests counting and the `MaxDeliveryCount` check (`transports/azure-service-bus/admin/`), and
 * redrives (`receiving/snapshot.ts`). The _peer_ (`peer/`) simulates the service.
 *
 * The _sub-queue_ is the service's built-in dead-letter queue, whereas `fixture.dead` is an
 * ordinary queue. A redrive reads a _snapshot_: a subscription that delivers only the messages that
 * existed when it started. A _scrape_ is one request for Prometheus metrics.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { systemClock, type TransportEvent } from "@bq/core/transport";
import { SAMPLE_BODY, SAMPLE_MESSAGE_ID, SAMPLE_URN } from "../../contract/vectors.ts";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import type { RecordedClient } from "../../fixtures/queue_fixture.ts";
import { numberedMessages, peerTests } from "./fixture.ts";
import type { WireMessage } from "./peer/mod.ts";
import { scrape, withCountingProxy } from "../../fixtures/scrapes.ts";

const test = peerTests();

test("size() counts every page despite throttling, locks nothing, and rejects for a missing queue", async (fixture) => {
  // The peer returns at most 100 messages per page.
  await fixture.client().bq.publishMany(numberedMessages(321));
  await fixture.call("configure", fixture.queue, { throttle: 1 });
  const transport = await fixture.transport();
  assert.deepEqual(await transport.size(fixture.queue), { ready: 321, delayed: 0, inFlight: 0 });
  const delivered = (await fixture.messages()).filter(({ count, locked }) => count !== 0 || locked);
  assert.deepEqual(delivered, []);

  await assert.rejects(transport.size("missing"), { fatal: true });
});

test(
  "a worker warns only if it can read MaxDeliveryCount and maxAttempts reaches it (A14)",
  async (fixture) => {
    await fixture.call("policy", "listener", { key: "key", rights: ["Listen"] });
    const belowLimit = fixture.client({ maxAttempts: 4 });
    // Reading the limit requires the Manage right.
    const withoutManage = fixture.client({ maxAttempts: 5 }, {
      credentials: { username: "listener", password: "key" },
    });
    const atLimit = fixture.client({ maxAttempts: 5 });

    for (const { bq } of [belowLimit, withoutManage, atLimit]) await bq.consume({ waitMs: 0 });

    const countWarnings = ({ seen }: RecordedClient): number =>
      seen.of("warning").filter(({ code }) => code === "maxDeliveryCount").length;
    await eventually(() =>
      assert.deepEqual({
        belowLimit: countWarnings(belowLimit),
        withoutManage: countWarnings(withoutManage),
        atLimit: countWarnings(atLimit),
      }, { belowLimit: 0, withoutManage: 0, atLimit: 1 })
    );
  },
  { maxDeliveryCount: 5 },
);

test(
  "a dead letter and its redriven message get the id <meta.id>:<failed_at>, and keep the key and typed properties (A4)",
  async (fixture) => {
    await fixture.store(SAMPLE_BODY, {
      group_id: "one",
      reply_to: "answers",
      application_properties: { priority: 7 },
    });
    const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
    await bq.consume({ maxMessages: 1, waitMs: 30_000 });
    const [record] = await fixture.messages(fixture.dead);
    await redrive(bq, fixture.dead, { toQueue: fixture.queue });

    const id = `${SAMPLE_MESSAGE_ID}:${JSON.parse(record!.body).dead_letter.failed_at}`;
    const redriven = await fixture.call("take", fixture.queue);
    const metadataOf = ({ fields, properties }: WireMessage) => ({
      id: fields["message_id"],
      key: fields["group_id"],
      replyTo: fields["reply_to"],
      priority: properties["priority"],
    });
    const expected = { id, key: "one", replyTo: "answers", priority: 7 };
    assert.deepEqual(metadataOf(record!), expected);
    assert.deepEqual(metadataOf(redriven), expected);
  },
  { duplicateDetection: true, sessions: true },
);

test("a snapshot of the sub-queue does not redeliver a message that was put back, even if its lock expires", async (fixture) => {
  // Neither body is an envelope, so the worker moves both to the sub-queue.
  for (const body of ["first", "second"]) await fixture.store(body);
  await fixture.client({ deadLetter: false }).bq.consume({ maxMessages: 2, waitMs: 30_000 });
  const transport = await fixture.transport();
  const options = {
    prefetch: 1,
    snapshot: true,
    receiving: new AbortController().signal,
    lost() {},
  };
  const subscription = await transport.subscribe(fixture.subQueue, options);

  // Put the first message back, as a redrive does. The sub-queue accepts no publishes, so the
  // transport keeps the original locked instead.
  const from = (await subscription.receive(1, 30_000))[0]!;
  await transport.publish(fixture.subQueue, [{ body: from.body, from, verbatim: true }]);
  await settleOne(subscription, from, { kind: "ack" });
  await fixture.call("expireLocks", fixture.subQueue);
  assert.deepEqual((await subscription.receive(1, 30_000)).map(bodyText), ["second"]);

  // Closing the snapshot unlocks both messages.
  await subscription.close();
  assert.deepEqual((await fixture.messages(fixture.subQueue)).map(({ locked }) => locked), [
    false,
    false,
  ]);
});

test("a delayed message that has reached the sub-queue counts as ready, and is redriven", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: false, maxAttempts: 1 });
  // The peer still reports the state "scheduled" after the delay has passed.
  await bq.publish(SAMPLE_URN, {}, { delayMs: 1 });
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  const size = await (await fixture.transport()).size(fixture.subQueue);
  const { redriven } = await redrive(bq, fixture.subQueue);
  assert.deepEqual(size, { ready: 1, delayed: 0, inFlight: 0 });
  assert.equal(redriven, 1);
});

test("if peeking times out, a snapshot delivers the first messages and warns with their number", async (fixture) => {
  await fixture.client().bq.publishMany(numberedMessages(20));
  const events: TransportEvent[] = [];
  // Each reading advances the clock by 10 s, so the 45 s timeout passes after a few messages.
  let stepMs = 10_000;
  let aheadMs = 0;
  const clock = {
    ...systemClock,
    elapsed() {
      aheadMs += stepMs;
      return systemClock.elapsed() + aheadMs;
    },
  };
  const transport = await fixture.opened(fixture.make(), {
    clock,
    emit: (event) => events.push(event),
  });
  const { signal: receiving } = new AbortController();
  const options = { prefetch: 1, snapshot: true, receiving, lost() {} };
  const subscription = await transport.subscribe(fixture.queue, options);
  stepMs = 0;

  let count = 0;
  while ((await subscription.receive(1, 30_000)).length > 0) count++;
  assert.ok(count > 0 && count < 20, `the snapshot delivered ${count} of the 20 messages`);
  assert.match(JSON.stringify(events), new RegExp(`only the first ${count} messages`));
});

for (const sessions of [false, true]) {
  test(
    `a redrive moves selected messages from the sub-queue and leaves the others, sessions: ${sessions}`,
    async (fixture) => {
      const { bq } = fixture.client({ deadLetter: false, maxAttempts: 1 });
      bq.handle(SAMPLE_URN, () => assert.fail());
      await bq.publishRaw(fixture.queue, bytes("not json"));
      await bq.publishMany(numberedMessages(220, 1));
      await bq.consume({ maxMessages: 221, waitMs: 30_000 });
      const before = await fixture.bodies(fixture.subQueue);

      const result = await redrive(bq, fixture.subQueue, {
        select: ({ data }) => Number(data["n"]) >= 200,
      });

      // Messages 200 to 219 are selected. The poison message and messages 0 to 199 stay.
      assert.equal(result.redriven, 20);
      assert.deepEqual(await fixture.bodies(), before.slice(201));
      assert.deepEqual(await fixture.bodies(fixture.subQueue), before.slice(0, 201));
      assert.equal((await fixture.call("state", fixture.subQueue)).locked, 0);
      assert.equal((await fixture.messages())[0]!.properties["DeadLetterReason"], undefined);
    },
    { duplicateDetection: true, sessions },
  );
}

/** Matches a request for an entity's description from the management API, or a peek. */
const REQUESTS = /GET \/|com\.microsoft:peek-message/g;

test("with the Manage right, a scrape reads the counts from two entity descriptions, without peeking", (fixture) =>
  withCountingProxy(fixture.url, REQUESTS, async (url, requestCount) => {
    // The SDK's administration client reads these XML elements, which have a namespace prefix.
    const CountDetails = Object.entries({
      Active: 50_000,
      TransferDeadLetter: 1,
      DeadLetter: 7,
      Scheduled: 3,
    })
      .map(([kind, n]) => `<d2p1:${kind}MessageCount>${n}</d2p1:${kind}MessageCount>`).join("");
    const { queue, dead, subQueue } = fixture;
    for (const name of [queue, dead]) {
      await fixture.call("configure", name, { described: { CountDetails } });
    }
    const { bq, seen } = fixture.client({}, { url });

    // `deadLettered` is the active count of the dead-letter queue, which has the same description.
    assert.deepEqual(await scrape(bq, queue), { ready: 50_000, delayed: 3, deadLettered: 50_000 });
    assert.equal(requestCount(), 2);
    assert.equal((await bq.size(subQueue, { cheap: true })).ready, 7);

    // The queue's counts become unavailable. The scrape must not fall back to peeking, because a
    // lower bound after an exact count would look as if the queue had drained.
    await fixture.call("configure", queue, { described: {} });
    assert.deepEqual(await scrape(bq, queue), { deadLettered: 50_000 });
    assert.deepEqual(seen.of("warning"), []);
    await bq.close();
  }));

test("a scrape reports a negative count of scheduled messages as 0, and keeps the ready count", async (fixture) => {
  const described = { ActiveMessageCount: "4200", ScheduledMessageCount: "-3" };
  await fixture.call("configure", fixture.queue, { described });
  const { bq } = fixture.client();

  const { ready, delayed } = await scrape(bq, fixture.queue);
  assert.deepEqual({ ready, delayed }, { ready: 4_200, delayed: 0 });
});

test("without the Manage right, a scrape reports a cached, capped count of a long queue, and warns", (fixture) =>
  withCountingProxy(fixture.url, REQUESTS, async (url, requestCount) => {
    await fixture.call("policy", "worker", { key: "key", rights: ["Listen", "Send"] });
    const credentials = { username: "worker", password: "key" };
    let aheadMs = 0;
    const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + aheadMs };
    const { bq, seen } = fixture.client({ clock }, { url, credentials });
    const scrapeDepth = async () => (await scrape(bq, fixture.queue))["ready"];

    // A queue with fewer than 25 messages is counted on every scrape.
    await bq.publishMany(numberedMessages(10));
    assert.equal(await scrapeDepth(), 10);

    // A longer queue is counted once, and the result is cached for 120 s.
    await bq.publishMany(numberedMessages(590));
    assert.equal(await scrapeDepth(), 600);
    await bq.publishMany(numberedMessages(100));
    // This scrape costs one short peek at the queue, and one at its dead-letter queue.
    const before = requestCount();
    assert.deepEqual({ depth: await scrapeDepth(), requests: requestCount() - before }, {
      depth: 600,
      requests: 2,
    });

    // After 120 s, a scrape starts a recount in the background, but does not wait for it.
    aheadMs += 120_000;
    assert.equal(await scrapeDepth(), 600);
    await eventually(async () => assert.equal(await scrapeDepth(), 700));

    // After 600 s the cached count is too old to report, so the scrape waits for the recount, which
    // stops at 1,001 of the 1,100 messages.
    await bq.publishMany(numberedMessages(400));
    aheadMs += 600_000;
    assert.equal(await scrapeDepth(), 1_001);
    assert.match(seen.of("warning").find(({ code }) => code === "depthLimited")!.message, /Manage/);
    await bq.close();
  }));
