/**
 * Tests how an idle worker waits on the legacy layout (`transports/redis/receiving/head_wait.ts`).
 *
 * The worker blocks in a `BLMOVE` that puts the ready list's head back where it was, so the wait
 * removes nothing. A new message _wakes_ every blocked worker, and each then tries to reserve it.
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

/** One test's queue, with its subscriptions and connections. */
class Scenario {
  readonly queue: string = freshQueue();
  readonly warnings: string[] = [];
  readonly receiving: AbortController = new AbortController();
  readonly cleanups: (() => unknown)[] = [];
  readonly server: RespClient;

  constructor(server: RespClient) {
    this.server = server;
  }

  /** `clockOverrides` applies only after the first dial, which needs a real timeout. */
  async subscribe(
    options: RedisOptions,
    clockOverrides: Partial<Clock> = {},
  ): Promise<Subscription> {
    const transport = redis(options);
    const clock = { ...systemClock };
    this.cleanups.unshift(() => transport.close());
    await transport.open({
      clock,
      random: () => 0,
      bytes: randomBytes,
      emit: (event) => {
        if (event.type === "warning") this.warnings.push(event.message);
      },
    });
    Object.assign(clock, clockOverrides);
    const receiving = this.receiving.signal;
    return await transport.subscribe(this.queue, { prefetch: 1, receiving, lost: () => {} });
  }

  async untilBlockedClients(count: number): Promise<void> {
    await eventually(async () =>
      assert.equal(await readInfoCounter(this.server, "clients", /^blocked_clients:(\d+)/), count)
    );
  }

  /** A client on the real server. `before` sees each command, and may change it. */
  async interceptedClient(
    before: (args: readonly RedisArgument[]) => Promise<readonly RedisArgument[]>,
  ): Promise<RedisClient> {
    const main = await this.connect();
    const second = await this.connect();
    const intercept = (inner: RespClient): RedisClient => ({
      call: async (args) => await inner.call(...await before(args)) as never,
    });
    return {
      ...intercept(main),
      duplicate: () => ({ ...intercept(second), close: () => second.close() }),
    };
  }

  async connect(): Promise<RespClient> {
    const client = await RespClient.connect(broker().port);
    this.cleanups.push(() => client.close());
    return client;
  }
}

function testScenario(name: string, run: (scenario: Scenario) => Promise<void>): void {
  test(name, async () => {
    const scenario = new Scenario(await RespClient.connect(broker().port));
    try {
      await run(scenario);
    } finally {
      for (const close of scenario.cleanups) await close();
      await scenario.server.close();
    }
  }, { ignore });
}

async function receiveBodies(subscription: Subscription, max: number): Promise<string[]> {
  return (await subscription.receive(max, FOREVER_MS)).map(({ body }) => latinText(body));
}

for (const client of ["own", "ioredis", "iovalkey", "node-redis"] as ClientKind[]) {
  // Contract: R72, R91.
  testScenario(
    `${client} client: receive() blocks, gets messages in order, and unblocks when stopped`,
    async (scenario) => {
      const { given, close } = clientOf({ broker: broker(), layout: "legacy", client });
      scenario.cleanups.push(close);
      const subscription = await scenario.subscribe(given);
      const waiting = receiveBodies(subscription, 2);
      await scenario.untilBlockedClients(1);
      await scenario.server.call("RPUSH", scenario.queue, "a", "b", "c");
      assert.deepEqual(await waiting, ["a", "b"]);
      assert.deepEqual(await receiveBodies(subscription, 2), ["c"]);

      const idle = receiveBodies(subscription, 1);
      await scenario.untilBlockedClients(1);
      scenario.receiving.abort();
      assert.deepEqual(await idle, []);
      await scenario.untilBlockedClients(0);
      assert.deepEqual(scenario.warnings, []);
    },
  );
}

testScenario(
  "another SDK's blocked consumer gets the message that woke the workers",
  async (scenario) => {
    const { url } = broker();
    const waiting = [
      receiveBodies(await scenario.subscribe({ url }), 1),
      receiveBodies(await scenario.subscribe({ url }), 1),
    ];
    await scenario.untilBlockedClients(2);
    const otherSdk = (await scenario.connect()).text(
      "BLMOVE",
      scenario.queue,
      `${scenario.queue}:p`,
      "LEFT",
      "RIGHT",
      0,
    );
    await scenario.untilBlockedClients(3);
    await scenario.server.call("RPUSH", scenario.queue, "a");
    assert.equal(await otherSdk, "a");

    // Both workers are still waiting, and get the next messages.
    await scenario.server.call("RPUSH", scenario.queue, "b", "c");
    assert.deepEqual((await Promise.all(waiting)).flat().sort(), ["b", "c"]);
  },
);

testScenario(
  "a blocked worker receives a message whose lease expires during the wait",
  async (scenario) => {
    const { url } = broker();
    await scenario.server.call("RPUSH", scenario.queue, "a");
    assert.deepEqual(await receiveBodies(await scenario.subscribe({ url }), 1), ["a"]);
    let aheadMs = 0;
    const waiting = receiveBodies(
      await scenario.subscribe({ url }, { now: () => Date.now() + aheadMs }),
      1,
    );
    await scenario.untilBlockedClients(1);
    // Move past the default lease of 90 s.
    aheadMs = 100_000;
    assert.deepEqual(await waiting, ["a"]);
  },
);

