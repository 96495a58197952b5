/**
 * Keys of the wrong type, a full server, and connections that break at the worst moment.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { ConnectionError } from "@bq/core";
import type { Delivery } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisArgument, type RedisClient } from "@bq/redis";
import { latin, latinText } from "../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { BODY_AFTER_ONE_ATTEMPT, SAMPLE_BODY } from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import { Fixture, randomBytes } from "./fixture.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const LAYOUTS = ["legacy", "zset"] as const;
type Layout = typeof LAYOUTS[number];

async function withFixture(
  layout: Layout,
  run: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout });
  try {
    await run(fixture);
  } finally {
    await fixture.close();
  }
}

/** Settles one delivery and reserves in the same tick. */
async function turn(
  fixture: Fixture,
  delivery: Delivery,
  max: number,
): Promise<readonly Delivery[]> {
  const subscription = await fixture.subscription();
  const settled = settleOne(subscription, delivery, { kind: "ack" });
  const taken = subscription.receive(max, 0);
  assert.equal(await settled, "settled");
  return await taken;
}

for (const layout of LAYOUTS) {
  test(
    `a ready list of the wrong type: publish and receive say so, acks still work, ${layout}`,
    async () => {
      await withFixture(layout, async (fixture) => {
        await fixture.writeKeys({ ready: [SAMPLE_BODY] });
        const delivery = await fixture.reserveOne();
        await fixture.server.call("SET", fixture.keys["ready"]!, "no list");
        const [outcome] = await fixture.transport.publish(fixture.queue, [{
          body: latin(SAMPLE_BODY),
        }]);
        assert.equal(outcome!.status, "failed");
        assert.match((outcome as { error: Error }).error.message, /Cannot publish to .*WRONGTYPE/);
        const subscription = await fixture.subscription();
        const settled = settleOne(subscription, delivery, { kind: "ack" });
        const received = subscription.receive(1, 0);
        assert.equal(await settled, "settled");
        await assert.rejects(received, (error: unknown) => {
          assert.ok(error instanceof ConnectionError);
          assert.equal(error.fatal, false);
          assert.match(error.message, /Cannot receive from .*WRONGTYPE/);
          return true;
        });
      });
    },
    { ignore },
  );

  test(`a reservation that cannot be written leaves the job where it is, ${layout}`, async () => {
    for (const max of [1, 5]) {
      await withFixture(layout, async (fixture) => {
        await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT] });
        const place = fixture.keys[layout === "zset" ? "reserved" : "deadlines"]!;
        await fixture.server.call("SET", place, "no set");
        await assert.rejects(fixture.reserve(max), /WRONGTYPE/);
        await fixture.server.call("DEL", place);
        const { ready, processing } = await fixture.readKeys();
        assert.deepEqual([ready, processing], [[SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT], []]);
      });
    }
  }, { ignore });

  test(
    `a full server refuses publishes, and accepts reserves and settles, ${layout}`,
    async () => {
      await withFixture(layout, async (fixture) => {
        await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT] });
        const delivery = await fixture.reserveOne();
        await fixture.server.call("CONFIG", "SET", "maxmemory", "1");
        try {
          const [outcome] = await fixture.transport.publish(fixture.queue, [{
            body: latin(SAMPLE_BODY),
          }]);
          assert.equal(outcome!.status, "failed");
          assert.match((outcome as { error: Error }).error.message, /OOM/);
          const others = await fixture.reserve(5);
          assert.equal(others.length, 1);
          const subscription = await fixture.subscription();
          for (const one of [delivery, ...others]) {
            assert.equal(await settleOne(subscription, one, { kind: "return" }), "settled");
          }
        } finally {
          await fixture.server.call("CONFIG", "SET", "maxmemory", "0");
        }
        assert.equal((await fixture.reserve(5)).length, 2);
      });
    },
    { ignore },
  );
}

test("a processing list of the wrong type leaves no deadline behind", async () => {
  for (const max of [1, 5]) {
    await withFixture("legacy", async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT] });
      await fixture.server.call("SET", fixture.keys["processing"]!, "no list");
      await assert.rejects(fixture.reserve(max), /WRONGTYPE/);
      await fixture.server.call("DEL", fixture.keys["processing"]!);
      const { ready, deadlines } = await fixture.readKeys();
      assert.deepEqual([ready, deadlines], [[SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT], []]);
    });
  }
}, { ignore });

