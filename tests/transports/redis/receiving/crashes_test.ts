/**
 * Tests how Redis counts a message's crashes (`transports/redis/lua/parts/crashes.lua` and
 * `receiving/crash_marks.ts`), and how unstarted messages return to the head of the queue.
 *
 * An expired lease counts as a _crash_. After two crashes a message is a _suspect_, and its
 * delivery has `crashes: 1`. From then on, a crash adds to the count only if the worker has called
 * `runsAlone()` for that delivery. The counts are stored as _marks_ in a sorted set.
 *
 * On the legacy layout, other SDKs let a lease expire to delay a retry. A lease with a _foreign_
 * token, which they and older releases write, is therefore a crash only if it already has a mark.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { redis } from "@bq/redis";
import type { Delivery, Settlement, Subscription } from "@bq/core/transport";
import { SAMPLE_BODY, SAMPLE_MESSAGE_ID, sampleBodyWith } from "../../../contract/vectors.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture } from "../fixture.ts";
import { LAYOUTS } from "../scenario.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
/** Longer than the default lease of 90 s. */
const PAST_LEASE_SECONDS = 100;
const UNSTARTED: Settlement = { kind: "return", unstarted: true };

async function publish(fixture: Fixture, count: number): Promise<void> {
  const messages = Array.from({ length: count }, (_, n) => ({
    body: bytes(sampleBodyWith({}).replace(SAMPLE_MESSAGE_ID, crypto.randomUUID())),
    headers: { n: `${n}` },
  }));
  await fixture.transport.publish(fixture.queue, messages);
}

async function assertSettles(
  fixture: Fixture,
  deliveries: readonly Delivery[],
  settlement: Settlement,
): Promise<void> {
  const batch = deliveries.map((delivery) => ({ delivery, settlement }));
  const results = await Promise.all((await fixture.subscription()).settle(batch));
  assert.deepEqual(results, deliveries.map(() => "settled"));
}

/** Lets every lease expire, and reserves the messages again. */
function crashAndReserve(fixture: Fixture): Promise<readonly Delivery[]> {
  fixture.now += PAST_LEASE_SECONDS;
  return fixture.reserve(10);
}

function sortedCrashCounts(deliveries: readonly Delivery[]): (number | undefined)[] {
  return deliveries.map(({ crashes }) => crashes).sort();
}

function findMarkKeys(fixture: Fixture): Promise<string[]> {
  return fixture.server.list("KEYS", `*${fixture.queue}*:crashes`);
}