testScenario(
  "a worker that may not run BLMOVE tries it once, warns once, and then polls",
  async (scenario) => {
    await scenario.server.call(
      "ACL",
      "SETUSER",
      "narrow",
      "on",
      ">secret",
      "~*",
      "+@all",
      "-blmove",
    );
    const subscription = await scenario.subscribe({
      url: `redis://narrow:secret@127.0.0.1:${broker().port}`,
    });
    for (const body of ["a", "b"]) {
      assert.deepEqual(await subscription.receive(1, 150), []);
      const waiting = receiveBodies(subscription, 1);
      await eventually(() => scenario.warnings.length > 0);
      await scenario.server.call("RPUSH", scenario.queue, body);
      assert.deepEqual(await waiting, [body]);
    }
    assert.equal(scenario.warnings.length, 1);
    assert.match(scenario.warnings[0]!, /NOPERM.*will poll.*allow the Redis user to run BLMOVE/);
    assert.equal(
      await readInfoCounter(
        scenario.server,
        "commandstats",
        /^cmdstat_blmove:.*rejected_calls=(\d+)/,
      ),
      1,
    );
  },
);

/**
 * Creates a clock that the test advances. Sleeps of up to a second are recorded and skipped. Longer
 * sleeps are timeouts, and take real time.
 */
function steppedClock(): { clock: Partial<Clock>; slept: number[]; advance(ms: number): void } {
  let elapsed = systemClock.elapsed() | 0;
  const slept: number[] = [];
  const sleep: Clock["sleep"] = async (ms, signal) => {
    if (ms > 1_000) return await systemClock.sleep(ms, signal);
    // This real millisecond lets a dial finish, which aborts the sleep that waits for it.
    await systemClock.sleep(1, signal);
    if (signal?.aborted) return;
    slept.push(ms);
    elapsed += ms;
  };
  return { clock: { elapsed: () => elapsed, sleep }, slept, advance: (ms) => void (elapsed += ms) };
}

for (const waitMs of [1_000, 20_000]) {
  testScenario(
    `with waits of ${waitMs} ms, an idle worker sends no more commands blocking than polling`,
    async (scenario) => {
      const recordIdleCommands = async ({ canBlock }: { canBlock: boolean }): Promise<string[]> => {
        const { clock, advance } = steppedClock();
        const sent: string[] = [];
        const client = await scenario.interceptedClient((args) => {
          if (args[0] === "EVALSHA" || args[0] === "BLMOVE") sent.push(args[0]);
          if (args[0] !== "BLMOVE") return Promise.resolve(args);
          advance(Number(args.at(-1)) * 1_000);
          // LMOVE gives the same empty reply without waiting.
          return Promise.resolve(["LMOVE", ...args.slice(1, -1)]);
        });
        const subscription = await scenario.subscribe(
          // A client without `duplicate()` has no second connection to block on.
          { client: canBlock ? client : { call: client.call } },
          clock,
        );
        // Let the polling interval reach its maximum, and then record 20 s.
        await subscription.receive(1, 3_000);
        sent.length = 0;
        for (let ms = 0; ms < 20_000; ms += waitMs) await subscription.receive(1, waitMs);
        return sent;
      };

      const blocking = await recordIdleCommands({ canBlock: true });
      const polling = await recordIdleCommands({ canBlock: false });

      assert.ok(blocking.includes("BLMOVE"), `the blocking worker sent ${blocking.join()}`);
      assert.ok(
        blocking.length <= polling.length,
        `blocking took ${blocking.length} commands, and polling took ${polling.length}`,
      );
    },
  );
}

// The backoff starts at 5 ms, or at 1 ms per 1,000 bytes if that is longer, and doubles up to 1 s.
for (
  const { size, backoffsMs } of [
    { size: 1, backoffsMs: [5, 10, 20, 40, 80] },
    { size: 300_000, backoffsMs: [300, 600, 1_000] },
  ]
) {
  testScenario(
    `a worker backs off when other consumers take every ${size}-byte message that wakes it`,
    async (scenario) => {
      const { clock, slept } = steppedClock();
      let wakes = 0;
      // A message arrives before each BLMOVE, and is gone before each reserve.
      const client = await scenario.interceptedClient(async (args) => {
        if (args[0] === "EVALSHA") await scenario.server.call("DEL", scenario.queue);
        if (args[0] === "BLMOVE") {
          if (wakes === 0) slept.length = 0;
          wakes++;
          await scenario.server.call("RPUSH", scenario.queue, "x".repeat(size));
        }
        return args;
      });
      assert.deepEqual(await (await scenario.subscribe({ client }, clock)).receive(1, 10_000), []);
      assert.deepEqual(slept.slice(0, backoffsMs.length), backoffsMs);
      // 18 is a budget: at most eight backoffs are shorter than 1 s, and ten more fill the 10 s.
      assert.ok(wakes <= 18, `${wakes} wakes in ten seconds`);
    },
  );
}

testScenario(
  "receive() rejects, instead of retrying forever, if the reserve after a wake-up fails",
  async (scenario) => {
    const waiting = receiveBodies(await scenario.subscribe({ url: broker().url }), 1);
    const refused = assert.rejects(waiting, /WRONGTYPE/);
    await scenario.untilBlockedClients(1);
    await scenario.server.call("SET", `${scenario.queue}:processing`, "no list");
    await scenario.server.call("RPUSH", scenario.queue, "a");
    await refused;
    assert.equal(await scenario.server.call("LLEN", scenario.queue), 1);
  },
);