test("a migration into a key of the wrong type removes nothing", async () => {
  await withFixture("zset", async (fixture) => {
    await fixture.writeKeys({
      delayed: [{ member: SAMPLE_BODY, score: 1 }],
      reserved: [{ member: BODY_AFTER_ONE_ATTEMPT, score: 1 }],
    });
    for (const key of ["ready", "notify"]) {
      await fixture.server.call("SET", fixture.keys[key]!, "no list");
      await assert.rejects(fixture.reserve(), /WRONGTYPE/);
      await fixture.server.call("DEL", fixture.keys[key]!);
      const { delayed, reserved } = await fixture.readKeys();
      assert.deepEqual([delayed.length, reserved.length], [1, 1]);
    }
    assert.equal((await fixture.reserve(5)).length, 2);
  });
}, { ignore });

test("a retry copy that cannot be written fails only its own settle", async () => {
  await withFixture("zset", async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT], notify: 2 });
    const [first, second] = await fixture.reserve(2);
    const before = (await fixture.readKeys()).reserved;
    await fixture.server.call("SET", fixture.keys["delayed"]!, "no set");
    const subscription = await fixture.subscription();
    const retry = {
      kind: "retry",
      body: latin(BODY_AFTER_ONE_ATTEMPT),
      attempts: 1,
      delayMs: 0,
    } as const;
    const failing = settleOne(subscription, first!, retry);
    const working = settleOne(subscription, second!, { kind: "ack" });
    await assert.rejects(failing, { code: "settle_write_failed", message: /WRONGTYPE/ });
    assert.equal(await working, "settled");
    await fixture.server.call("DEL", fixture.keys["delayed"]!);
    const kept = (await fixture.readKeys()).reserved;
    assert.deepEqual(kept, before.filter(({ member }) => member === BODY_AFTER_ONE_ATTEMPT));
    assert.equal(await settleOne(subscription, first!, retry), "settled");
  });
}, { ignore });

test("push and tokens are written together or not at all", async () => {
  await withFixture("zset", async (fixture) => {
    await fixture.server.call("SET", fixture.keys["notify"]!, "no list");
    const messages = [{ body: latin(SAMPLE_BODY) }, { body: latin(BODY_AFTER_ONE_ATTEMPT) }];
    const outcomes = await fixture.transport.publish(fixture.queue, messages);
    assert.deepEqual(outcomes.map(({ status }) => status), ["failed", "failed"]);
    await fixture.server.call("DEL", fixture.keys["notify"]!);
    assert.deepEqual((await fixture.readKeys()).ready, []);
  });
}, { ignore });

/** A client whose next call fails on request, before or after the server runs it. */
class Breaking implements RedisClient {
  readonly #inner: RespClient;
  break: "before" | "behind" | undefined;
  calls = 0;

  constructor(inner: RespClient) {
    this.#inner = inner;
  }

  async call(args: readonly RedisArgument[]): Promise<never> {
    this.calls++;
    const how = this.break;
    this.break = undefined;
    if (how === "before") throw new Error("Connection is closed.");
    const reply = await this.#inner.call(...args);
    if (how === "behind") throw new Error("Connection is closed.");
    return reply as never;
  }
}

async function withBreaking(
  layout: Layout,
  run: (fixture: Fixture, client: Breaking) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout });
  const connection = await RespClient.connect(broker().port);
  const client = new Breaking(connection);
  const transport = redis({ client, layout });
  try {
    await transport.open({
      clock: fixture.clock,
      random: () => 0,
      bytes: randomBytes,
      emit: () => {},
    });
    Object.defineProperty(fixture, "transport", { value: transport });
    await run(fixture, client);
  } finally {
    await transport.close();
    await fixture.close();
    await connection.close();
  }
}

