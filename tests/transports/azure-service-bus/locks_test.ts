/**
 * Tests requeues, and locks that outlive their AMQP link
 * (`transports/azure-service-bus/receiving/links.ts` and `subscription.ts`).
 *
 * A _release_ unlocks a message without raising its delivery count. If the release fails, the
 * transport _abandons_ the message, which does raise the count. After a _detach_, in which the
 * service closes a link, a message can only be settled by its lock _token_.
 *
 * The _peer_ (`peer/`) simulates the service. By default it behaves as Azure's own tests describe,
 * and the settings in a test's last argument select other behaviours.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { type AddressInfo, connect, createServer } from "node:net";
import { DeferError, RateLimitError } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import type { Delivery, Subscription } from "@bq/core/transport";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { bodyText } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Fixture, numberedMessages, peerTests } from "./fixture.ts";
import { connectionString, type EntitySettings } from "./peer/mod.ts";

const test = peerTests();
/** Long enough that no lock expires during a test. */
const lockMs = 300_000;

/** Returns the delivery count and lock state of each message in the queue. */
async function locksOf(fixture: Fixture): Promise<{ count: number; locked: boolean }[]> {
  return (await fixture.messages()).map(({ count, locked }) => ({ count, locked }));
}

const RELEASES: readonly { when: string; settings: EntitySettings; count: number }[] = [
  { when: "the release works", settings: {}, count: 0 },
  { when: "they are in sessions", settings: { sessions: true }, count: 0 },
  { when: "the release works but gets no reply", settings: { releases: "unanswered" }, count: 0 },
  { when: "the release is ignored", settings: { releases: "ignored" }, count: 1 },
  { when: "the release is refused", settings: { releases: "refused" }, count: 1 },
  { when: "the release is counted", settings: { releases: "counted" }, count: 1 },
  { when: "the link detaches during the release", settings: { detachesAtSettle: true }, count: 1 },
];

for (const { when, settings, count } of RELEASES) {
  test(
    `pause() unlocks waiting messages with delivery count ${count} when ${when}`,
    async (fixture) => {
      const { bq, seen } = fixture.client();
      await bq.publishMany(numberedMessages(3, 3));
      // The three messages wait in the worker, because their batch of four never fills.
      bq.handleBatch(SAMPLE_URN, () => {}, { maxSize: 4, maxWaitMs: 600_000 });
      void bq.run();
      await eventually(() => assert.equal(bq.health().queues[0]?.inFlight, 3));

      bq.pause();
      await seen.waitFor(() => seen.of("returned").length === 3);
      assert.deepEqual(await locksOf(fixture), Array(3).fill({ count, locked: false }));
    },
    { lockMs, ...settings },
  );
}

for (
  const { releases, count } of [
    { releases: "unanswered", count: 0 },
    { releases: "ignored", count: 1 },
  ] as const
) {
  test(
    `a requeue whose release is ${releases} settles within the 1 s that a forced stop allows`,
    async (fixture) => {
      const clock = fakeClock(Date.now());
      const transport = await fixture.opened(fixture.make(), { clock });
      const receiving = new AbortController();
      const subscription = await transport.subscribe(fixture.queue, {
        prefetch: 2,
        receiving: receiving.signal,
        lost: () => {},
      });
      await fixture.store(SAMPLE_BODY);
      // The receive asks for two messages and gets one. The release must first drain (cancel) the
      // unused credit, and the peer does not reply to the drain either.
      const [delivery] = await subscription.receive(2, 30_000);
      receiving.abort();
      await clock.advance(0);
      let result: string | undefined;
      void settleOne(subscription, delivery!, { kind: "return", unstarted: true })
        .then((settled) => result = settled);
      try {
        // The drain and the release each time out after 400 ms.
        await clock.advance(800);
        await eventually(() => assert.equal(result, "settled"));
        // The unused credit can lock the message again, so only its count shows the abandon.
        assert.equal((await locksOf(fixture))[0]!.count, count);
      } finally {
        await fixture.call("closeConnections"); // Aborts the pending drain.
      }
    },
    { lockMs, releases, lateDrains: true },
  );
}

