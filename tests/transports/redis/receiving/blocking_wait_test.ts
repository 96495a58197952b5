/**
 * Tests how an idle worker waits on the zset layout (`transports/redis/receiving/token_wait.ts`).
 *
 * The worker runs `BLPOP` on a second, _blocking connection_ until a publisher pushes a wake-up
 * _token_ to the notify key. The script that reserves messages is pipelined after the `BLPOP`. When
 * receiving stops, the worker ends the `BLPOP` by pushing to a private _cancel key_, because
 * disconnecting could lose a reply that carries messages.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import type { Delivery, Subscription } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisArgument, type RedisClient, type RedisOptions } from "@bq/redis";
import { latin, latinText } from "../../../fixtures/bytes.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { Fixture, randomBytes } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const body = (n: number): string => `{"job":"urn:a:b:c","n":${n},"attempts":0}`;
const FOREVER_MS = 600_000;
const DEFAULT_LEASE_SECONDS = 90;

/** A client that records its commands and can delay its replies. */
class RecordingClient implements RedisClient {
  readonly #port: number;
  readonly #inner: Promise<RespClient>;
  readonly sent: string[] = [];
  /** The timeouts of its BLPOP commands, in seconds. */
  readonly blockTimeouts: number[] = [];
  readonly duplicates: RecordingClient[] = [];
  /** Replies wait for this promise. */
  repliesReleased: Promise<void> = Promise.resolve();
  /** While true, every command fails. */
  isCut = false;
  isClosed = false;
  /** `connect()` waits for this promise. A duplicate inherits it. */
  connecting: Promise<void> = Promise.resolve();
  /** If false, BLPOP is sent without a timeout, so that it cannot return between two test steps. */
  timesOut = false;

  constructor(port: number) {
    this.#port = port;
    this.#inner = RespClient.connect(port);
  }

