/**
 * Tests how `receive()` waits on an empty queue (`transports/redis/receiving/idle_wait.ts` and
 * `blocking_connection.ts`). It blocks on a second connection, or polls if the client cannot open
 * one. The "raw" client and the fixture's own client cannot, so they poll.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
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
async function countBlockedClients(fixture: Fixture): Promise<number> {
  return (await fixture.server.text("CLIENT", "LIST")).split("\n")
    .filter((line) => / cmd=blpop /.test(line)).length;
}

for (const client of ["own", "ioredis", "iovalkey", "node-redis"] as ClientKind[]) {
  // Contract: R91.
  test(
    `${client} client: receive() blocks on a second connection until a message or a stop`,
    async () => {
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
        const clientsAfterOpen = await fixture.server.text("CLIENT", "LIST");
        const subscription = await transport.subscribe(fixture.queue, {
          prefetch: 1,
          receiving: receiving.signal,
          lost: () => {},
        });

        // A message ends the first wait.
        const waiting = subscription.receive(1, 600_000);
        await eventually(async () => assert.equal(await countBlockedClients(fixture), 1));
        await eventually(async () => {
          const clients = await fixture.server.text("CLIENT", "LIST");
          const blockedId = /^id=(\d+) .* cmd=blpop /m.exec(clients)?.[1];
          assert.ok(blockedId !== undefined, `no client is blocked: ${clients}`);
          assert.doesNotMatch(clientsAfterOpen, new RegExp(`^id=${blockedId} `, "m"));
        });
        await fixture.transport.publish(fixture.queue, [{ body: BODY }]);
        const [delivery] = await waiting;
        assert.equal(latinText(delivery!.body), latinText(BODY));
        await settleOne(subscription, delivery!, { kind: "ack" });

        // Stopping ends the second wait.
        const idle = subscription.receive(1, 600_000);
        await eventually(async () => assert.equal(await countBlockedClients(fixture), 1));
        receiving.abort();
        assert.deepEqual(await idle, []);
        await subscription.close();
        await eventually(async () => assert.equal(await countBlockedClients(fixture), 0));
      } finally {
        await transport.close();
        await close();
        await fixture.close();
      }
    },
    { ignore },
  );
}

test("receive() polls for a message if the client has no second connection", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    const subscription = await fixture.subscription();
    // Load the script now. The next reserve then precedes the publish on their shared connection.
    assert.deepEqual(await subscription.receive(1, 0), []);
    const waiting = subscription.receive(1, 600_000);
    await fixture.transport.publish(fixture.queue, [{ body: BODY }]);
    assert.equal((await waiting).length, 1);
    assert.equal(await countBlockedClients(fixture), 0);
  } finally {
    await fixture.close();
  }
}, { ignore });

/** Creates a clock that records its sleeps and finishes them immediately. */
function recordingClock(): { clock: Clock; slept: number[] } {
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
async function openWithClock(transport: RedisTransport, clockAfterOpen: Clock): Promise<void> {
  const clock = { ...systemClock };
  await transport.open({ clock, random: () => 0, bytes: randomBytes, emit: () => {} });
  Object.assign(clock, clockAfterOpen);
}

test(
  "the polling interval doubles from 100 to 1,000 ms, fits the timeout, and resets on a message",
  async () => {
    const queue = freshQueue();
    const { given, close } = clientOf({ broker: broker(), layout: "legacy", client: "raw" });
    const transport = redis({ layout: "legacy", ...given });
    const { clock, slept } = recordingClock();
    try {
      await openWithClock(transport, clock);
      const subscription = await transport.subscribe(queue, {
        prefetch: 1,
        receiving: new AbortController().signal,
        lost: () => {},
      });

      // The last sleep is cut to the 500 ms that remain of the 5 s.
      assert.deepEqual(await subscription.receive(1, 5_000), []);
      assert.deepEqual(slept, [100, 200, 400, 800, 1000, 1000, 1000, 500]);

      // The backoff continues across receives.
      await subscription.receive(1, 1_000);
      assert.deepEqual(slept.slice(8), [1000]);

      // A message resets the backoff.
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

test("a receive() that gets a full batch wakes another receive() that is sleeping", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "legacy" });
  const { given, close } = clientOf({ broker: broker(), layout: "legacy", client: "raw" });
  const transport = redis({ layout: "legacy", ...given });
  const sleepResolvers: (() => void)[] = [];
  const sleep: Clock["sleep"] = (_, signal) =>
    new Promise((resolve) => {
      sleepResolvers.push(resolve);
      signal?.addEventListener("abort", () => resolve(), { once: true });
    });
  try {
    await openWithClock(transport, { ...systemClock, sleep });
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 2,
      receiving: new AbortController().signal,
      lost: () => {},
    });
    const waiting = [subscription.receive(1, 600_000), subscription.receive(1, 600_000)];
    await eventually(() => sleepResolvers.length === 1);
    for (let n = 0; n < 2; n++) await fixture.server.call("RPUSH", fixture.keys["ready"]!, BODY);
    // The test ends only the first sleep. The transport aborts the second.
    sleepResolvers[0]!();
    assert.equal((await Promise.all(waiting)).flat().length, 2);
  } finally {
    await transport.close();
    await close();
    await fixture.close();
  }
}, { ignore });
