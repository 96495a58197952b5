/**
 * Tests what the Redis companion keeps when its master dies and a replica that is behind takes over
 * (`features/companion/timers/sent_timers.ts`, `fair/line.ts`, and `put.lua` and `settle.lua` in
 * `transports/redis/companion/lua/`).
 *
 * A _timer_ is a delayed message in the store. A fair queue keeps its _backlog_ as timers too.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import {
  type ClaimedTimers,
  defineCompanion,
  MemoryCompanionStore,
  type TimerClaim,
  type TimerVersion,
} from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { planSendTimers, searchTimers } from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import { redis, redisCompanion } from "@bq/redis";
import { Line } from "../../../features/companion/fair/line.ts";
import { absentRedis, type RedisPair, startRedisPair } from "../../fixtures/brokers/mod.ts";
import { withCleanup } from "../../fixtures/cleanup.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { setUpFeeder } from "./feeder_fixture.ts";
import { BROKERS } from "./fixture.ts";

const URN = "urn:babel:orders:remind";
const TIMERS_KEY = "{bq:companion}:timers";
const FAIR = {
  concurrency: {
    max: 2,
    key: ({ data }: { data: Record<string, unknown> }) => String(Number(data["n"]) % 4),
    fair: true,
  },
};
const LONG_WAIT = { timeoutMs: 60_000 };

const ignore = await absentRedis({ own: true });

type CreateClient = (transport: Transport, options?: BabelQueueOptions) => BabelQueue;

function pairTest(name: string, work: (pair: RedisPair, client: CreateClient) => Promise<void>) {
  test(
    name,
    withCleanup(async (cleanup) => {
      const pair = cleanup.adopt(await startRedisPair(), (pair) => pair.stop());
      await work(pair, (transport, options) => {
        const defaults = { deadLetter: true, companion: true, onEvent() {} };
        return cleanup.adopt(
          new BabelQueue(transport, { ...defaults, ...options }),
          (bq) => bq.close(),
        );
      });
    }),
    { ignore, timeoutMs: 120_000 },
  );
}

const numbered = (count: number, delayMs = 0) =>
  Array.from({ length: count }, (_, n) => ({ message: URN, data: { n }, delayMs }));

/**
 * Wraps a transport so that the master dies once, just after a publish is confirmed and before its
 * caller knows. The replica must already be held back.
 */
function crashingAfterPublish(transport: Transport, pair: RedisPair) {
  let crash: Promise<void> | undefined;
  const crashed = Promise.withResolvers<void>();
  const publish: Transport["publish"] = async (...args) => {
    const outcomes = await transport.publish(...args);
    await (crash ??= pair.crash().then(crashed.resolve));
    return outcomes;
  };
  return { transport: { ...transport, publish }, crashed: crashed.promise };
}

pairTest(
  "timers are sent again if a failover loses their claim and their messages",
  async (pair, client) => {
    await client(redis(pair.url)).publishMany(numbered(40, 1));
    await pair.caughtUp();
    pair.link.stall();

    const { transport, crashed } = crashingAfterPublish(redis(pair.url), pair);
    const handled = new Set<unknown>();
    const bq = client(transport).handle(URN, ({ n }) => void handled.add(n));
    // A paused worker releases timers, but leaves their messages in the old master's queue.
    bq.pause();
    void bq.run();
    await crashed;
    bq.resume();

    await eventually(() => assert.equal(handled.size, 40), LONG_WAIT);
    await eventually(async () => assert.equal(await pair.second.call("HLEN", TIMERS_KEY), 0));
  },
);

pairTest(
  "a timer that an operator sent stays if a failover loses its message",
  async (pair, client) => {
    await client(redis(pair.url)).publishMany(numbered(3, 3_600_000));
    await pair.caughtUp();
    pair.link.stall();

    const { transport } = crashingAfterPublish(redis(pair.url), pair);
    await (await planSendTimers(client(transport), "default")).apply();

    assert.equal(await pair.second.call("LLEN", "default"), 0);
    assert.equal(await pair.second.call("HLEN", TIMERS_KEY), 3);
  },
);

