/**
 * Releases, and locks that outlive their link. Each runs as Azure's tests describe the service, and with other answers.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { type AddressInfo, connect, createServer } from "node:net";
import { DeferError, RateLimitError } from "@bq/core";
import { fakeClock, settleOne } from "@bq/core/testing";
import type { Delivery, Subscription } from "@bq/core/transport";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { bodyText } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Fixture, numberedMessages, peerTests } from "./fixture.ts";
import { connectionString, type EntitySettings } from "./peer/mod.ts";

const test = peerTests();
/** No lock expires during a test. */
const lockMs = 300_000;

async function locksOf(fixture: Fixture): Promise<{ count: number; locked: boolean }[]> {
  return (await fixture.messages()).map(({ count, locked }) => ({ count, locked }));
}

const RELEASES: readonly { when: string; settings: EntitySettings; count: number }[] = [
  { when: "the release works", settings: {}, count: 0 },
  { when: "they are in sessions", settings: { sessions: true }, count: 0 },
  { when: "the release has no answer", settings: { releases: "unanswered" }, count: 0 },
  { when: "the release is ignored", settings: { releases: "ignored" }, count: 1 },
  { when: "the release is refused", settings: { releases: "refused" }, count: 1 },
  { when: "the release is counted", settings: { releases: "counted" }, count: 1 },
  { when: "the link ends at the release", settings: { detachesAtSettle: true }, count: 1 },
];

for (const { when, settings, count } of RELEASES) {
  test(`a pause frees waiting messages with count ${count} when ${when}`, async (fixture) => {
    const { bq, seen } = fixture.client();
    await bq.publishMany(numberedMessages(3, 3));
    bq.handleBatch(SAMPLE_URN, () => {}, { maxSize: 4, maxWaitMs: 600_000 });
    void bq.run();
    await eventually(() => bq.health().queues[0]?.inFlight === 3);
    bq.pause();
    await seen.waitFor(() => seen.of("returned").length === 3);
    assert.deepEqual(await locksOf(fixture), Array(3).fill({ count, locked: false }));
  }, { lockMs, ...settings });
}

for (const [releases, count] of [["unanswered", 0], ["ignored", 1]] as const) {
  test(`an ${releases} release ends within the second of a forced stop`, async (fixture) => {
    const clock = fakeClock(Date.now());
    const transport = await fixture.opened(fixture.make(), { clock });
    const receiving = new AbortController();
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 2,
      receiving: receiving.signal,
      lost: () => {},
    });
    await fixture.store(SAMPLE_BODY);
    // One credit stays open, so the release first waits for a drain, which has no answer either.
    const [delivery] = await subscription.receive(2, 30_000);
    receiving.abort();
    await clock.advance(0);
    let result: string | undefined;
    void settleOne(subscription, delivery!, { kind: "return", unstarted: true })
      .then((settled) => result = settled);
    try {
      await clock.advance(800);
      await eventually(() => assert.equal(result, "settled"));
      // The open credit can lock the message again, so only its count shows the abandon.
      assert.equal((await locksOf(fixture))[0]!.count, count);
    } finally {
      await fixture.call("closeConnections"); // Ends the drain.
    }
  }, { lockMs, releases, lateDrains: true });
}

test(
  "a stop counts the delivery of a message that waits after its handler has run",
  async (fixture) => {
    const { bq, seen } = fixture.client();
    await bq.publish(SAMPLE_URN, {});
    bq.handle(SAMPLE_URN, () => {
      throw new RateLimitError(600_000);
    });
    void bq.run();
    await seen.waitFor("paused");
    await bq.close();
    assert.deepEqual(await locksOf(fixture), [{ count: 1, locked: false }]);
  },
  { lockMs },
);

test("deferrals that cannot be copied end at MaxDeliveryCount", async (fixture) => {
  const queue = `${fixture.queue}/Subscriptions/billing`;
  await fixture.call("configure", queue, { maxDeliveryCount: 5 });
  const { bq } = fixture.client({ deadLetter: false });
  const attempts: number[] = [];
  bq.handle(SAMPLE_URN, (_, { attempt }) => {
    attempts.push(attempt);
    throw new DeferError(1);
  });
  await bq.publish(SAMPLE_URN, {});
  void bq.run({ queue });
  await eventually(async () => (await fixture.bodies(`${queue}/$deadletterqueue`)).length === 1);
  assert.deepEqual(attempts, [1, 2, 3, 4, 5]);
}, { topic: true });

/** Detaches a link that has one delivery with the worker, and the message "late" in its inbox. */
async function afterDetach(
  fixture: Fixture,
): Promise<{ subscription: Subscription; held: Delivery; lost: string[] }> {
  const lost: string[] = [];
  const subscription = await (await fixture.transport()).subscribe(fixture.queue, {
    prefetch: 2,
    receiving: new AbortController().signal,
    lost: (delivery) => void lost.push(bodyText(delivery)),
  });
  await fixture.store("held", { group_id: "a key" });
  const [held] = await subscription.receive(2, 30_000);
  await fixture.store("late");
  await eventually(async () => (await fixture.messages())[1]!.locked);
  await fixture.call("detach", fixture.queue, "amqp:link:detach-forced");
  await eventually(async () =>
    lost.length > 0 || (await fixture.call("state", fixture.queue)).renewals === 2
  );
  return { subscription, held: held!, lost };
}