test(
  "close() raises the delivery count of a message that is waiting after a RateLimitError",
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

test(
  "on a topic's subscription, a message that is always deferred is dead-lettered at MaxDeliveryCount",
  async (fixture) => {
    // A subscription accepts no publishes, so the worker cannot reset the count with a copy.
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
    await eventually(async () =>
      assert.equal((await fixture.bodies(`${queue}/$deadletterqueue`)).length, 1)
    );
    assert.deepEqual(attempts, [1, 2, 3, 4, 5]);
  },
  { topic: true },
);

/**
 * Detaches a link after the message "held" was received, and while "late" is still buffered in the
 * transport. Waits until both locks are renewed or a loss is reported. `lost` collects the bodies
 * of the deliveries whose locks are reported as lost.
 */
async function detachWithTwoLocks(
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
  const { subscription, held, lost } = await detachWithTwoLocks(fixture);
  const [late] = await subscription.receive(1, 30_000);
  assert.notEqual(await subscription.extend!(held), null);
  assert.equal(await settleOne(subscription, held, { kind: "ack" }), "settled");
  assert.equal(
    await settleOne(subscription, late!, { kind: "return", unstarted: true }),
    "settled",
  );

  // A release needs the link, so "late" was abandoned, which raised its count.
  assert.deepEqual(await locksOf(fixture), [{ count: 1, locked: false }]);
  assert.deepEqual(lost, []);
}, { lockMs });

for (
  const { when, fault } of [
    { when: "is refused", fault: "locksNeedLink" },
    { when: "gets no reply", fault: "ignoresRenewals" },
  ] as const
) {
  test(`after a detach, a lock is lost if its renewal ${when} (A18)`, async (fixture) => {
    const { subscription, lost } = await detachWithTwoLocks(fixture);
    await fixture.store("next");
    const received = (await subscription.receive(2, 30_000)).map(bodyText);
    // "late" was never handed out, so it is dropped from the buffer without a report.
    assert.deepEqual({ lost, received }, { lost: ["held"], received: ["next"] });
  }, { lockMs, [fault]: true });
}

test("a lock that has outlived its link is lost with the connection (A18)", async (fixture) => {
  const { lost } = await detachWithTwoLocks(fixture);
  await fixture.call("closeConnections");
  await eventually(() => lost.length > 0);
  assert.deepEqual(lost, ["held"]);
}, { lockMs });

test("an ack that is interrupted by a detach is retried by token", async (fixture) => {
  await fixture.store(SAMPLE_BODY);
  const subscription = await fixture.subscribe(await fixture.transport());
  const [delivery] = await subscription.receive(1, 30_000);
  assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  assert.deepEqual(await fixture.bodies(), []);
}, { lockMs, detachesAtSettle: true });

test(
  "the connection survives a detach that arrives in one TCP chunk with other frames (A18)",
  async (fixture) => {
    // While `withheld` is set, the relay collects the peer's frames in it. When the detach arrives,
    // the relay forwards them all in one write.
    let withheld: Buffer | undefined;
    let sentByClient = Buffer.alloc(0);
    const relay = createServer((client) => {
      const peer = connect(Number(/:(\d+);/.exec(fixture.url)![1]), "127.0.0.1");
      client.on("error", () => {}).on("close", () => peer.destroy()).pipe(peer);
      client.on("data", (chunk: Buffer) => sentByClient = Buffer.concat([sentByClient, chunk]));
      peer.on("error", () => {}).on("close", () => client.destroy());
      peer.on("data", (chunk: Buffer) => {
        if (withheld === undefined) return void client.write(chunk);
        withheld = Buffer.concat([withheld, chunk]);
        if (!withheld.includes("detach-forced")) return;
        client.write(withheld);
        withheld = undefined;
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

      // The chunk contains a new message, the reply to an ack, and the detach.
      withheld = Buffer.alloc(0);
      await fixture.store("late");
      const acked = Promise.allSettled([settleOne(subscription, done!, { kind: "ack" })]);
      await eventually(async () => !(await fixture.bodies()).includes("done"));
      await fixture.call("detach", fixture.queue, "amqp:link:detach-forced");
      await acked;

      // The lock on "held" would have been lost with the connection.
      assert.equal(await settleOne(subscription, held!, { kind: "ack" }), "settled");

      // The headers of the frames `detach` and `end` on the receiver's channel.
      const detachAt = (): number => sentByClient.indexOf("02000001005316", 0, "hex");
      const endAt = (): number => sentByClient.indexOf("02000001005317", 0, "hex");
      await eventually(() => detachAt() >= 0 && endAt() >= 0);
      assert.ok(
        detachAt() < endAt(),
        `the client sent 'end' (byte ${endAt()}) before its reply to the detach (byte ${detachAt()})`,
      );
    } finally {
      relay.close();
    }
  },
  { lockMs },
);

test("concurrent releases and acks each apply to the right message", async (fixture) => {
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
