/**
 * Tests publishing, receiving and settling (`transports/redis/publisher.ts`, `subscription.ts` and
 * `lua/`) when a command fails: a key has the wrong type, the server is out of memory or denies
 * access, or the connection breaks during a call.
 *
 * To _reserve_ a message is to take it from the ready list under a lease. To _migrate_ is to move
 * due and expired messages back to that list. `SAMPLE_BODY` and `BODY_AFTER_ONE_ATTEMPT` differ
 * only in `attempts`, and often just serve as two distinct messages.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { ConnectionError } from "@bq/core";
import type { PublishOutcome } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisArgument, type RedisClient, type RedisTransport } from "@bq/redis";
import { latin, latinText } from "../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { freePort } from "../../fixtures/brokers/port.ts";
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

async function publishSample(transport: RedisTransport, queue: string): Promise<PublishOutcome> {
  const [outcome] = await transport.publish(queue, [{ body: latin(SAMPLE_BODY) }]);
  return outcome!;
}

function assertNonFatalConnectionError(error: unknown): asserts error is ConnectionError {
  assert.ok(error instanceof ConnectionError, `the error is ${error}`);
  assert.equal(error.fatal, false);
}

for (const layout of LAYOUTS) {
  test(
    `if the ready list has the wrong type, publish() and receive() fail but an ack succeeds, ${layout}`,
    async () => {
      await withFixture(layout, async (fixture) => {
        await fixture.writeKeys({ ready: [SAMPLE_BODY] });
        const delivery = await fixture.reserveOne();
        await fixture.server.call("SET", fixture.keys["ready"]!, "no list");
        const outcome = await publishSample(fixture.transport, fixture.queue);
        assert.equal(outcome.status, "failed");
        assert.match((outcome as { error: Error }).error.message, /Cannot publish to .*WRONGTYPE/);

        // The acknowledgement and the receive start in the same tick, so they share a script call.
        const subscription = await fixture.subscription();
        const settled = settleOne(subscription, delivery, { kind: "ack" });
        const received = subscription.receive(1, 0);
        assert.equal(await settled, "settled");
        await assert.rejects(received, (error: unknown) => {
          assertNonFatalConnectionError(error);
          assert.match(error.message, /Cannot receive from .*WRONGTYPE/);
          return true;
        });
      });
    },
    { ignore },
  );

  for (const max of [1, 5]) {
    test(
      `receive(${max}) leaves messages ready if it cannot store their leases, ${layout}`,
      async () => {
        await withFixture(layout, async (fixture) => {
          await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT] });
          const leasesKey = fixture.keys[layout === "zset" ? "reserved" : "deadlines"]!;
          await fixture.server.call("SET", leasesKey, "no set");
          await assert.rejects(fixture.reserve(max), /WRONGTYPE/);
          await fixture.server.call("DEL", leasesKey);
          const { ready, processing } = await fixture.readKeys();
          assert.deepEqual(ready, [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT]);
          assert.deepEqual(processing, []);
        });
      },
      { ignore },
    );
  }

  test(
    `if the server is out of memory, publish() fails but receiving and requeuing succeed, ${layout}`,
    async () => {
      await withFixture(layout, async (fixture) => {
        await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT] });
        const delivery = await fixture.reserveOne();
        await fixture.server.call("CONFIG", "SET", "maxmemory", "1");
        try {
          const outcome = await publishSample(fixture.transport, fixture.queue);
          assert.equal(outcome.status, "failed");
          assert.match((outcome as { error: Error }).error.message, /OOM/);
          const others = await fixture.reserve(5);
          assert.equal(others.length, 1);
          const subscription = await fixture.subscription();
          for (const reserved of [delivery, ...others]) {
            assert.equal(await settleOne(subscription, reserved, { kind: "return" }), "settled");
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

for (const max of [1, 5]) {
  test(`receive(${max}) stores no deadline if the processing list has the wrong type`, async () => {
    await withFixture("legacy", async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT] });
      await fixture.server.call("SET", fixture.keys["processing"]!, "no list");
      await assert.rejects(fixture.reserve(max), /WRONGTYPE/);
      await fixture.server.call("DEL", fixture.keys["processing"]!);
      const { ready, deadlines } = await fixture.readKeys();
      assert.deepEqual(ready, [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT]);
      assert.deepEqual(deadlines, []);
    });
  }, { ignore });
}

test(
  "a migration into a key of the wrong type removes no delayed or reserved message",
  async () => {
    await withFixture("zset", async (fixture) => {
      // A score is a Unix time, so both messages are long overdue.
      await fixture.writeKeys({
        delayed: [{ member: SAMPLE_BODY, score: 1 }],
        reserved: [{ member: BODY_AFTER_ONE_ATTEMPT, score: 1 }],
      });
      for (const key of ["ready", "notify"]) {
        await fixture.server.call("SET", fixture.keys[key]!, "no list");
        await assert.rejects(fixture.reserve(), /WRONGTYPE/, `no WRONGTYPE error for '${key}'`);
        await fixture.server.call("DEL", fixture.keys[key]!);
        const { delayed, reserved } = await fixture.readKeys();
        assert.equal(delayed.length, 1, `${delayed.length} delayed after '${key}' failed`);
        assert.equal(reserved.length, 1, `${reserved.length} reserved after '${key}' failed`);
      }
      assert.equal((await fixture.reserve(5)).length, 2);
    });
  },
  { ignore },
);

test(
  "a retry that cannot be written keeps its reservation, and a concurrent ack succeeds",
  async () => {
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
      const retrying = settleOne(subscription, first!, retry);
      const acknowledging = settleOne(subscription, second!, { kind: "ack" });
      await assert.rejects(retrying, { code: "settle_write_failed", message: /WRONGTYPE/ });
      assert.equal(await acknowledging, "settled");

      // Only `first` is still reserved. Reserving it raised its stored `attempts` to 1.
      await fixture.server.call("DEL", fixture.keys["delayed"]!);
      const kept = (await fixture.readKeys()).reserved;
      assert.deepEqual(kept, before.filter(({ member }) => member === BODY_AFTER_ONE_ATTEMPT));
      assert.equal(await settleOne(subscription, first!, retry), "settled");
    });
  },
  { ignore },
);

test("publish() stores no message if it cannot write the wake-up tokens", async () => {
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
class BreakingClient implements RedisClient {
  readonly #inner: RespClient;
  breakNextCall: "before" | "after" | undefined;
  calls = 0;
  /** The arguments of the last call that broke, as text. */
  brokenCall = "";

  constructor(inner: RespClient) {
    this.#inner = inner;
  }

  async call(args: readonly RedisArgument[]): Promise<never> {
    this.calls++;
    const when = this.breakNextCall;
    this.breakNextCall = undefined;
    if (when !== undefined) {
      this.brokenCall = args.map((arg) => arg instanceof Uint8Array ? latinText(arg) : arg).join(
        " ",
      );
    }
    if (when === "before") throw new Error("Connection is closed.");
    const reply = await this.#inner.call(...args);
    if (when === "after") throw new Error("Connection is closed.");
    return reply as never;
  }
}