test("locks that outlive their link are renewed and settled by token (A18)", async (fixture) => {
  const { subscription, held, lost } = await afterDetach(fixture);
  const [late] = await subscription.receive(1, 30_000);
  assert.notEqual(await subscription.extend!(held), null);
  assert.equal(await settleOne(subscription, held, { kind: "ack" }), "settled");
  assert.equal(
    await settleOne(subscription, late!, { kind: "return", unstarted: true }),
    "settled",
  );
  assert.deepEqual({ lost, left: await locksOf(fixture) }, {
    lost: [],
    left: [{ count: 1, locked: false }],
  });
}, { lockMs });

for (const fault of ["locksNeedLink", "ignoresRenewals"] as const) {
  test(`a detach loses the locks that are not renewed: ${fault} (A18)`, async (fixture) => {
    const { subscription, lost } = await afterDetach(fixture);
    await fixture.store("next");
    const received = (await subscription.receive(2, 30_000)).map(bodyText);
    assert.deepEqual({ lost, received }, { lost: ["held"], received: ["next"] });
  }, { lockMs, [fault]: true });
}

test("a lock that has outlived its link is lost with the connection (A18)", async (fixture) => {
  const { lost } = await afterDetach(fixture);
  await fixture.call("closeConnections");
  await eventually(() => lost.length > 0);
  assert.deepEqual(lost, ["held"]);
}, { lockMs });

test("a settlement that a detach cuts off is repeated by token", async (fixture) => {
  await fixture.store(SAMPLE_BODY);
  const subscription = await fixture.subscribe(await fixture.transport());
  const [delivery] = await subscription.receive(1, 30_000);
  assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  assert.deepEqual(await fixture.bodies(), []);
}, { lockMs, detachesAtSettle: true });

test("a detach in one chunk with other frames keeps the connection (A18)", async (fixture) => {
  let joined: Buffer | undefined;
  let sent = Buffer.alloc(0);
  const relay = createServer((client) => {
    const peer = connect(Number(/:(\d+);/.exec(fixture.url)![1]), "127.0.0.1");
    client.on("error", () => {}).on("close", () => peer.destroy()).pipe(peer);
    client.on("data", (chunk: Buffer) => sent = Buffer.concat([sent, chunk]));
    peer.on("error", () => {}).on("close", () => client.destroy());
    peer.on("data", (chunk: Buffer) => {
      if (joined === undefined) return void client.write(chunk);
      joined = Buffer.concat([joined, chunk]);
      if (!joined.includes("detach-forced")) return;
      client.write(joined);
      joined = undefined;
    });
  });
  await new Promise<void>((resolve) => relay.listen(0, "127.0.0.1", resolve));
  try {
    const url = connectionString((relay.address() as AddressInfo).port);
    const subscription = await fixture.subscribe(await fixture.transport({ url }));
    await fixture.store("done");
    await fixture.store("held");
    const [done] = await subscription.receive(1, 30_000);
    const [held] = await subscription.receive(2, 30_000);
    joined = Buffer.alloc(0);
    await fixture.store("late");
    const acked = Promise.allSettled([settleOne(subscription, done!, { kind: "ack" })]);
    await eventually(async () => !(await fixture.bodies()).includes("done"));
    await fixture.call("detach", fixture.queue, "amqp:link:detach-forced");
    await acked;
    assert.equal(await settleOne(subscription, held!, { kind: "ack" }), "settled");
    // The headers of the frames `detach` and `end` on the receiver's channel.
    const detachAt = (): number => sent.indexOf("02000001005316", 0, "hex");
    const endAt = (): number => sent.indexOf("02000001005317", 0, "hex");
    await eventually(() => detachAt() >= 0 && endAt() >= 0);
    assert.ok(detachAt() < endAt(), "the session ended before the answer to the detach");
  } finally {
    relay.close();
  }
}, { lockMs });

test("releases and acks of one moment keep their own outcomes", async (fixture) => {
  const bodies = ["ack", "keep", "keep", "ack", "ack", "keep", "ack", "keep"];
  for (const body of bodies) await fixture.store(body);
  const subscription = await fixture.subscribe(await fixture.transport());
  const held: Delivery[] = [];
  while (held.length < bodies.length) held.push(...await subscription.receive(1, 30_000));
  await Promise.all(
    held.map((delivery) =>
      settleOne(
        subscription,
        delivery,
        bodyText(delivery) === "ack" ? { kind: "ack" } : { kind: "return", unstarted: true },
      )
    ),
  );
  assert.deepEqual(await fixture.bodies(), Array(4).fill("keep"));
}, { lockMs });