pairTest(
  "a sent timer is removed after a failover if the broker is another product",
  async (pair, client) => {
    const broker = memory({ like: BROKERS.rabbitmq() });
    const { transport, crashed } = crashingAfterPublish(broker, pair);
    let runs = 0;
    const bq = client(transport, { companion: redisCompanion(pair.url) });
    await bq.handle(URN, () => void runs++).publishMany(numbered(40, 3_600_000));
    await pair.caughtUp();
    pair.link.stall();

    await (await planSendTimers(bq, "default")).apply();
    await crashed;
    await bq.consume({ waitMs: 0 });

    assert.equal(await pair.second.call("HLEN", TIMERS_KEY), 0);
    assert.equal(runs, 40);
  },
);

pairTest(
  "a fair queue keeps an entry if a failover loses its claim and its message",
  async (pair, client) => {
    const { transport } = crashingAfterPublish(redis(pair.url), pair);
    const { feeder } = await setUpFeeder(client(transport), ["entry"]);
    await pair.caughtUp();
    pair.link.stall();

    feeder.feed(0);
    await feeder.idle();
    assert.equal(await pair.second.call("LLEN", "default"), 0);
    assert.equal(await pair.second.call("HLEN", TIMERS_KEY), 1);

    await eventually(async () => {
      feeder.feed(0);
      await feeder.idle();
      assert.equal(await pair.second.call("LLEN", "default"), 1);
    });
    assert.equal(await pair.second.call("HLEN", TIMERS_KEY), 0);
  },
);

pairTest(
  "a fair queue also keeps that entry if its removal fails and is repeated",
  async (pair, client) => {
    const { transport } = crashingAfterPublish(redis(pair.url), pair);
    const { feeder, link } = await setUpFeeder(client(transport), ["entry"]);
    await pair.caughtUp();
    pair.link.stall();
    await pair.second.call("ACL", "SETUSER", "default", "-@scripting");

    feeder.feed(0);
    await feeder.idle();
    assert.match(link.calls.error!.message, /remove from a fair queue.*NOPERM/);

    // The releaser repeats the removal, with its own copy of the entry.
    await pair.second.call("ACL", "SETUSER", "default", "+@scripting");
    await link.releaser.left();
    assert.equal(link.calls.isDown, false);
    assert.equal(await pair.second.call("HLEN", TIMERS_KEY), 1);
  },
);

test("a user's store gets no extra enumerable member in the timers that it must remove", async () => {
  const members = new Set<string>();
  class RecordingStore extends MemoryCompanionStore {
    override remove(timers: readonly TimerVersion[]): Promise<void> {
      for (const name of timers.flatMap(Object.keys)) members.add(name);
      return super.remove(timers);
    }
  }
  const bq = new BabelQueue(memory(), { companion: defineCompanion(new RecordingStore()) });
  const { feeder } = await setUpFeeder(bq, ["entry"]);
  feeder.feed(0);
  await feeder.idle();
  await bq.close();
  assert.deepEqual([...members].sort(), ["data", "dueAtMs", "id", "queue", "version"]);
});

test("a sent timer is removed from a user's store whose rows have only inherited members", async () => {
  class RowStore extends MemoryCompanionStore {
    override async claim(claim: TimerClaim): Promise<ClaimedTimers> {
      const claimed = await super.claim(claim);
      return { ...claimed, timers: claimed.timers.map((timer) => Object.create(timer)) };
    }
  }
  const store = new RowStore();
  const bq = new BabelQueue(memory(), { companion: defineCompanion(store), deadLetter: true });
  let runs = 0;
  await bq.handle(URN, () => void runs++).publish(URN, {}, { delayMs: 1, cancelable: true });
  await eventually(async () => {
    await bq.consume({ waitMs: 0 });
    assert.equal(runs, 1);
  }).finally(() => bq.close());
  assert.deepEqual(await store.queues(), []);
});

pairTest(
  "with minReplicas, a repeated job is not confirmed while only the master has it",
  async (pair, client) => {
    const instance = () => new Jobs(client(redis(pair.url, { minReplicas: 1 })));
    const [one, other] = [instance(), instance()];
    await one.publish(URN, {}, { messageId: "replicated" });
    // With a healthy replica, a repeat is confirmed, and leaves no claim behind.
    await other.publish(URN, {}, { messageId: "replicated" });
    assert.equal(await pair.first.call("EXISTS", "{bq:companion}:claimed"), 0);
    await pair.caughtUp();
    pair.link.stall();

    const unconfirmed = { code: "connection", message: /Cannot store jobs/ };
    await assert.rejects(one.publish(URN, {}, { messageId: "unreplicated" }), unconfirmed);
    await assert.rejects(other.publish(URN, {}, { messageId: "unreplicated" }), unconfirmed);
  },
);