/** Like `withFixture`, but the fixture's transport uses a `BreakingClient`. */
async function withBreakingClient(
  layout: Layout,
  run: (fixture: Fixture, client: BreakingClient) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout });
  const connection = await RespClient.connect(broker().port);
  const client = new BreakingClient(connection);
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
  for (const when of ["before", "after"] as const) {
    for (const kind of ["ack", "retry", "deadLetter"] as const) {
      test(
        `'${kind}' is applied once if the connection breaks ${when} the server runs it, ${layout}`,
        async () => {
          await withBreakingClient(layout, async (fixture, client) => {
            await fixture.writeKeys({ ready: [SAMPLE_BODY] });
            const delivery = await fixture.reserveOne();
            const subscription = await fixture.subscription();
            const settlements = {
              ack: { kind: "ack" },
              retry: {
                kind: "retry",
                body: latin(BODY_AFTER_ONE_ATTEMPT),
                attempts: 1,
                delayMs: 0,
              },
              deadLetter: {
                kind: "deadLetter",
                record: latin("record"),
                queue: `${fixture.queue}.dlq`,
                reason: "failed",
              },
            } as const;
            client.breakNextCall = when;
            assert.equal(await settleOne(subscription, delivery, settlements[kind]), "settled");

            const { ready, processing, delayed, reserved } = await fixture.readKeys();
            assert.deepEqual({ processing, reserved }, { processing: [], reserved: [] });
            // A retry's copy goes to the ready list on legacy, and to the delayed set on zset.
            const copies = [...ready, ...delayed.map(({ member }) => member)];
            assert.deepEqual(copies, kind === "retry" ? [BODY_AFTER_ONE_ATTEMPT] : []);
            assert.deepEqual(
              await fixture.deadLetters(),
              kind === "deadLetter" ? ["record"] : [],
            );
          });
        },
        { ignore },
      );
    }
  }

  test(
    `a publish whose reply is lost is uncertain, and is not resent, ${layout}`,
    async () => {
      await withBreakingClient(layout, async (fixture, client) => {
        await fixture.transport.publish(fixture.queue, [{ body: latin("warm up") }]);
        client.breakNextCall = "after";
        const callsBefore = client.calls;
        const outcome = await publishSample(fixture.transport, fixture.queue);
        assert.equal(outcome.status, "uncertain");
        assert.equal(client.calls, callsBefore + 1);
        assert.deepEqual((await fixture.readKeys()).ready, ["warm up", SAMPLE_BODY]);
      });
    },
    { ignore },
  );

  test(
    `receive() rejects if the connection breaks, but an ack in the same call still succeeds, ${layout}`,
    async () => {
      await withBreakingClient(layout, async (fixture, client) => {
        await fixture.writeKeys({ ready: [SAMPLE_BODY] });
        const delivery = await fixture.reserveOne();
        const subscription = await fixture.subscription();
        client.breakNextCall = "before";
        const settled = settleOne(subscription, delivery, { kind: "ack" });
        const received = subscription.receive(1, 0);
        await assert.rejects(
          received,
          (error: unknown) => {
            assertNonFatalConnectionError(error);
            return true;
          },
        );
        assert.equal(await settled, "settled");
        // The broken call included the ack, which identifies its message by the stored body.
        const storedBody = layout === "zset" ? BODY_AFTER_ONE_ATTEMPT : SAMPLE_BODY;
        assert.ok(client.brokenCall.includes(storedBody), `no ack in: ${client.brokenCall}`);
      });
    },
    { ignore },
  );
}

