/**
 * Tests how many Redis calls the transport sends, and how much each one carries
 * (`transports/redis/receiving/fused_calls.ts`, `subscription.ts` and `publisher.ts`).
 *
 * One script call (`EVALSHA`) can both settle deliveries and reserve the next messages.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { setImmediate } from "node:timers";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { BabelQueue } from "@bq/core";
import type { Delivery, Subscription } from "@bq/core/transport";
import { redis, type RedisArgument, type RedisClient } from "@bq/redis";
import { latin } from "../../../fixtures/bytes.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture, randomBytes } from "../fixture.ts";
import { assertScrapeCost } from "../../../fixtures/scrapes.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const LAYOUTS = ["legacy", "zset"] as const;
const body = (n: number, paddingBytes = 0): string =>
  `{"job":"urn:a:b:c","data":{"n":${n},"pad":"${"x".repeat(paddingBytes)}"},"attempts":0}`;

/** A client that records the name of each command. */
class RecordingClient implements RedisClient {
  readonly #inner: RespClient;
  calls: string[] = [];

  constructor(inner: RespClient) {
    this.#inner = inner;
  }

  call(args: readonly RedisArgument[]): Promise<never> {
    this.calls.push(String(args[0]));
    return this.#inner.call(...args) as Promise<never>;
  }
}

async function withSubscription(
  layout: typeof LAYOUTS[number],
  options: { readonly batchSize?: number; readonly prefetch?: number },
  run: (fixture: Fixture, client: RecordingClient, subscription: Subscription) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout });
  const connection = await RespClient.connect(broker().port);
  const client = new RecordingClient(connection);
  const { batchSize = 64, prefetch = 10 } = options;
  const transport = redis({ client, layout, batchSize });
  try {
    await transport.open({
      clock: fixture.clock,
      random: () => 0,
      bytes: randomBytes,
      emit: () => {},
    });
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch,
      receiving: new AbortController().signal,
      lost: () => {},
    });
    await run(fixture, client, subscription);
  } finally {
    await transport.close();
    await fixture.close();
    await connection.close();
  }
}