pairTest("with minReplicas 0, a repeated job writes nothing", async (pair, client) => {
  const jobs = new Jobs(client(redis(pair.url, { minReplicas: 0 })));
  const changeCount = async () =>
    /rdb_changes_since_last_save:(\d+)/.exec(await pair.first.text("INFO", "persistence"))![1];
  await jobs.publish(URN, {}, { messageId: "invoice", delayMs: 3_600_000 });
  const before = await changeCount();
  await jobs.publish(URN, {}, { messageId: "invoice", delayMs: 3_600_000 });
  assert.equal(await changeCount(), before);
});

pairTest(
  "with minReplicas, a fair queue keeps the originals of a move that only the master has",
  async (pair, client) => {
    const bq = client(memory(), { companion: redisCompanion(pair.url, { minReplicas: 1 }) });
    const handled = new Set<unknown>();
    const failover = Promise.withResolvers<void>();
    bq.handle(URN, ({ n }) => failover.promise.then(() => void handled.add(n)));
    // After a confirmed write, the store does not check for replicas before the next one.
    await bq.publish(URN, {}, { queue: "other", delayMs: 3_600_000, cancelable: true });
    pair.link.stall();
    await bq.publishMany(numbered(60));
    await pair.first.call("CONFIG", "RESETSTAT");
    void bq.run(FAIR);

    // The worker has read the unconfirmed move back when the master has seen an HMGET.
    const hasReadBack = async () =>
      /cmdstat_hmget/.test(await pair.first.text("INFO", "commandstats"));
    await eventually(hasReadBack, LONG_WAIT);
    await pair.crash();
    failover.resolve();

    await eventually(() => assert.equal(handled.size, 60), LONG_WAIT);
  },
);

pairTest(
  "with minReplicas, a repeated parent is not confirmed while only the master has it",
  async (pair, client) => {
    const jobs = new Jobs(client(redis(pair.url, { minReplicas: 1 })));
    const publish = () => jobs.publish(URN, {}, { messageId: "album", after: [] });
    await jobs.publish(URN, {});
    pair.link.stall();
    await assert.rejects(publish(), /Cannot store jobs/);
    await assert.rejects(publish(), /Cannot store jobs/);
  },
);

pairTest(
  "while the replica is away, a fair worker repeats a failed move with an empty write",
  async (pair, client) => {
    const bq = client(memory(), { companion: redisCompanion(pair.url, { minReplicas: 1 }) });
    const release = Promise.withResolvers<void>();
    let handled = 0;
    await bq.handle(URN, () => release.promise.then(() => void handled++)).connect();
    await pair.caughtUp();
    pair.link.refuse();
    await bq.publishMany(numbered(40));

    const writes: string[] = [];
    const { add, areReplicasUp } = Line.prototype;
    Line.prototype.add = function (messages) {
      writes.push("move");
      return add.call(this, messages);
    };
    Line.prototype.areReplicasUp = function () {
      writes.push("empty");
      return areReplicasUp.call(this);
    };
    void bq.run(FAIR);
    await eventually(() => writes.length >= 2, LONG_WAIT).finally(() => {
      Object.assign(Line.prototype, { add, areReplicasUp });
      release.resolve();
    });
    assert.deepEqual(writes.slice(0, 2), ["move", "empty"]);
    await eventually(() => assert.equal(handled, 40), LONG_WAIT);
  },
);

pairTest(
  "a refused cancelable publish leaves the other URN's timer on Redis",
  async (pair, client) => {
    const bq = client(redis(pair.url));
    const options = { messageId: "order-7", cancelable: true };
    await bq.publish(URN, {}, { ...options, delayMs: 3_600_000 });
    const timers = () => Array.fromAsync(searchTimers(bq, "default"));
    const before = await timers();
    await assert.rejects(
      bq.publish("urn:babel:orders:expire", {}, options),
      /waiting under its id/,
    );
    assert.equal(before.length, 1);
    assert.deepEqual(await timers(), before);
    assert.equal(await bq.cancel("order-7"), true);
  },
);
