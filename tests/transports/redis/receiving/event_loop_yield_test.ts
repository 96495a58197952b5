/**
 * Batches that arrive together are delivered in separate turns of the event loop.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { setImmediate } from "node:timers";
import type { Subscription } from "@bq/core/transport";
import { redis, type RedisClient } from "@bq/redis";
import { latinText } from "../../../fixtures/bytes.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture, randomBytes } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const body = (n: number): string => `{"job":"urn:a:b:c","n":${n},"attempts":0}`;
const turn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

/** A client that collects three replies and resolves them together. */
class Together implements RedisClient {
  readonly #inner: RespClient;
  readonly #reserved: (() => void)[] = [];
  holding = false;
  sent = 0;

  constructor(inner: RespClient) {
    this.#inner = inner;
  }

  async call(args: Parameters<RedisClient["call"]>[0]): Promise<never> {
    this.sent++;
    const answer = await this.#inner.call(...args);
    if (this.holding) {
      await new Promise<void>((resolve) => {
        if (this.#reserved.push(resolve) === 3) { for (const go of this.#reserved.splice(0)) go(); }
      });
    }
    return answer as never;
  }
}

/** Runs a test with three ready messages and a client that collects its replies. */
async function scenario(
  layout: "legacy" | "zset",
  run: (fixture: Fixture, client: Together, subscription: Subscription) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout });
  const connection = await RespClient.connect(broker().port);
  const client = new Together(connection);
  const transport = redis({ client, layout });
  try {
    await transport.open({
      clock: fixture.clock,
      random: () => 0,
      bytes: randomBytes,
      emit: () => {},
    });
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 3,
      receiving: new AbortController().signal,
      lost: () => {},
    });
    // The server knows the script then.
    await subscription.receive(1, 0);
    await fixture.writeKeys({ ready: [0, 1, 2].map(body) });
    client.holding = true;
    client.sent = 0;
    await run(fixture, client, subscription);
  } finally {
    await transport.close();
    await fixture.close();
    await connection.close();
  }
}

for (const layout of ["legacy", "zset"] as const) {
  test(
    `the settle of one batch is sent before the next batch is delivered, ${layout}`,
    () =>
      scenario(layout, async (_fixture, client, subscription) => {
        const done: string[] = [];
        const receiving = [0, 1, 2].map(async () => {
          const [delivery] = await subscription.receive(1, 0);
          const name = latinText(delivery!.body);
          done.push(`got ${name}`);
          client.holding = false;
          await settleOne(subscription, delivery!, { kind: "ack" });
          done.push(`settled ${name}`);
        });
        while (done.length === 0) await turn();
        assert.deepEqual(done, [`got ${body(0)}`]);
        assert.equal(client.sent, 4, "its settle is on its way");
        await Promise.all(receiving);
        assert.deepEqual(
          done.filter((what) => what.startsWith("got")),
          [0, 1, 2].map((n) => `got ${body(n)}`),
        );
      }),
    { ignore },
  );
}

test(
  "a forced close returns the batches that wait for their turn",
  () =>
    scenario("zset", async (fixture, client, subscription) => {
      const receiving = [0, 1, 2].map(() => subscription.receive(1, 0));
      await receiving[0];
      client.holding = false;
      await subscription.close({ signal: AbortSignal.abort() });
      const results = await Promise.allSettled(receiving);
      assert.deepEqual(results.map(({ status }) => status), ["fulfilled", "rejected", "rejected"]);
      while ((await fixture.readKeys()).reserved.length > 1) await turn();
      assert.equal((await fixture.readKeys()).ready.length, 2);
    }),
  { ignore },
);