  async call(args: readonly RedisArgument[]): Promise<never> {
    this.sent.push(String(args[0]));
    if (args[0] === "BLPOP") {
      this.blockTimeouts.push(Number(args.at(-1)));
      if (!this.timesOut) args = args.with(-1, "0");
    }
    if (this.isCut) throw new Error("the connection is cut");
    const answer = await (await this.#inner).call(...args);
    await this.repliesReleased;
    return answer as never;
  }

  async connect(): Promise<void> {
    await this.connecting;
  }

  duplicate(): RedisClient {
    const copy = new RecordingClient(this.#port);
    copy.connecting = this.connecting;
    copy.timesOut = this.timesOut;
    this.duplicates.push(copy);
    return copy;
  }

  async close(): Promise<void> {
    this.isClosed = true;
    await (await this.#inner).close();
  }
}

interface Scenario {
  readonly fixture: Fixture;
  readonly client: RecordingClient;
  readonly subscription: Subscription;
  /** The connection that blocks, once there is one. */
  readonly blockingClient: () => RecordingClient;
  readonly receiving: AbortController;
}

async function withSubscription(
  run: (scenario: Scenario) => Promise<void>,
  options: RedisOptions = {},
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  const client = new RecordingClient(broker().port);
  const transport = redis({ client, layout: "zset", ...options });
  const receiving = new AbortController();
  try {
    await transport.open({
      clock: fixture.clock,
      random: () => 0,
      bytes: randomBytes,
      emit: () => {},
    });
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 1,
      receiving: receiving.signal,
      lost: () => {},
    });
    await run({
      fixture,
      client,
      subscription,
      receiving,
      blockingClient: () => client.duplicates.at(-1)!,
    });
  } finally {
    await transport.close();
    await fixture.close();
    await client.close();
  }
}

async function untilBlocked(fixture: Fixture): Promise<void> {
  await eventually(async () => {
    const clients = await fixture.server.text("CLIENT", "LIST");
    assert.equal(clients.match(/ cmd=blpop /g)?.length, 1);
  });
}

async function countCancelKeys(fixture: Fixture): Promise<number> {
  return (await fixture.server.list("KEYS", `${fixture.keys["notify"]}:*`)).length;
}

const bodiesOf = (deliveries: readonly Delivery[]): string[] =>
  deliveries.map(({ body }) => latinText(body));

test(
  "a blocked receive() gets several messages without a command on the main connection",
  () =>
    withSubscription(async ({ fixture, client, subscription, blockingClient }) => {
      const waiting = subscription.receive(8, FOREVER_MS);
      await untilBlocked(fixture);
      const sentBefore = client.sent.length;
      await fixture.transport.publish(
        fixture.queue,
        [0, 1, 2].map((n) => ({ body: latin(body(n)) })),
      );
      const deliveries = await waiting;
      assert.deepEqual(bodiesOf(deliveries), [body(0), body(1), body(2)]);
      assert.equal(
        client.sent.length,
        sentBefore,
        `the main connection sent ${client.sent.join()}`,
      );
      assert.deepEqual(blockingClient().sent.slice(-2), ["BLPOP", "EVALSHA"]);
      for (const delivery of deliveries) {
        assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
      }
      assert.deepEqual((await fixture.readKeys()).reserved, []);
    }),
  { ignore },
);

test(
  "a reservation at the end of a blocking wait gets a full lease",
  () =>
    withSubscription(async ({ fixture, subscription }) => {
      fixture.now = 1_760_000_000.9;
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      const [delivery] = await waiting;
      const { score } = (await fixture.readKeys()).reserved[0]!;
      // The lease counts from the latest time at which the one-second wait can end, rounded down.
      assert.equal(score, 1_760_000_001 + DEFAULT_LEASE_SECONDS);
      assert.equal(delivery!.leaseUntilMs, score * 1_000);
    }),
  { ignore },
);

test(
  "stopping ends a blocked receive() through the cancel key, and keeps the connection",
  () =>
    withSubscription(async ({ fixture, subscription, receiving, blockingClient }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      const original = blockingClient();
      const sentBefore = original.sent.length;

      receiving.abort();
      assert.deepEqual(await waiting, []);
      assert.equal(blockingClient(), original);
      assert.equal(original.sent.length, sentBefore);
      assert.equal(await original.call(["PING"]), "PONG");
      assert.equal(await countCancelKeys(fixture), 0);
      assert.deepEqual(await subscription.receive(1, FOREVER_MS), []);
    }),
  { ignore },
);

test(
  "a message that arrives while receiving stops is delivered or stays in the queue",
  async () => {
    // The rounds vary the timing of the race between the publish and the stop.
    for (let round = 0; round < 60; round++) {
      await withSubscription(async ({ fixture, subscription, receiving }) => {
        const waiting = subscription.receive(1, FOREVER_MS);
        if (round % 2 === 0) await untilBlocked(fixture);
        const published = fixture.transport.publish(fixture.queue, [{ body: latin(body(round)) }]);
        for (let turn = 0; turn < round % 7; turn++) await Promise.resolve();
        receiving.abort();
        const deliveries = await waiting;
        await published;
        const { ready, reserved } = await fixture.readKeys();
        const afterStop = `round ${round}: ${deliveries.length} delivered, ` +
          `${ready.length} ready, ${reserved.length} reserved`;
        assert.equal(deliveries.length + ready.length, 1, afterStop);
        assert.equal(reserved.length, deliveries.length, afterStop);

        await subscription.close();
        const keys = await fixture.readKeys();
        const afterClose = `round ${round}, after close(): ${JSON.stringify(keys)}`;
        assert.deepEqual(keys.reserved, [], afterClose);
        assert.equal(keys.ready.length + keys.delayed.length, 1, afterClose);
      });
    }
  },
  { ignore },
);

test(
  "a message that arrives after a forced close returns to the queue",
  () =>
    withSubscription(async ({ fixture, subscription, blockingClient }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);

      // Redis reserves the message, but its reply is delayed until after the close.
      const release = Promise.withResolvers<void>();
      blockingClient().repliesReleased = release.promise;
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      await eventually(async () => assert.equal((await fixture.readKeys()).reserved.length, 1));
      await subscription.close({ signal: AbortSignal.abort() });
      assert.deepEqual(await waiting, []);

      release.resolve();
      await eventually(async () => {
        const { reserved, ready } = await fixture.readKeys();
        assert.equal(reserved.length, 0);
        assert.equal(ready.length, 1);
      });
    }),
  { ignore },
);

test(
  "stopping drops the blocking connection if the push to the cancel key fails",
  () =>
    withSubscription(async ({ fixture, client, subscription, receiving }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      client.isCut = true;
      receiving.abort();
      assert.deepEqual(await waiting, []);
      await eventually(async () => {
        assert.doesNotMatch(await fixture.server.text("CLIENT", "LIST"), / cmd=blpop /);
      });
    }),
  { ignore },
);

test(
  "stopping drops the blocking connection if BLPOP does not reply within 2 s",
  () =>
    withSubscription(async ({ fixture, subscription, receiving, blockingClient }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      blockingClient().repliesReleased = new Promise(() => {});
      const startMs = systemClock.elapsed();
      receiving.abort();
      assert.deepEqual(await waiting, []);
      // The bound is the 2 s timeout, less a margin.
      const waitedMs = systemClock.elapsed() - startMs;
      assert.ok(waitedMs >= 1_900, `receive() returned after ${waitedMs} ms`);
      await eventually(() => assert.equal(blockingClient().isClosed, true));
    }),
  { ignore },
);

test(
  "with retryAfterMs: null, nothing is reserved on the blocking connection",
  () =>
    withSubscription(async ({ fixture, subscription, receiving, blockingClient }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      assert.deepEqual(bodiesOf(await waiting), [body(0)]);
      // Without a lease, a message whose reply was lost would stay reserved forever.
      const { sent } = blockingClient();
      assert.ok(sent.every((command) => command === "BLPOP"), `the commands were ${sent.join()}`);

      const idle = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      receiving.abort();
      assert.deepEqual(await idle, []);
    }, { retryAfterMs: null }),
  { ignore },
);

