/**
 * The evidence of crashes, and the return to the head of the list.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redis } from "@bq/redis";
import type { Delivery, Settlement, Subscription } from "@bq/core/transport";
import { SAMPLE_MESSAGE_ID, sampleBodyWith } from "../../../contract/vectors.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture } from "../fixture.ts";
import { LAYOUTS } from "../scenario.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const UNSTARTED: Settlement = { kind: "return", unstarted: true };

async function publish(fixture: Fixture, count: number): Promise<void> {
  const messages = Array.from({ length: count }, (_, n) => ({
    body: bytes(sampleBodyWith({}).replace(SAMPLE_MESSAGE_ID, crypto.randomUUID())),
    headers: { n: `${n}` },
  }));
  await fixture.transport.publish(fixture.queue, messages);
}

async function settle(
  fixture: Fixture,
  all: readonly Delivery[],
  settlement: Settlement,
): Promise<void> {
  const batch = all.map((delivery) => ({ delivery, settlement }));
  const results = await Promise.all((await fixture.subscription()).settle(batch));
  assert.deepEqual(results, all.map(() => "settled"));
}

/** Lets every lease run out, and reserves what is ready then. */
function afterCrash(fixture: Fixture): Promise<readonly Delivery[]> {
  fixture.now += 100;
  return fixture.reserve(10);
}

function crashesOf(all: readonly Delivery[]): (number | undefined)[] {
  return all.map(({ crashes }) => crashes).sort();
}

function marks(fixture: Fixture): Promise<string[]> {
  return fixture.server.list("KEYS", `*${fixture.queue}*:crashes`);
}

for (const layout of LAYOUTS) {
  const live = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
    test(`${layout}: ${name}`, async () => {
      await (await Fixture.open(broker().port, { layout, batchSize: 1_000 })).run(work);
    }, { ignore });

  // Contract: R97.
  live(
    "unstarted messages go back to the head as they were, also more than one call holds",
    async (fixture) => {
      await publish(fixture, 700);
      const before = await fixture.readKeys();
      const taken = await fixture.reserve(600);
      assert.equal(taken.length, 600);
      await settle(fixture, taken, UNSTARTED);
      assert.deepEqual(await fixture.readKeys(), before);
      assert.deepEqual(await marks(fixture), []);
    },
  );

  // Contract: R71, R98.
  live("the second crash makes a suspect, and then only a crash alone counts", async (fixture) => {
    await publish(fixture, 3);
    const subscription = await fixture.subscription();
    assert.deepEqual(crashesOf(await fixture.reserve(3)), [undefined, undefined, undefined]);
    assert.deepEqual(crashesOf(await afterCrash(fixture)), [undefined, undefined, undefined]);
    let all = await afterCrash(fixture);
    assert.deepEqual(crashesOf(all), [1, 1, 1]);
    for (const count of [2, 3]) {
      await subscription.runsAlone!(all.find(({ crashes }) => crashes === count - 1)!);
      all = await afterCrash(fixture);
      assert.deepEqual(crashesOf(all), [1, 1, count]);
    }
    all = await afterCrash(fixture);
    assert.deepEqual(crashesOf(all), [1, 1, 3]);
    const [key] = await marks(fixture);
    assert.ok(Number(await fixture.server.call("TTL", key!)) > 0);
    await settle(fixture, all, { kind: "ack" });
    await fixture.reserve();
    assert.deepEqual(await marks(fixture), []);
  });

  live("a suspect stays one after a return, and is none after a retry", async (fixture) => {
    await publish(fixture, 1);
    await fixture.reserveOne();
    await settle(fixture, await afterCrash(fixture), UNSTARTED);
    assert.equal((await fixture.reserveOne()).crashes, undefined);
    const [suspect] = await afterCrash(fixture);
    await (await fixture.subscription()).runsAlone!(suspect!);
    await settle(fixture, [suspect!], UNSTARTED);
    const again = await fixture.reserveOne();
    assert.equal(again.crashes, 1);
    await settle(fixture, [again], { kind: "retry", body: again.body, attempts: 1, delayMs: 0 });
    assert.equal((await fixture.reserveOne()).crashes, undefined);
    assert.deepEqual(crashesOf(await afterCrash(fixture)), [undefined]);
  });

  for (const settlement of [{ kind: "release", delayMs: 0 }, { kind: "return" }] as const) {
    for (const ranAlone of [false, true]) {
      live(
        `a ${settlement.kind} keeps the count of a suspect, ran alone: ${ranAlone}`,
        async (fixture) => {
          await publish(fixture, 1);
          await fixture.reserveOne();
          await afterCrash(fixture);
          await (await fixture.subscription()).runsAlone!((await afterCrash(fixture))[0]!);
          const [suspect] = await afterCrash(fixture);
          if (ranAlone) await (await fixture.subscription()).runsAlone!(suspect!);
          await settle(fixture, [suspect!], settlement);
          assert.equal((await fixture.reserveOne()).crashes, 2);
          assert.deepEqual(crashesOf(await afterCrash(fixture)), [2]);
        },
      );
    }
  }

  live("a message that is handled after one crash leaves no mark", async (fixture) => {
    await publish(fixture, 2);
    await fixture.reserve(2);
    await settle(fixture, await afterCrash(fixture), { kind: "ack" });
    assert.deepEqual(await marks(fixture), []);
  });

  live("a mark of version 0.4.0 keeps its meaning", async (fixture) => {
    await publish(fixture, 1);
    const ready = fixture.keys["ready"]!;
    const key = `${ready}:${layout === "zset" ? "reserved" : "processing"}:crashes`;
    const script =
      "redis.call('ZADD', KEYS[2], 2, redis.sha1hex(redis.call('LINDEX', KEYS[1], 0)))";
    await fixture.server.call("EVAL", script, "2", ready, key);
    assert.equal((await fixture.reserveOne()).crashes, 2);
    assert.deepEqual(crashesOf(await afterCrash(fixture)), [2]);
  });

  live(
    "the mark of a message that another SDK took goes when the queue is empty",
    async (fixture) => {
      await publish(fixture, 1);
      await fixture.reserveOne();
      fixture.now += 100;
      await fixture.migrateOnce();
      await fixture.server.call("LPOP", fixture.keys["ready"]!);
      assert.equal((await marks(fixture)).length, 1);
      assert.deepEqual(await fixture.reserve(), []);
      assert.deepEqual(await marks(fixture), []);
    },
  );

  live("a user without LPUSH and EXPIRE has both", async (fixture) => {
    const rules = ["on", ">pw", `~${fixture.keys["ready"]}*`, "+@all", "-lpush", "-expire"];
    await fixture.server.call("ACL", "SETUSER", layout, ...rules);
    const url = `redis://${layout}:pw@127.0.0.1:${broker().port}`;
    const transport = await fixture.opened(redis({ url, layout }), { clock: fixture.clock });
    const subscription = await fixture.subscribe(transport);
    await publish(fixture, 2);
    await fixture.reserve(2);
    await afterCrash(fixture);
    fixture.now += 100;
    const [first] = await subscription.receive(1, 0);
    assert.equal(first!.crashes, 1);
    await subscription.settle([{ delivery: first!, settlement: UNSTARTED }])[0];
    assert.deepEqual((await fixture.reserveOne()).body, first!.body);
  });
}

