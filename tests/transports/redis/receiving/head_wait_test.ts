/**
 * An idle worker on the legacy layout blocks on the ready list, and takes nothing by that.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import type { Clock, Subscription } from "@bq/core/transport";
import { redis, type RedisArgument, type RedisClient, type RedisOptions } from "@bq/redis";
import { latinText } from "../../../fixtures/bytes.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { readInfoCounter } from "../counters.ts";
import { randomBytes } from "../fixture.ts";
import { type ClientKind, clientOf } from "../harness.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const FOREVER_MS = 600_000;

/** A queue, and the workers of a test on it. */
class Scene {
  readonly queue: string = freshQueue();
  readonly warnings: string[] = [];
  readonly receiving: AbortController = new AbortController();
  readonly closing: (() => unknown)[] = [];
  readonly server: RespClient;

  constructor(server: RespClient) {
    this.server = server;
  }

  /** `later` replaces the system's clock after the first dial, which needs its real timeout. */
  async subscribe(options: RedisOptions, later: Partial<Clock> = {}): Promise<Subscription> {
    const transport = redis(options);
    const clock = { ...systemClock };
    this.closing.unshift(() => transport.close());
    await transport.open({
      clock,
      random: () => 0,
      bytes: randomBytes,
      emit: (event) => void (event.type === "warning" && this.warnings.push(event.message)),
    });
    Object.assign(clock, later);
    const receiving = this.receiving.signal;
    return await transport.subscribe(this.queue, { prefetch: 1, receiving, lost: () => {} });
  }

  async blocked(count: number): Promise<void> {
    await eventually(async () =>
      assert.equal(await readInfoCounter(this.server, "clients", /^blocked_clients:(\d+)/), count)
    );
  }

  /** A client on the real server. `before` sees each command, and may change it. */
  async client(
    before: (args: readonly RedisArgument[]) => Promise<readonly RedisArgument[]>,
  ): Promise<RedisClient> {
    const [main, second] = [await this.connect(), await this.connect()];
    const on = (inner: RespClient): RedisClient => ({
      call: async (args) => await inner.call(...await before(args)) as never,
    });
    return { ...on(main), duplicate: () => ({ ...on(second), close: () => second.close() }) };
  }

  async connect(): Promise<RespClient> {
    const client = await RespClient.connect(broker().port);
    this.closing.push(() => client.close());
    return client;
  }
}

function scene(name: string, run: (scene: Scene) => Promise<void>): void {
  test(name, async () => {
    const made = new Scene(await RespClient.connect(broker().port));
    try {
      await run(made);
    } finally {
      for (const close of made.closing) await close();
      await made.server.close();
    }
  }, { ignore });
}

async function bodies(subscription: Subscription, max: number): Promise<string[]> {
  return (await subscription.receive(max, FOREVER_MS)).map(({ body }) => latinText(body));
}

for (const client of ["own", "ioredis", "iovalkey", "node-redis"] as ClientKind[]) {
  // Contract: R72, R91.
  scene(`an idle legacy worker blocks, keeps the order, and stops, ${client}`, async (on) => {
    const { given, close } = clientOf({ broker: broker(), layout: "legacy", client });
    on.closing.push(close);
    const subscription = await on.subscribe(given);
    const waiting = bodies(subscription, 2);
    await on.blocked(1);
    await on.server.call("RPUSH", on.queue, "a", "b", "c");
    assert.deepEqual([await waiting, await bodies(subscription, 2)], [["a", "b"], ["c"]]);
    const idle = bodies(subscription, 1);
    await on.blocked(1);
    on.receiving.abort();
    assert.deepEqual(await idle, []);
    await on.blocked(0);
    assert.deepEqual(on.warnings, []);
  });
}

scene("another SDK's blocked consumer gets the message that woke the workers", async (on) => {
  const { url } = broker();
  const waiting = [bodies(await on.subscribe({ url }), 1), bodies(await on.subscribe({ url }), 1)];
  await on.blocked(2);
  const other = (await on.connect()).text("BLMOVE", on.queue, `${on.queue}:p`, "LEFT", "RIGHT", 0);
  await on.blocked(3);
  await on.server.call("RPUSH", on.queue, "a");
  assert.equal(await other, "a");
  await on.server.call("RPUSH", on.queue, "b", "c");
  assert.deepEqual((await Promise.all(waiting)).flat().sort(), ["b", "c"]);
});