test(
  "messages arrive although the notify key has the wrong type",
  () =>
    withSubscription(async ({ fixture, subscription }) => {
      await fixture.server.call("SET", fixture.keys["notify"]!, "no list");
      const waiting = subscription.receive(1, FOREVER_MS);
      await fixture.server.call("RPUSH", fixture.keys["ready"]!, latin(body(0)));
      assert.deepEqual(bodiesOf(await waiting), [body(0)]);
    }),
  { ignore },
);

test(
  "a blocked receive() gets a delayed message that becomes due",
  () =>
    withSubscription(async ({ fixture, client, subscription }) => {
      client.timesOut = true;
      await fixture.writeKeys({ delayed: [{ member: body(0), score: 1_760_000_001 }] });
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      fixture.now += 1;
      assert.deepEqual(bodiesOf(await waiting), [body(0)]);
    }),
  { ignore },
);

test(
  "a blocked receive() gets its message even if the server's script cache was flushed",
  () =>
    withSubscription(async ({ fixture, subscription }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      await fixture.server.call("SCRIPT", "FLUSH");
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      assert.deepEqual(bodiesOf(await waiting), [body(0)]);
    }),
  { ignore },
);

test(
  "a full batch wakes the next receive without a token",
  () =>
    withSubscription(async ({ fixture, subscription, blockingClient }) => {
      const waiting = [subscription.receive(1, FOREVER_MS), subscription.receive(1, FOREVER_MS)];
      await untilBlocked(fixture);
      // BLPOP takes one token and the pipelined reserve takes the other, so none is left.
      await fixture.transport.publish(fixture.queue, [0, 1].map((n) => ({ body: latin(body(n)) })));
      assert.deepEqual(bodiesOf((await Promise.all(waiting)).flat()), [body(0), body(1)]);
      assert.equal(blockingClient().sent.filter((command) => command === "BLPOP").length, 1);
    }),
  { ignore },
);

test(
  "stopping keeps the blocking connection even if the user may not run EXPIRE",
  () =>
    withSubscription(async ({ fixture, subscription, receiving, blockingClient }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      const original = blockingClient();
      await fixture.server.call("ACL", "SETUSER", "default", "-expire");
      try {
        receiving.abort();
        assert.deepEqual(await waiting, []);
      } finally {
        await fixture.server.call("ACL", "SETUSER", "default", "+@all");
      }
      assert.equal(original.isClosed, false);
    }),
  { ignore },
);

test(
  "a lost blocking connection is replaced even if its close() rejects",
  () =>
    withSubscription(async ({ fixture, subscription, blockingClient }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      const broken = blockingClient();
      await broken.close();
      broken.close = () => Promise.reject(new Error("no"));
      await eventually(() => assert.notEqual(blockingClient(), broken));
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      assert.deepEqual(bodiesOf(await waiting), [body(0)]);
    }),
  { ignore },
);

test(
  "the time spent opening the blocking connection does not shorten the lease",
  () =>
    withSubscription(async ({ fixture, client, subscription }) => {
      const connected = Promise.withResolvers<void>();
      client.connecting = connected.promise;
      const waiting = subscription.receive(1, FOREVER_MS);
      await eventually(() => client.duplicates.length === 1);
      fixture.now += 5;
      connected.resolve();
      await untilBlocked(fixture);
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      await waiting;
      const { score } = (await fixture.readKeys()).reserved[0]!;
      assert.ok(
        score >= fixture.now + DEFAULT_LEASE_SECONDS,
        `the lease has ${score - fixture.now} s left`,
      );
    }),
  { ignore },
);

test(
  "R19 each BLPOP blocks for at most a second, and no longer than the receive's timeout",
  () =>
    withSubscription(async ({ fixture, client, subscription, receiving, blockingClient }) => {
      client.timesOut = true;
      assert.deepEqual(await subscription.receive(1, 500), []);
      // A slow machine may not block at all.
      for (const seconds of client.duplicates[0]?.blockTimeouts ?? []) {
        assert.ok(seconds > 0 && seconds <= 0.5, `a BLPOP had a timeout of ${seconds} s`);
      }

      const waiting = subscription.receive(1, FOREVER_MS);
      await untilBlocked(fixture);
      // The first wait is shorter when it includes the dial.
      await eventually(() => assert.equal(blockingClient().blockTimeouts.at(-1), 1));
      receiving.abort();
      assert.deepEqual(await waiting, []);
      const { blockTimeouts } = blockingClient();
      assert.ok(
        blockTimeouts.every((seconds) => seconds <= 1),
        `the BLPOP timeouts were ${blockTimeouts.join()} s`,
      );
    }),
  { ignore },
);
