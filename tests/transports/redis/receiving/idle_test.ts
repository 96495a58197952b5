/**
 * An idle worker blocks on the zset layout, and polls where its client has no second connection.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import type { Clock } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisTransport } from "@bq/redis";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { bytes, latinText } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type ClientKind, clientOf } from "../harness.ts";
import { Fixture, randomBytes } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const BODY = bytes('{"job":"urn:a:b:c","attempts":0}');

/** Counts the clients that are blocked on the server. */
async function blocked(fixture: Fixture): Promise<number> {
  return (await fixture.server.text("CLIENT", "LIST")).split("\n")
    .filter((line) => / cmd=blpop /.test(line)).length;
}

for (const client of ["own", "ioredis", "iovalkey", "node-redis"] as ClientKind[]) {
  // Contract: R91.
  test(`an idle worker blocks on a connection of its own, ${client}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    const { given, close } = clientOf({ broker: broker(), layout: "zset", client });
    const transport = redis({ layout: "zset", ...given });
    const receiving = new AbortController();
    try {
      await transport.open({
        clock: systemClock,
        random: () => 0,
        bytes: randomBytes,
        emit: () => {},
      });
      const subscription = await transport.subscribe(fixture.queue, {
        prefetch: 1,
        receiving: receiving.signal,
        lost: () => {},
      });
      const waiting = subscription.receive(1, 600_000);
      await eventually(async () => assert.equal(await blocked(fixture), 1));
      await fixture.transport.publish(fixture.queue, [{ body: BODY }]);
      const [delivery] = await waiting;
      assert.equal(latinText(delivery!.body), latinText(BODY));
      await settleOne(subscription, delivery!, { kind: "ack" });
      const idle = subscription.receive(1, 600_000);
      await eventually(async () => assert.equal(await blocked(fixture), 1));
      receiving.abort();
      assert.deepEqual(await idle, []);
      await subscription.close();
      await eventually(async () => assert.equal(await blocked(fixture), 0));
    } finally {
      await transport.close();
      await close();
      await fixture.close();
    }
  }, { ignore });
}

test("a client without a second connection polls", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    const waiting = (await fixture.subscription()).receive(1, 600_000);
    await fixture.transport.publish(fixture.queue, [{ body: BODY }]);
    assert.equal((await waiting).length, 1);
    assert.equal(await blocked(fixture), 0);
  } finally {
    await fixture.close();
  }
}, { ignore });

/** Makes a clock that records its sleeps and ends them at once. */
function counting(): { clock: Clock; slept: number[] } {
  const slept: number[] = [];
  let elapsed = 0;
  return {
    slept,
    clock: {
      now: () => 1_760_000_000_000 + elapsed,
      elapsed: () => elapsed,
      sleep: (ms) => {
        slept.push(ms);
        elapsed += ms;
        return Promise.resolve();
      },
    },
  };
}

/** Opens on the system clock, so that the dial has its real timeout, then changes the clock. */
async function openWith(transport: RedisTransport, later: Clock): Promise<void> {
  const clock = { ...systemClock };
  await transport.open({ clock, random: () => 0, bytes: randomBytes, emit: () => {} });
  Object.assign(clock, later);
}

test(
  "polling grows from 100 to 1,000 ms, ends at its deadline, and resets after a message",
  async () => {
    const queue = freshQueue();
    const { given, close } = clientOf({ broker: broker(), layout: "legacy", client: "raw" });
    const transport = redis({ layout: "legacy", ...given });
    const { clock, slept } = counting();
    try {
      await openWith(transport, clock);
      const subscription = await transport.subscribe(queue, {
        prefetch: 1,
        receiving: new AbortController().signal,
        lost: () => {},
      });
      assert.deepEqual(await subscription.receive(1, 5_000), []);
      assert.deepEqual(slept, [100, 200, 400, 800, 1000, 1000, 1000, 500]);
      // The backoff continues across receives.
      await subscription.receive(1, 1_000);
      assert.deepEqual(slept.slice(8), [1000]);
      await transport.publish(queue, [{ body: BODY }]);
      const [delivery] = await subscription.receive(1, 1_000);
      await settleOne(subscription, delivery!, { kind: "ack" });
      await subscription.receive(1, 300);
      assert.deepEqual(slept.slice(9), [100, 200]);
    } finally {
      await transport.close();
      await close();
    }
  },
  { ignore },
);

test("a receive that filled its slots wakes the one that sleeps", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "legacy" });
  const { given, close } = clientOf({ broker: broker(), layout: "legacy", client: "raw" });
  const transport = redis({ layout: "legacy", ...given });
  const sleeps: (() => void)[] = [];
  const sleep: Clock["sleep"] = (_, signal) =>
    new Promise((resolve) => {
      sleeps.push(resolve);
      signal?.addEventListener("abort", () => resolve(), { once: true });
    });
  try {
    await openWith(transport, { ...systemClock, sleep });
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 2,
      receiving: new AbortController().signal,
      lost: () => {},
    });
    const waiting = [subscription.receive(1, 600_000), subscription.receive(1, 600_000)];
    await eventually(() => sleeps.length === 1);
    for (let n = 0; n < 2; n++) await fixture.server.call("RPUSH", fixture.keys["ready"]!, BODY);
    // The test ends only the first sleep. The transport aborts the second.
    sleeps[0]!();
    assert.equal((await Promise.all(waiting)).flat().length, 2);
  } finally {
    await transport.close();
    await close();
    await fixture.close();
  }
}, { ignore });