for (const layout of LAYOUTS) {
  // After NOSCRIPT, the transport sends the script's source with EVAL. Contract: R9.
  test(`acknowledging, receiving and publishing work after SCRIPT FLUSH, ${layout}`, async () => {
    await withFixture(layout, async (fixture) => {
      await fixture.writeKeys({ ready: [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT] });
      const delivery = await fixture.reserveOne();
      await fixture.server.call("SCRIPT", "FLUSH");
      const subscription = await fixture.subscription();
      const settled = settleOne(subscription, delivery, { kind: "ack" });
      const received = subscription.receive(1, 0);
      assert.equal(await settled, "settled");
      const bodies = (await received).map(({ body }) => latinText(body));
      assert.deepEqual(bodies, [BODY_AFTER_ONE_ATTEMPT]);

      await fixture.server.call("SCRIPT", "FLUSH");
      const outcome = await publishSample(fixture.transport, fixture.queue);
      assert.equal(outcome.status, "confirmed");
    });
  }, { ignore });
}

function openAndClose(url: string): Promise<void> {
  const transport = redis(url);
  return transport.open({
    clock: systemClock,
    random: () => 0,
    bytes: randomBytes,
    emit: () => {},
  }).finally(() => transport.close());
}

test("open() rejects with a fatal error if the credentials are wrong", async () => {
  await assert.rejects(openAndClose(`redis://unknown:wrong@127.0.0.1:${broker().port}`), {
    code: "connection",
    fatal: true,
    message: /WRONGPASS/,
  });
}, { ignore });