for (const layout of LAYOUTS) {
  const testOnLayout = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
    test(`${layout}: ${name}`, async () => {
      await (await Fixture.open(broker().port, { layout, batchSize: 1_000 })).run(work);
    }, { ignore });

  // Contract: R97.
  testOnLayout(
    "600 unstarted messages return to the head of the queue, unchanged and in order",
    async (fixture) => {
      await publish(fixture, 700);
      const before = await fixture.readKeys();
      const deliveries = await fixture.reserve(600);
      assert.equal(deliveries.length, 600);
      // One script call carries at most 256 settlements, so this takes several calls.
      await assertSettles(fixture, deliveries, UNSTARTED);
      assert.deepEqual(await fixture.readKeys(), before);
      assert.deepEqual(await findMarkKeys(fixture), []);
    },
  );

  // Contract: R71, R98.
  testOnLayout(
    "a message is a suspect after two crashes, and then only crashes after runsAlone() count",
    async (fixture) => {
      await publish(fixture, 3);
      const subscription = await fixture.subscription();
      assert.deepEqual(sortedCrashCounts(await fixture.reserve(3)), [
        undefined,
        undefined,
        undefined,
      ]);
      assert.deepEqual(sortedCrashCounts(await crashAndReserve(fixture)), [0, 0, 0]);
      let deliveries = await crashAndReserve(fixture);
      assert.deepEqual(sortedCrashCounts(deliveries), [1, 1, 1]);

      // The same message runs alone and crashes twice.
      for (const count of [2, 3]) {
        await subscription.runsAlone!(deliveries.find(({ crashes }) => crashes === count - 1)!);
        deliveries = await crashAndReserve(fixture);
        assert.deepEqual(sortedCrashCounts(deliveries), [1, 1, count]);
      }

      // No message runs alone in this crash, so no count changes.
      deliveries = await crashAndReserve(fixture);
      assert.deepEqual(sortedCrashCounts(deliveries), [1, 1, 3]);

      // The marks have an expiry, and are gone once the queue is empty.
      const [key] = await findMarkKeys(fixture);
      const ttlSeconds = Number(await fixture.server.call("TTL", key!));
      assert.ok(ttlSeconds > 0, `the marks have a TTL of ${ttlSeconds}`);
      await assertSettles(fixture, deliveries, { kind: "ack" });
      await fixture.reserve();
      assert.deepEqual(await findMarkKeys(fixture), []);
    },
  );

  testOnLayout(
    "a suspect keeps its crash count after a return, and loses it after a retry",
    async (fixture) => {
      await publish(fixture, 1);
      await fixture.reserveOne();
      await assertSettles(fixture, await crashAndReserve(fixture), UNSTARTED);
      assert.equal((await fixture.reserveOne()).crashes, 0);
      const [suspect] = await crashAndReserve(fixture);
      await (await fixture.subscription()).runsAlone!(suspect!);
      await assertSettles(fixture, [suspect!], UNSTARTED);
      const returned = await fixture.reserveOne();
      assert.equal(returned.crashes, 1);

      // After the retry, one more crash is not enough to make it a suspect again.
      await assertSettles(fixture, [returned], {
        kind: "retry",
        body: returned.body,
        attempts: 1,
        delayMs: 0,
      });
      assert.equal((await fixture.reserveOne()).crashes, undefined);
      assert.deepEqual(sortedCrashCounts(await crashAndReserve(fixture)), [0]);
    },
  );

  for (const settlement of [{ kind: "release", delayMs: 0 }, { kind: "return" }] as const) {
    for (const ranAlone of [false, true]) {
      testOnLayout(
        `a ${settlement.kind} keeps a suspect's crash count ${
          ranAlone ? "after" : "without"
        } runsAlone()`,
        async (fixture) => {
          await publish(fixture, 1);
          await fixture.reserveOne();
          await crashAndReserve(fixture);
          // The second crash makes a suspect, and a third while it runs alone makes its count 2.
          await (await fixture.subscription()).runsAlone!((await crashAndReserve(fixture))[0]!);
          const [suspect] = await crashAndReserve(fixture);

          if (ranAlone) await (await fixture.subscription()).runsAlone!(suspect!);
          await assertSettles(fixture, [suspect!], settlement);
          assert.equal((await fixture.reserveOne()).crashes, 2);
          assert.deepEqual(sortedCrashCounts(await crashAndReserve(fixture)), [2]);
        },
      );
    }
  }

  testOnLayout("a message that is handled after one crash leaves no mark", async (fixture) => {
    await publish(fixture, 2);
    await fixture.reserve(2);
    const deliveries = await crashAndReserve(fixture);
    assert.equal((await findMarkKeys(fixture)).length, 1);
    await assertSettles(fixture, deliveries, { kind: "ack" });
    assert.deepEqual(await findMarkKeys(fixture), []);
  });

  testOnLayout(
    "a crash count that version 0.4.0 stored is read, and survives another crash",
    async (fixture) => {
      await publish(fixture, 1);
      const ready = fixture.keys["ready"]!;
      const key = `${ready}:${layout === "zset" ? "reserved" : "processing"}:crashes`;
      // Store a count of 2 under the message's SHA-1, without the '+' mark of later versions.
      const script =
        "redis.call('ZADD', KEYS[2], 2, redis.sha1hex(redis.call('LINDEX', KEYS[1], 0)))";
      await fixture.server.call("EVAL", script, "2", ready, key);
      assert.equal((await fixture.reserveOne()).crashes, 2);
      assert.deepEqual(sortedCrashCounts(await crashAndReserve(fixture)), [2]);
    },
  );

  testOnLayout(
    "if another SDK consumes a crashed message, a reserve on the empty queue removes its mark",
    async (fixture) => {
      await publish(fixture, 1);
      await fixture.reserveOne();
      fixture.now += PAST_LEASE_SECONDS;
      await fixture.migrateOnce();
      await fixture.server.call("LPOP", fixture.keys["ready"]!);
      assert.equal((await findMarkKeys(fixture)).length, 1);
      assert.deepEqual(await fixture.reserve(), []);
      assert.deepEqual(await findMarkKeys(fixture), []);
    },
  );

  testOnLayout(
    "crash counts and returns to the head work for a user who may not run LPUSH or EXPIRE",
    async (fixture) => {
      const rules = ["on", ">pw", `~${fixture.keys["ready"]}*`, "+@all", "-lpush", "-expire"];
      await fixture.server.call("ACL", "SETUSER", layout, ...rules);
      const url = `redis://${layout}:pw@127.0.0.1:${broker().port}`;
      const transport = await fixture.opened(redis({ url, layout }), { clock: fixture.clock });
      const subscription = await fixture.subscribe(transport);
      await publish(fixture, 2);
      await fixture.reserve(2);
      await crashAndReserve(fixture);
      fixture.now += PAST_LEASE_SECONDS;
      const [first] = await subscription.receive(1, 0);
      assert.equal(first!.crashes, 1);
      await subscription.settle([{ delivery: first!, settlement: UNSTARTED }])[0];
      assert.deepEqual((await fixture.reserveOne()).body, first!.body);
    },
  );
}

const FOREIGN_LEASE = `0123456789abcdeffedcba9876543210:${SAMPLE_BODY}`;

function sha1(text: string): string {
  return createHash("sha1").update(text).digest("hex");
}