for (const layout of LAYOUTS) {
  test(`acknowledgements share one call with a receive() in the same tick, ${layout}`, async () => {
    await withSubscription(layout, {}, async (fixture, client, subscription) => {
      await fixture.writeKeys({ ready: Array.from({ length: 9 }, (_, n) => body(n)) });
      let leased: readonly Delivery[] = await subscription.receive(3, 0);
      client.calls = [];
      for (let n = 0; n < 2; n++) {
        const settling = leased.map((delivery) =>
          settleOne(subscription, delivery, { kind: "ack" })
        );
        leased = await subscription.receive(3, 0);
        assert.deepEqual(await Promise.all(settling), ["settled", "settled", "settled"]);
      }
      // Each of the two rounds is one call.
      assert.deepEqual(client.calls, ["EVALSHA", "EVALSHA"]);
    });
  }, { ignore });

  test(
    `without a receive(), one tick's acknowledgements are sent immediately in one call, ${layout}`,
    async () => {
      await withSubscription(layout, {}, async (fixture, client, subscription) => {
        await fixture.writeKeys({ ready: Array.from({ length: 5 }, (_, n) => body(n)) });
        const leased = await subscription.receive(5, 0);
        client.calls = [];
        const settling = leased.map((delivery) =>
          settleOne(subscription, delivery, { kind: "ack" })
        );
        await new Promise<void>((resolve) => setImmediate(resolve));
        const callsAfterOneTurn = [...client.calls];
        await Promise.all(settling);
        assert.deepEqual(callsAfterOneTurn, ["EVALSHA"]);
        assert.deepEqual(client.calls, ["EVALSHA"]);
      });
    },
    { ignore },
  );

  test(`one call reserves about 256 KB at most, and at least one message, ${layout}`, async () => {
    await withSubscription(layout, {}, async (fixture, _, subscription) => {
      const large = [body(0, 400_000), body(1, 120_000), body(2, 120_000), body(3, 120_000)];
      await fixture.writeKeys({ ready: large });
      const sizes: number[][] = [];
      for (let n = 0; n < 3; n++) {
        sizes.push((await subscription.receive(10, 0)).map(({ body }) => body.length));
      }
      const lengths = large.map(({ length }) => length);
      // The first body exceeds the limit by itself. Two of the others fit in a call, but not three.
      assert.deepEqual(sizes, [[lengths[0]], [lengths[1], lengths[2]], [lengths[3]]]);
    });
  }, { ignore });

  test(
    `a call does not read on if a message of average size would not fit, ${layout}`,
    async () => {
      await withSubscription(layout, {}, async (fixture, _, subscription) => {
        await fixture.writeKeys({ ready: [body(0, 200_000), body(1), body(2)] });
        // The small messages would fit, so only a call that has not read them leaves them out.
        assert.equal((await subscription.receive(10, 0)).length, 1);
        assert.equal((await subscription.receive(10, 0)).length, 2);
      });
    },
    { ignore },
  );

  test(
    `batchSize limits each receive(), and full batches raise maxConcurrentReceives, ${layout}`,
    async () => {
      await withSubscription(
        layout,
        { batchSize: 2, prefetch: 50 },
        async (fixture, _, subscription) => {
          assert.equal(subscription.receiveBatchSize, 2);
          await fixture.writeKeys({ ready: Array.from({ length: 5 }, (_, n) => body(n)) });
          const steps: { received: number; maxConcurrent: number }[] = [];
          for (let call = 0; call < 4; call++) {
            const { length } = await subscription.receive(5, 0);
            steps.push({ received: length, maxConcurrent: subscription.maxConcurrentReceives });
          }
          // The limit starts at 2. A full batch adds 1, and an empty receive resets it.
          assert.deepEqual(steps, [
            { received: 2, maxConcurrent: 3 },
            { received: 2, maxConcurrent: 4 },
            { received: 1, maxConcurrent: 4 },
            { received: 0, maxConcurrent: 2 },
          ]);
        },
      );
    },
    { ignore },
  );

  test(`maxConcurrentReceives starts at 2 even with a prefetch of 1, ${layout}`, async () => {
    await withSubscription(layout, { prefetch: 1 }, (_fixture, _client, subscription) => {
      assert.equal(subscription.maxConcurrentReceives, 2);
      return Promise.resolve();
    });
  }, { ignore });

  test(`1,000 settlements in the same tick all succeed, ${layout}`, async () => {
    await withSubscription(layout, { batchSize: 1_000 }, async (fixture, _, subscription) => {
      await fixture.writeKeys({ ready: Array.from({ length: 1_000 }, (_, n) => body(n)) });
      const leased = await subscription.receive(1_000, 0);
      assert.equal(leased.length, 1_000);
      const settling = leased.map((delivery, n) =>
        settleOne(subscription, delivery, n % 3 === 0 ? { kind: "return" } : { kind: "ack" })
      );
      assert.deepEqual((await Promise.all(settling)).filter((result) => result !== "settled"), []);
      const { ready, processing, delayed, reserved, deadlines } = await fixture.readKeys();
      assert.deepEqual({ processing, reserved, deadlines }, {
        processing: [],
        reserved: [],
        deadlines: [],
      });
      // Every third message was returned: numbers 0, 3, and so on up to 999.
      assert.equal(ready.length + delayed.length, 334);
    });
  }, { ignore });

  test(`a worker handles 1,000 messages in fewer than 200 calls, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout });
    const connection = await RespClient.connect(broker().port);
    const client = new RecordingClient(connection);
    const bq = new BabelQueue(redis({ client, layout }), {
      queue: fixture.queue,
      deadLetter: true,
    });
    const stop = new AbortController();
    try {
      let handled = 0;
      bq.handle("urn:babel:shop:paid", () => {
        handled++;
        if (handled === 1_000) stop.abort();
      });
      for (let n = 0; n < 1_000; n++) {
        await fixture.server.call(
          "RPUSH",
          fixture.keys["ready"]!,
          latin(SAMPLE_BODY.replace('"id":7', `"id":${n}`)),
        );
      }
      client.calls = [];
      await bq.run({ concurrency: 50, signal: stop.signal });
      assert.equal(handled, 1_000);
      // 200 is a budget, and not an exact count.
      assert.ok(client.calls.length < 200, `${client.calls.length} calls`);
      const { ready, processing, reserved } = await fixture.readKeys();
      assert.deepEqual({ ready, processing, reserved }, {
        ready: [],
        processing: [],
        reserved: [],
      });
    } finally {
      await bq.close();
      await fixture.close();
      await connection.close();
    }
  }, { ignore });

  test(`publish() writes 2,500 messages in order, in a few calls, ${layout}`, async () => {
    await withSubscription(layout, {}, async (fixture, client) => {
      const transport = await fixture.opened(redis({ client, layout }));
      client.calls = [];
      const messages = Array.from({ length: 2_500 }, (_, n) => ({ body: latin(body(n)) }));
      const outcomes = await transport.publish(fixture.queue, messages);
      // One call carries 1,000 messages. A fourth call may be needed to load the script.
      assert.ok(client.calls.length <= 4, `the calls were ${client.calls.join()}`);
      assert.deepEqual(outcomes.filter(({ status }) => status !== "confirmed"), []);
      const { ready } = await fixture.readKeys();
      assert.deepEqual(ready, messages.map((_, n) => body(n)));
    });
  }, { ignore });
}

test("one publish writes delayed and immediate messages to their own keys", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    const messages = [0, 1, 2, 3].map((n) => ({ body: latin(body(n)), delayMs: n % 2 * 1_500 }));
    const outcomes = await fixture.transport.publish(fixture.queue, messages);
    assert.deepEqual(outcomes.map(({ status }) => status), Array(4).fill("confirmed"));
    const { ready, delayed, notify } = await fixture.readKeys();
    assert.deepEqual(ready, [body(0), body(2)]);
    // The fixture's time is 1,760,000,000 s, and the delay of 1.5 s is rounded up.
    assert.deepEqual(delayed, [1, 3].map((n) => ({ member: body(n), score: 1_760_000_002 })));
    assert.equal(notify, 2);
  } finally {
    await fixture.close();
  }
}, { ignore });

for (const layout of LAYOUTS) {
  test(
    `${layout}: a metrics scrape takes two calls, whatever the size of the backlog`,
    async () => {
      const connection = await RespClient.connect(broker().port);
      const client = new RecordingClient(connection);
      const bq = new BabelQueue(redis({ client, layout }));
      try {
        await assertScrapeCost(bq, crypto.randomUUID(), {
          count: () => client.calls.length,
          requests: 2,
        });
      } finally {
        await bq.close();
        connection.close();
      }
    },
    { ignore },
  );
}