test("open() rejects with a fatal error if the database does not exist", async () => {
  await assert.rejects(openAndClose(`redis://127.0.0.1:${broker().port}/99`), {
    code: "connection",
    fatal: true,
    message: /DB index/,
  });
}, { ignore });

test("open() rejects with a fatal error if the user may not SELECT the database", async () => {
  // The transport must not fall back to database 0.
  const server = await RespClient.connect(broker().port);
  await server.call("ACL", "SETUSER", "no-db", "on", ">secret", "~*", "+@all", "-select");
  await server.close();
  await assert.rejects(openAndClose(`redis://no-db:secret@127.0.0.1:${broker().port}/3`), {
    code: "connection",
    fatal: true,
    message: /NOPERM.*select/,
  });
}, { ignore });

test("open() rejects with a non-fatal error if the connection is refused", async () => {
  await assert.rejects(openAndClose(`redis://127.0.0.1:${await freePort()}`), {
    code: "connection",
    fatal: false,
    message: /ECONNREFUSED/,
  });
}, { ignore });

test(
  "if the user may not run scripts, publish() reports NOPERM and receive() fails fatally",
  async () => {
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
      const outcome = await publishSample(transport, fixture.queue);
      assert.equal(outcome.status, "failed");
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
  },
  { ignore },
);

for (const when of [undefined, "before", "after"] as const) {
  const situation = when === undefined
    ? "on a working connection"
    : `if the connection breaks ${when} the server runs the ack`;
  test(`a large message is acknowledged once ${situation}`, async () => {
    // From 16,384 bytes, zset acknowledges with a plain command instead of a script.
    const body = `{"job":"urn:a:b:c","data":{"pad":"${"x".repeat(50_000)}"},"attempts":0}`;
    await withBreakingClient("zset", async (fixture, client) => {
      await fixture.writeKeys({ ready: [body] });
      const delivery = await fixture.reserveOne();
      const subscription = await fixture.subscription();
      client.breakNextCall = when;
      assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
      assert.deepEqual((await fixture.readKeys()).reserved, []);
      assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "expired");
    });
  }, { ignore });
}

for (const layout of LAYOUTS) {
  test(
    `publishes in one tick share a call, and only the aborted ones fail, ${layout}`,
    async () => {
      await withBreakingClient(layout, async (fixture, client) => {
        const body = (n: number): Uint8Array => latin(`body ${n}`);
        await fixture.transport.publish(fixture.queue, [{ body: body(0) }]);
        const callsBefore = client.calls;
        const controller = new AbortController();
        const aborted = [1, 2, 3].map((n) =>
          fixture.transport.publish(fixture.queue, [{ body: body(n) }], {
            signal: controller.signal,
          })
        );
        const notAborted = fixture.transport.publish(fixture.queue, [{ body: body(4) }]);
        controller.abort();
        const statuses = (await Promise.all(aborted)).map(([outcome]) => outcome!.status);
        assert.deepEqual(statuses, ["failed", "failed", "failed"]);
        assert.equal((await notAborted)[0]!.status, "confirmed");
        assert.equal(client.calls, callsBefore + 1);
        // An aborted publish is not sent.
        assert.deepEqual((await fixture.readKeys()).ready, ["body 0", "body 4"]);

        // Two publishes that are both sent also need only one more call.
        await Promise.all(
          [5, 6].map((n) => fixture.transport.publish(fixture.queue, [{ body: body(n) }])),
        );
        assert.equal(client.calls, callsBefore + 2);
        assert.deepEqual((await fixture.readKeys()).ready.slice(2), ["body 5", "body 6"]);
      });
    },
    { ignore },
  );

  test(
    `if a queue's key holds a Redis Stream, errors mention streams and diagnose() names the key, ${layout}`,
    () =>
      withFixture(layout, async (fixture) => {
        const { server, transport, keys, queue } = fixture;
        await server.call("XADD", keys["ready"]!, "*", "message", "{}");
        const outcome = await publishSample(transport, queue);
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