for (const layout of LAYOUTS) {
  for (const how of ["before", "behind"] as const) {
    test(`a settle whose call breaks ${how} the server is settled once, ${layout}`, async () => {
      for (const settlement of ["ack", "retry", "deadLetter"] as const) {
        await withBreaking(layout, async (fixture, client) => {
          await fixture.writeKeys({ ready: [SAMPLE_BODY] });
          const delivery = await fixture.reserveOne();
          const subscription = await fixture.subscription();
          client.break = how;
          const settled = settleOne(
            subscription,
            delivery,
            settlement === "ack"
              ? { kind: "ack" }
              : settlement === "retry"
              ? { kind: "retry", body: latin(BODY_AFTER_ONE_ATTEMPT), attempts: 1, delayMs: 0 }
              : {
                kind: "deadLetter",
                record: latin("record"),
                queue: `${fixture.queue}.dlq`,
                reason: "failed",
              },
          );
          assert.equal(await settled, "settled");
          const { ready, processing, delayed, reserved } = await fixture.readKeys();
          assert.deepEqual([processing, reserved], [[], []]);
          const copies = [...ready, ...delayed.map(({ member }) => member)];
          assert.deepEqual(copies, settlement === "retry" ? [BODY_AFTER_ONE_ATTEMPT] : []);
          assert.deepEqual(
            await fixture.deadLetters(),
            settlement === "deadLetter" ? ["record"] : [],
          );
        });
      }
    }, { ignore });
  }

  test(
    `a publish whose call breaks behind the server is uncertain, and sent once, ${layout}`,
    async () => {
      await withBreaking(layout, async (fixture, client) => {
        await fixture.transport.publish(fixture.queue, [{ body: latin("warm up") }]);
        client.break = "behind";
        const calls = client.calls;
        const [outcome] = await fixture.transport.publish(fixture.queue, [{
          body: latin(SAMPLE_BODY),
        }]);
        assert.equal(outcome!.status, "uncertain");
        assert.equal(client.calls, calls + 1);
        assert.deepEqual((await fixture.readKeys()).ready, ["warm up", SAMPLE_BODY]);
      });
    },
    { ignore },
  );

  test(
    `a receive whose call breaks rejects, and the settles beside it are made, ${layout}`,
    async () => {
      await withBreaking(layout, async (fixture, client) => {
        await fixture.writeKeys({ ready: [SAMPLE_BODY] });
        const delivery = await fixture.reserveOne();
        const subscription = await fixture.subscription();
        client.break = "before";
        const settled = settleOne(subscription, delivery, { kind: "ack" });
        const received = subscription.receive(1, 0);
        await assert.rejects(
          received,
          (error: unknown) => error instanceof ConnectionError && !error.fatal,
        );
        assert.equal(await settled, "settled");
      });
    },
    { ignore },
  );
}

// Contract: R9.
test("a server that forgets its scripts gets them again", async () => {
  for (const layout of LAYOUTS) {
    await withFixture(layout, async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT] });
      const delivery = await fixture.reserveOne();
      await fixture.server.call("SCRIPT", "FLUSH");
      assert.deepEqual((await turn(fixture, delivery, 1)).map(({ body }) => latinText(body)), [
        BODY_AFTER_ONE_ATTEMPT,
      ]);
      await fixture.server.call("SCRIPT", "FLUSH");
      const [outcome] = await fixture.transport.publish(fixture.queue, [{
        body: latin(SAMPLE_BODY),
      }]);
      assert.equal(outcome!.status, "confirmed");
    });
  }
}, { ignore });

test("wrong credentials are fatal, a server that is not there is not", async () => {
  const open = (url: string): Promise<void> => {
    const transport = redis(url);
    return transport.open({
      clock: systemClock,
      random: () => 0,
      bytes: randomBytes,
      emit: () => {},
    }).finally(() => transport.close());
  };
  await assert.rejects(open(`redis://unknown:wrong@127.0.0.1:${broker().port}`), {
    code: "connection",
    fatal: true,
    message: /WRONGPASS/,
  });
  await assert.rejects(open(`redis://127.0.0.1:${broker().port}/99`), {
    code: "connection",
    fatal: true,
    message: /DB index/,
  });
  // A user without SELECT must not work on database 0 instead.
  const server = await RespClient.connect(broker().port);
  await server.call("ACL", "SETUSER", "no-db", "on", ">secret", "~*", "+@all", "-select");
  await server.close();
  await assert.rejects(open(`redis://no-db:secret@127.0.0.1:${broker().port}/3`), {
    code: "connection",
    fatal: true,
    message: /NOPERM.*select/,
  });
  await assert.rejects(open("redis://127.0.0.1:1"), {
    code: "connection",
    fatal: false,
    message: /ECONNREFUSED/,
  });
}, { ignore });