const FOREIGN_EXPIRIES = [
  { what: "is no crash if it has no mark", marks: {}, crashes: undefined },
  { what: "makes a suspect after one crash", marks: { [`+${sha1(SAMPLE_BODY)}`]: 1 }, crashes: 1 },
  { what: "keeps a suspect's count", marks: { [sha1(SAMPLE_BODY)]: 2 }, crashes: 2 },
  { what: "is a crash if it ran alone", marks: { [sha1(FOREIGN_LEASE)]: 3 }, crashes: 3 },
];

for (const { what, marks, crashes } of FOREIGN_EXPIRIES) {
  test(`legacy: an expired lease with a foreign token is requeued, and ${what}`, async () => {
    await (await Fixture.open(broker().port, { layout: "legacy" })).run(async (fixture) => {
      await fixture.writeKeys({
        processing: [SAMPLE_BODY],
        deadlines: [{ member: FOREIGN_LEASE, score: 1 }],
      });
      for (const [mark, score] of Object.entries(marks)) {
        await fixture.server.call("ZADD", `${fixture.queue}:processing:crashes`, `${score}`, mark);
      }
      const delivery = await fixture.reserveOne();
      assert.deepEqual(delivery.body, bytes(SAMPLE_BODY));
      assert.equal(delivery.crashes, crashes);
      assert.equal((await findMarkKeys(fixture)).length, crashes === undefined ? 0 : 1);
    });
  }, { ignore });
}

/** Registers a test with one message. The first `crashAndReceive` has no lease to expire. */
function testOnZset(
  name: string,
  { maxAttempts }: { maxAttempts: number },
  work: (subscription: Subscription, crashAndReceive: () => Promise<Delivery>) => Promise<void>,
): void {
  test(`zset, maxAttempts ${maxAttempts}: ${name}`, async () => {
    await (await Fixture.open(broker().port, { layout: "zset" })).run(async (fixture) => {
      await publish(fixture, 1);
      const { signal: receiving } = new AbortController();
      const options = { prefetch: 10, maxAttempts, receiving, lost() {} };
      const subscription = await fixture.transport.subscribe(fixture.queue, options);
      let receives = 0;
      await work(subscription, async () => {
        fixture.now += PAST_LEASE_SECONDS;
        // Alternate between the script's path for one job and its path for several.
        const max = 1 + receives % 2;
        receives++;
        return (await subscription.receive(max, 0))[0]!;
      });
    });
  }, { ignore });
}

function countsOf({ body, crashes = 0 }: Delivery): { attempts: number; crashes: number } {
  return { attempts: JSON.parse(new TextDecoder().decode(body)).attempts, crashes };
}

// Contract: R98.
for (const maxAttempts of [2, 3]) {
  testOnZset(
    "crashes do not use a message's last attempt until it has run alone",
    { maxAttempts },
    async (subscription, crashAndReceive) => {
      assert.equal(subscription.fixedWindow, false);
      await crashAndReceive();
      assert.deepEqual(countsOf(await crashAndReceive()), { attempts: 1, crashes: 0 });
      const suspect = { attempts: maxAttempts - 1, crashes: 1 };
      for (let crash = 2; crash <= 5; crash++) {
        const counts = countsOf(await crashAndReceive());
        assert.deepEqual(counts, suspect, `after crash ${crash}: ${JSON.stringify(counts)}`);
      }

      // A return undoes `runsAlone()`, so the next delivery has the same counts.
      let delivery = await crashAndReceive();
      await subscription.runsAlone!(delivery);
      await subscription.settle([{ delivery, settlement: UNSTARTED }])[0];

      // Each crash now counts. Once the count is 2, a reserve uses the last attempt.
      for (
        const counts of [suspect, { ...suspect, crashes: 2 }, { attempts: maxAttempts, crashes: 3 }]
      ) {
        delivery = await crashAndReceive();
        assert.deepEqual(countsOf(delivery), counts);
        await subscription.runsAlone!(delivery);
      }
    },
  );
}

testOnZset(
  "nothing is prefetched, and one crash makes a suspect",
  { maxAttempts: 1 },
  async (subscription, crashAndReceive) => {
    assert.equal(subscription.fixedWindow, true);
    await crashAndReceive();
    const suspect = await crashAndReceive();
    assert.deepEqual(countsOf(suspect), { attempts: 1, crashes: 1 });
    await subscription.runsAlone!(suspect);
    assert.deepEqual(countsOf(await crashAndReceive()), { attempts: 2, crashes: 2 });
  },
);

testOnZset(
  "a return after runsAlone() keeps the counts of a suspect on its last attempt",
  { maxAttempts: 2 },
  async (subscription, crashAndReceive) => {
    await crashAndReceive();
    await crashAndReceive();
    const delivery = await crashAndReceive();
    await subscription.runsAlone!(delivery);
    await Promise.all(subscription.settle([{ delivery, settlement: UNSTARTED }]));
    assert.deepEqual(countsOf(await crashAndReceive()), { attempts: 1, crashes: 1 });
  },
);
