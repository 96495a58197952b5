/**
 * Peek, size, the check of `MaxDeliveryCount`, and redrives with duplicate detection and from the sub-queue.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { settleOne } from "@bq/core/testing";
import { systemClock, type TransportEvent } from "@bq/core/transport";
import { SAMPLE_BODY, SAMPLE_MESSAGE_ID, SAMPLE_URN } from "../../contract/vectors.ts";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { numberedMessages, peerTests } from "./fixture.ts";
import { scrape, withCountingProxy } from "../../fixtures/scrapes.ts";

const test = peerTests();

test("size reads page after page, waits when it is throttled, and locks nothing", async (fixture) => {
  await fixture.client().bq.publishMany(numberedMessages(321));
  await fixture.call("configure", fixture.queue, { throttle: 1 });
  const transport = await fixture.transport();
  assert.deepEqual(await transport.size(fixture.queue), { ready: 321, delayed: 0, inFlight: 0 });
  assert.ok((await fixture.messages()).every(({ count, locked }) => count === 0 && !locked));
  await assert.rejects(transport.size("missing"), { fatal: true });
});

test(
  "a worker warns with 'maxDeliveryCount' only at or below maxAttempts (A14)",
  async (fixture) => {
    await fixture.call("policy", "listener", { key: "key", rights: ["Listen"] });
    const clients = [
      fixture.client({ maxAttempts: 4 }),
      fixture.client({ maxAttempts: 5 }, {
        credentials: { username: "listener", password: "key" },
      }),
      fixture.client({ maxAttempts: 5 }),
    ];
    for (const { bq } of clients) await bq.consume({ waitMs: 0 });
    const warnings = (): number[] =>
      clients.map(({ seen }) =>
        seen.of("warning").filter(({ code }) => code === "maxDeliveryCount").length
      );
    await eventually(() => assert.deepEqual(warnings(), [0, 0, 1]));
  },
  { maxDeliveryCount: 5 },
);

test(
  "a record and its redrive have the id <meta.id>:<failed_at>, and keep key and types (A4)",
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
    for (const { fields, properties } of [record!, await fixture.call("take", fixture.queue)]) {
      assert.deepEqual([
        fields["message_id"],
        fields["group_id"],
        fields["reply_to"],
        properties["priority"],
      ], [id, "one", "answers", 7]);
    }
  },
  { duplicateDetection: true, sessions: true },
);

test("a snapshot does not deliver a restored message again when its lock expires", async (fixture) => {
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
  const from = (await subscription.receive(1, 30_000))[0]!;
  await transport.publish(fixture.subQueue, [{ body: from.body, from, verbatim: true }]);
  await settleOne(subscription, from, { kind: "ack" });
  await fixture.call("expireLocks", fixture.subQueue);
  assert.deepEqual((await subscription.receive(1, 30_000)).map(bodyText), ["second"]);
  await subscription.close();
  assert.deepEqual((await fixture.messages(fixture.subQueue)).map(({ locked }) => locked), [
    false,
    false,
  ]);
});

test("a message whose delay is over counts as ready, and a redrive moves it", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: false, maxAttempts: 1 });
  await bq.publish(SAMPLE_URN, {}, { delayMs: 1 });
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  const size = await (await fixture.transport()).size(fixture.subQueue);
  const { redriven } = await redrive(bq, fixture.subQueue);
  assert.deepEqual([size, redriven], [{ ready: 1, delayed: 0, inFlight: 0 }, 1]);
});

test("a snapshot of a queue that takes too long to peek has its first messages, and warns", async (fixture) => {
  await fixture.client().bq.publishMany(numberedMessages(20));
  const events: TransportEvent[] = [];
  let [stepMs, aheadMs] = [10_000, 0];
  const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + (aheadMs += stepMs) };
  const transport = await fixture.opened(fixture.make(), {
    clock,
    emit: (one) => events.push(one),
  });
  const { signal: receiving } = new AbortController();
  const options = { prefetch: 1, snapshot: true, receiving, lost() {} };
  const subscription = await transport.subscribe(fixture.queue, options);
  stepMs = 0;
  let count = 0;
  while ((await subscription.receive(1, 30_000)).length > 0) count++;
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
      assert.equal(result.redriven, 20);
      assert.deepEqual(await fixture.bodies(), before.slice(201));
      assert.deepEqual(await fixture.bodies(fixture.subQueue), before.slice(0, 201));
      assert.equal((await fixture.call("state", fixture.subQueue)).locked, 0);
      assert.equal((await fixture.messages())[0]!.properties["DeadLetterReason"], undefined);
    },
    { duplicateDetection: true, sessions },
  );
}

const REQUESTS = /GET \/|com\.microsoft:peek-message/g;

test("with Manage, a scrape reads two descriptions and no message", (fixture) =>
  withCountingProxy(fixture.url, REQUESTS, async (url, count) => {
    // [sdk] The administration client reads these elements, under a prefix.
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
    assert.deepEqual(await scrape(bq, queue), { ready: 50_000, delayed: 3, deadLettered: 50_000 });
    assert.equal(count(), 2);
    assert.equal((await bq.size(subQueue, { cheap: true })).ready, 7);
    // A lower bound never takes the place of an exact count.
    await fixture.call("configure", queue, { described: {} });
    assert.deepEqual(await scrape(bq, queue), { deadLettered: 50_000 });
    assert.deepEqual(seen.of("warning"), []);
    await bq.close();
  }));

test("without Manage, a scrape reports the last count of a backlog, and warns", (fixture) =>
  withCountingProxy(fixture.url, REQUESTS, async (url, count) => {
    await fixture.call("policy", "worker", { key: "key", rights: ["Listen", "Send"] });
    const credentials = { username: "worker", password: "key" };
    let aheadMs = 0;
    const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + aheadMs };
    const { bq, seen } = fixture.client({ clock }, { url, credentials });
    const depth = async () => (await scrape(bq, fixture.queue))["ready"];
    await bq.publishMany(numberedMessages(10));
    assert.equal(await depth(), 10);
    await bq.publishMany(numberedMessages(590));
    assert.equal(await depth(), 600);
    await bq.publishMany(numberedMessages(100));
    const before = count();
    assert.deepEqual({ depth: await depth(), requests: count() - before }, {
      depth: 600,
      requests: 2,
    });
    aheadMs += 120_000;
    assert.equal(await depth(), 600, "a scrape does not wait for the next count");
    await eventually(async () => await depth() === 700);
    await bq.publishMany(numberedMessages(400));
    aheadMs += 600_000;
    assert.equal(await depth(), 1_001, "an old count is not reported");
    assert.match(seen.of("warning").find(({ code }) => code === "depthLimited")!.message, /Manage/);
    await bq.close();
  }));
