/**
 * The blocking wait of an idle worker, and the reserve that follows it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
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

/** A client that records its commands and can delay its replies. */
class RecordingClient implements RedisClient {
  readonly #port: number;
  readonly #inner: Promise<RespClient>;
  readonly sent: string[] = [];
  /** The timeouts of its BLPOP commands, in seconds. */
  readonly slices: number[] = [];
  readonly copies: RecordingClient[] = [];
  /** Replies wait for this promise. */
  hold: Promise<void> = Promise.resolve();
  cut = false;
  closed = false;
  /** A copy connects when this has resolved. */
  connecting: Promise<void> = Promise.resolve();
  /** When false, a BLPOP has no timeout on the server, so it cannot end between two steps of a test. */
  timesOut = false;

  constructor(port: number) {
    this.#port = port;
    this.#inner = RespClient.connect(port);
  }

  async call(args: readonly RedisArgument[]): Promise<never> {
    this.sent.push(String(args[0]));
    if (args[0] === "BLPOP") {
      this.slices.push(Number(args.at(-1)));
      if (!this.timesOut) args = args.with(-1, "0");
    }
    if (this.cut) throw new Error("the connection is cut");
    const answer = await (await this.#inner).call(...args);
    await this.hold;
    return answer as never;
  }

  async connect(): Promise<void> {
    await this.connecting;
  }

  duplicate(): RedisClient {
    const copy = new RecordingClient(this.#port);
    copy.connecting = this.connecting;
    copy.timesOut = this.timesOut;
    this.copies.push(copy);
    return copy;
  }

  async close(): Promise<void> {
    this.closed = true;
    await (await this.#inner).close();
  }
}

interface Scenario {
  readonly fixture: Fixture;
  readonly client: RecordingClient;
  readonly subscription: Subscription;
  /** The connection that blocks, once there is one. */
  readonly blocking: () => RecordingClient;
  readonly receiving: AbortController;
}

async function scenario(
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
    await run({ fixture, client, subscription, receiving, blocking: () => client.copies.at(-1)! });
  } finally {
    await transport.close();
    await fixture.close();
    await client.close();
  }
}

async function isBlocked(fixture: Fixture): Promise<void> {
  await eventually(async () => {
    const clients = await fixture.server.text("CLIENT", "LIST");
    assert.equal(clients.match(/ cmd=blpop /g)?.length, 1);
  });
}

async function wakes(fixture: Fixture): Promise<number> {
  return (await fixture.server.list("KEYS", `${fixture.keys["notify"]}:*`)).length;
}

const bodies = (deliveries: readonly Delivery[]): string[] =>
  deliveries.map(({ body }) => latinText(body));

test(
  "the reply on the blocking connection carries several messages",
  () =>
    scenario(async ({ fixture, client, subscription, blocking }) => {
      const waiting = subscription.receive(8, FOREVER_MS);
      await isBlocked(fixture);
      const before = client.sent.length;
      await fixture.transport.publish(
        fixture.queue,
        [0, 1, 2].map((n) => ({ body: latin(body(n)) })),
      );
      const taken = await waiting;
      assert.deepEqual(bodies(taken), [body(0), body(1), body(2)]);
      assert.equal(client.sent.length, before, client.sent.join());
      assert.deepEqual(blocking().sent.slice(-2), ["BLPOP", "EVALSHA"]);
      for (const delivery of taken) {
        assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
      }
      assert.deepEqual((await fixture.readKeys()).reserved, []);
    }),
  { ignore },
);

test(
  "a reservation at the end of a blocking wait gets a full lease",
  () =>
    scenario(async ({ fixture, subscription }) => {
      fixture.now = 1_760_000_000.9;
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      const [delivery] = await waiting;
      const { score } = (await fixture.readKeys()).reserved[0]!;
      assert.equal(score, 1_760_000_001 + 90);
      assert.equal(delivery!.leaseUntilMs, score * 1_000);
    }),
  { ignore },
);

test(
  "a stop ends the wait by a wake, not by dropping the connection",
  () =>
    scenario(async ({ fixture, subscription, receiving, blocking }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      const [used, sent] = [blocking(), blocking().sent.length];
      receiving.abort();
      assert.deepEqual(await waiting, []);
      assert.equal(blocking(), used);
      assert.equal(used.sent.length, sent);
      assert.equal(await used.call(["PING"]), "PONG");
      assert.equal(await wakes(fixture), 0);
      assert.deepEqual(await subscription.receive(1, FOREVER_MS), []);
    }),
  { ignore },
);

test("a message that arrives during the stop is delivered or stays in the queue", async () => {
  for (let round = 0; round < 60; round++) {
    await scenario(async ({ fixture, subscription, receiving }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      if (round % 2 === 0) await isBlocked(fixture);
      const published = fixture.transport.publish(fixture.queue, [{ body: latin(body(round)) }]);
      for (let turn = 0; turn < round % 7; turn++) await Promise.resolve();
      receiving.abort();
      const taken = await waiting;
      await published;
      const { ready, reserved } = await fixture.readKeys();
      assert.equal(taken.length + ready.length, 1);
      assert.equal(reserved.length, taken.length);
      await subscription.close();
      const after = await fixture.readKeys();
      assert.deepEqual(after.reserved, []);
      assert.equal(after.ready.length + after.delayed.length, 1);
    });
  }
}, { ignore });

test(
  "a message that arrives after a forced close returns to the queue",
  () =>
    scenario(async ({ fixture, subscription, blocking }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      const reserved = Promise.withResolvers<void>();
      blocking().hold = reserved.promise;
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      await eventually(async () => assert.equal((await fixture.readKeys()).reserved.length, 1));
      await subscription.close({ signal: AbortSignal.abort() });
      assert.deepEqual(await waiting, []);
      reserved.resolve();
      await eventually(async () => {
        const { reserved, ready } = await fixture.readKeys();
        assert.deepEqual([reserved.length, ready.length], [0, 1]);
      });
    }),
  { ignore },
);

test(
  "a stop that cannot wake drops the connection",
  () =>
    scenario(async ({ fixture, client, subscription, receiving }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      client.cut = true;
      receiving.abort();
      assert.deepEqual(await waiting, []);
      await eventually(async () => {
        assert.doesNotMatch(await fixture.server.text("CLIENT", "LIST"), / cmd=blpop /);
      });
    }),
  { ignore },
);

test(
  "a wait that ignores its wake loses its connection",
  () =>
    scenario(async ({ fixture, subscription, receiving, blocking }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      blocking().hold = new Promise(() => {});
      const startMs = systemClock.elapsed();
      receiving.abort();
      assert.deepEqual(await waiting, []);
      assert.ok(systemClock.elapsed() - startMs >= 1_900);
    }),
  { ignore },
);

test(
  "without deadlines nothing is reserved on a connection that may be dropped",
  () =>
    scenario(async ({ fixture, subscription, receiving, blocking }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      assert.deepEqual(bodies(await waiting), [body(0)]);
      assert.ok(blocking().sent.every((command) => command === "BLPOP"));
      const idle = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      receiving.abort();
      assert.deepEqual(await idle, []);
    }, { retryAfterMs: null }),
  { ignore },
);

test(
  "messages arrive although the notify key has the wrong type",
  () =>
    scenario(async ({ fixture, subscription }) => {
      await fixture.server.call("SET", fixture.keys["notify"]!, "no list");
      const waiting = subscription.receive(1, FOREVER_MS);
      await fixture.server.call("RPUSH", fixture.keys["ready"]!, latin(body(0)));
      assert.deepEqual(bodies(await waiting), [body(0)]);
    }),
  { ignore },
);

test(
  "a delayed message comes when it is due, though the wait began before",
  () =>
    scenario(async ({ fixture, client, subscription }) => {
      client.timesOut = true;
      await fixture.writeKeys({ delayed: [{ member: body(0), score: 1_760_000_001 }] });
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      fixture.now += 1;
      assert.deepEqual(bodies(await waiting), [body(0)]);
    }),
  { ignore },
);

test(
  "a server that forgot its scripts between two waits loses nothing",
  () =>
    scenario(async ({ fixture, subscription }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      await fixture.server.call("SCRIPT", "FLUSH");
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      assert.deepEqual(bodies(await waiting), [body(0)]);
    }),
  { ignore },
);

test(
  "a full batch wakes the next receive without a token",
  () =>
    scenario(async ({ fixture, subscription, blocking }) => {
      const waiting = [subscription.receive(1, FOREVER_MS), subscription.receive(1, FOREVER_MS)];
      await isBlocked(fixture);
      // The wait takes one token, and the reserve behind it the other one.
      await fixture.transport.publish(fixture.queue, [0, 1].map((n) => ({ body: latin(body(n)) })));
      assert.deepEqual(bodies((await Promise.all(waiting)).flat()), [body(0), body(1)]);
      assert.equal(blocking().sent.filter((command) => command === "BLPOP").length, 1);
    }),
  { ignore },
);

test(
  "a user without EXPIRE stops without a loss",
  () =>
    scenario(async ({ fixture, subscription, receiving, blocking }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      const used = blocking();
      await fixture.server.call("ACL", "SETUSER", "default", "-expire");
      try {
        receiving.abort();
        assert.deepEqual(await waiting, []);
      } finally {
        await fixture.server.call("ACL", "SETUSER", "default", "+@all");
      }
      assert.equal(used.closed, false);
    }),
  { ignore },
);

test(
  "a connection that cannot even be closed is replaced",
  () =>
    scenario(async ({ fixture, subscription, blocking }) => {
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      const bad = blocking();
      await bad.close();
      bad.close = () => Promise.reject(new Error("no"));
      await eventually(() => assert.notEqual(blocking(), bad));
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      assert.deepEqual(bodies(await waiting), [body(0)]);
    }),
  { ignore },
);

test(
  "a lease starts after the blocking connection is up",
  () =>
    scenario(async ({ fixture, client, subscription }) => {
      const standing = Promise.withResolvers<void>();
      client.connecting = standing.promise;
      const waiting = subscription.receive(1, FOREVER_MS);
      await eventually(() => client.copies.length === 1);
      fixture.now += 5;
      standing.resolve();
      await isBlocked(fixture);
      await fixture.transport.publish(fixture.queue, [{ body: latin(body(0)) }]);
      await waiting;
      const { score } = (await fixture.readKeys()).reserved[0]!;
      assert.ok(score >= fixture.now + 90, `${score}`);
    }),
  { ignore },
);

test(
  "R19 a wait blocks for a second at a time, and no longer than the receive has",
  () =>
    scenario(async ({ fixture, client, subscription, receiving, blocking }) => {
      client.timesOut = true;
      assert.deepEqual(await subscription.receive(1, 500), []);
      // A slow machine may not block at all.
      for (const slice of client.copies[0]?.slices ?? []) {
        assert.ok(slice > 0 && slice <= 0.5, `${slice} s`);
      }
      const waiting = subscription.receive(1, FOREVER_MS);
      await isBlocked(fixture);
      // The first wait is shorter when it includes the dial.
      await eventually(() => assert.equal(blocking().slices.at(-1), 1));
      receiving.abort();
      assert.deepEqual(await waiting, []);
      assert.ok(blocking().slices.every((slice) => slice <= 1));
    }),
  { ignore },
);