test("a missing permission is a fatal error that names the reason", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  const user = `u${crypto.randomUUID().slice(0, 8)}`;
  await fixture.server.call(
    "ACL",
    "SETUSER",
    user,
    "on",
    ">secret",
    "~*",
    "+@all",
    "-evalsha",
    "-eval",
  );
  const transport = redis(`redis://${user}:secret@127.0.0.1:${broker().port}?laravel=1`);
  try {
    await transport.open({
      clock: systemClock,
      random: () => 0,
      bytes: randomBytes,
      emit: () => {},
    });
    const [outcome] = await transport.publish(fixture.queue, [{ body: latin(SAMPLE_BODY) }]);
    assert.equal(outcome!.status, "failed");
    assert.match((outcome as { error: Error }).error.message, /NOPERM/);
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 1,
      receiving: new AbortController().signal,
      lost: () => {},
    });
    await assert.rejects(subscription.receive(1, 0), { code: "connection", fatal: true });
  } finally {
    await transport.close();
    await fixture.server.call("ACL", "DELUSER", user);
    await fixture.close();
  }
}, { ignore });

test("a large message is acknowledged like a small one, also when its call breaks", async () => {
  const body = `{"job":"urn:a:b:c","data":{"pad":"${"x".repeat(50_000)}"},"attempts":0}`;
  for (const how of [undefined, "before", "behind"] as const) {
    await withBreaking("zset", async (fixture, client) => {
      await fixture.writeKeys({ ready: [body] });
      const delivery = await fixture.reserveOne();
      const subscription = await fixture.subscription();
      client.break = how;
      assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
      assert.deepEqual((await fixture.readKeys()).reserved, []);
      assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "expired");
    });
  }
}, { ignore });

test("publishes of one tick share a call, and each has its own outcome", async () => {
  for (const layout of LAYOUTS) {
    await withBreaking(layout, async (fixture, client) => {
      const body = (n: number): Uint8Array => latin(`body ${n}`);
      await fixture.transport.publish(fixture.queue, [{ body: body(0) }]);
      const calls = client.calls;
      const called = new AbortController();
      const outcomes = [1, 2, 3].map((n) =>
        fixture.transport.publish(fixture.queue, [{ body: body(n) }], { signal: called.signal })
      );
      const late = fixture.transport.publish(fixture.queue, [{ body: body(4) }]);
      called.abort();
      const ends = (await Promise.all(outcomes)).map(([outcome]) => outcome!.status);
      assert.deepEqual(ends, ["failed", "failed", "failed"]);
      assert.equal((await late)[0]!.status, "confirmed");
      assert.equal(client.calls, calls + 1);
      // An aborted publish is not sent.
      assert.deepEqual((await fixture.readKeys()).ready, ["body 0", "body 4"]);
    });
  }
}, { ignore });

for (const layout of LAYOUTS) {
  test(
    `each error about a stream under a queue's name says so, ${layout}`,
    () =>
      withFixture(layout, async (fixture) => {
        const { server, transport, keys, queue } = fixture;
        await server.call("XADD", keys["ready"]!, "*", "message", "{}");
        const [outcome] = await transport.publish(queue, [{ body: latin(SAMPLE_BODY) }]);
        assert.match((outcome as { error: Error }).error.message, /Redis Stream/);
        await assert.rejects(fixture.reserve(), /Redis Stream/);
        await assert.rejects(transport.size(queue), /Redis Stream/);
        const queues = [{ queue, deadLetterQueue: `${queue}.dlq` }];
        const findings = await transport.diagnose!({ queues, maxAttempts: 3 });
        const finding = findings.find(({ check }) => check === "permissions")!;
        assert.ok(finding.message.startsWith(`'${keys["ready"]}'`), finding.message);
        assert.match(finding.cure!, /another name/);
      }),
    { ignore },
  );
}