function onZset(
  name: string,
  maxAttempts: number,
  work: (subscription: Subscription, next: () => Promise<Delivery>) => Promise<void>,
): void {
  test(`zset, maxAttempts ${maxAttempts}: ${name}`, async () => {
    await (await Fixture.open(broker().port, { layout: "zset" })).run(async (fixture) => {
      await publish(fixture, 1);
      const { signal: receiving } = new AbortController();
      const options = { prefetch: 10, maxAttempts, receiving, lost() {} };
      const subscription = await fixture.transport.subscribe(fixture.queue, options);
      let receives = 0;
      await work(subscription, async () => {
        fixture.now += 100;
        // The script has a path for one job, and one for several.
        return (await subscription.receive(1 + receives++ % 2, 0))[0]!;
      });
    });
  }, { ignore });
}

function countsOf({ body, crashes = 0 }: Delivery): { attempts: number; crashes: number } {
  return { attempts: JSON.parse(new TextDecoder().decode(body)).attempts, crashes };
}

// Contract: R98.
for (const maxAttempts of [2, 3]) {
  onZset("shared crashes do not use the last attempt", maxAttempts, async (subscription, next) => {
    assert.equal(subscription.fixedWindow, false);
    await next();
    assert.deepEqual(countsOf(await next()), { attempts: 1, crashes: 0 });
    const suspect = { attempts: maxAttempts - 1, crashes: 1 };
    for (let crash = 0; crash < 4; crash++) assert.deepEqual(countsOf(await next()), suspect);
    let delivery = await next();
    await subscription.runsAlone!(delivery);
    await subscription.settle([{ delivery, settlement: UNSTARTED }])[0];
    for (
      const counts of [suspect, { ...suspect, crashes: 2 }, { attempts: maxAttempts, crashes: 3 }]
    ) {
      delivery = await next();
      assert.deepEqual(countsOf(delivery), counts);
      await subscription.runsAlone!(delivery);
    }
  });
}

onZset("nothing is prefetched, and one crash makes a suspect", 1, async (subscription, next) => {
  assert.equal(subscription.fixedWindow, true);
  await next();
  const suspect = await next();
  assert.deepEqual(countsOf(suspect), { attempts: 1, crashes: 1 });
  await subscription.runsAlone!(suspect);
  assert.deepEqual(countsOf(await next()), { attempts: 2, crashes: 2 });
});

onZset(
  "a return keeps the count of a suspect at its last attempt",
  2,
  async (subscription, next) => {
    await next();
    await next();
    const delivery = await next();
    await subscription.runsAlone!(delivery);
    await Promise.all(subscription.settle([{ delivery, settlement: UNSTARTED }]));
    assert.deepEqual(countsOf(await next()), { attempts: 1, crashes: 1 });
  },
);