scene("a lease that ends while the worker blocks is recovered", async (on) => {
  const { url } = broker();
  await on.server.call("RPUSH", on.queue, "a");
  assert.deepEqual(await bodies(await on.subscribe({ url }), 1), ["a"]);
  let aheadMs = 0;
  const waiting = bodies(await on.subscribe({ url }, { now: () => Date.now() + aheadMs }), 1);
  await on.blocked(1);
  aheadMs = 100_000;
  assert.deepEqual(await waiting, ["a"]);
});

scene("a user without BLMOVE is warned once, and polls", async (on) => {
  await on.server.call("ACL", "SETUSER", "narrow", "on", ">secret", "~*", "+@all", "-blmove");
  const subscription = await on.subscribe({
    url: `redis://narrow:secret@127.0.0.1:${broker().port}`,
  });
  for (const body of ["a", "b"]) {
    assert.deepEqual(await subscription.receive(1, 150), []);
    const waiting = bodies(subscription, 1);
    await eventually(() => on.warnings.length > 0);
    await on.server.call("RPUSH", on.queue, body);
    assert.deepEqual(await waiting, [body]);
  }
  assert.equal(on.warnings.length, 1);
  assert.match(on.warnings[0]!, /NOPERM.*will poll.*allow the Redis user to run BLMOVE/);
  assert.equal(
    await readInfoCounter(on.server, "commandstats", /^cmdstat_blmove:.*rejected_calls=(\d+)/),
    1,
  );
});

/** A clock that the test moves. Sleeps of a second at most end at once; the longer ones are timeouts. */
function steppedClock(): { clock: Partial<Clock>; slept: number[]; pass(ms: number): void } {
  let elapsed = systemClock.elapsed() | 0;
  const slept: number[] = [];
  const sleep: Clock["sleep"] = async (ms, signal) => {
    if (ms > 1_000) return await systemClock.sleep(ms, signal);
    // The turn lets a dial finish, which aborts the sleep that waits for it.
    await systemClock.sleep(1, signal);
    if (signal?.aborted) return;
    slept.push(ms);
    elapsed += ms;
  };
  return { clock: { elapsed: () => elapsed, sleep }, slept, pass: (ms) => void (elapsed += ms) };
}

for (const waitMs of [1_000, 20_000]) {
  scene(
    `an idle worker sends no more commands than one that polls, waits of ${waitMs} ms`,
    async (on) => {
      const commandsOf = async (blocks: boolean): Promise<string[]> => {
        const { clock, pass } = steppedClock();
        const sent: string[] = [];
        const client = await on.client((args) => {
          if (args[0] === "EVALSHA" || args[0] === "BLMOVE") sent.push(args[0]);
          if (args[0] !== "BLMOVE") return Promise.resolve(args);
          pass(Number(args.at(-1)) * 1_000);
          // The same empty reply, without the wait.
          return Promise.resolve(["LMOVE", ...args.slice(1, -1)]);
        });
        const subscription = await on.subscribe(
          { client: blocks ? client : { call: client.call } },
          clock,
        );
        await subscription.receive(1, 3_000);
        sent.length = 0;
        for (let ms = 0; ms < 20_000; ms += waitMs) await subscription.receive(1, waitMs);
        return sent;
      };
      const [blocking, polling] = [await commandsOf(true), await commandsOf(false)];
      assert.ok(blocking.includes("BLMOVE"));
      assert.ok(blocking.length <= polling.length, `${blocking.length} > ${polling.length}`);
    },
  );
}

for (const [size, rests] of [[1, [5, 10, 20, 40, 80]], [300_000, [300, 600, 1_000]]] as const) {
  scene(`a worker rests when others take every message, ${size} bytes`, async (on) => {
    const { clock, slept } = steppedClock();
    let wakes = 0;
    const client = await on.client(async (args) => {
      if (args[0] === "EVALSHA") await on.server.call("DEL", on.queue);
      if (args[0] === "BLMOVE") {
        if (wakes++ === 0) slept.length = 0;
        await on.server.call("RPUSH", on.queue, "x".repeat(size));
      }
      return args;
    });
    assert.deepEqual(await (await on.subscribe({ client }, clock)).receive(1, 10_000), []);
    assert.deepEqual(slept.slice(0, rests.length), rests);
    assert.ok(wakes <= 18, `${wakes} wakes in ten seconds`);
  });
}

scene("a reserve that fails after a wake is reported, and not repeated", async (on) => {
  const waiting = bodies(await on.subscribe({ url: broker().url }), 1);
  const refused = assert.rejects(waiting, /WRONGTYPE/);
  await on.blocked(1);
  await on.server.call("SET", `${on.queue}:processing`, "no list");
  await on.server.call("RPUSH", on.queue, "a");
  await refused;
  assert.equal(await on.server.call("LLEN", on.queue), 1);
});
