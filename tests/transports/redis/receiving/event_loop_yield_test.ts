/**
 * Tests that batches whose replies arrive together are delivered in separate event-loop turns
 * (`BatchYield` in `transports/redis/receiving/fused_calls.ts`). This lets Redis run the worker's
 * next call while the worker handles the next batch. Each batch here has one message.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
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
const nextTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

/** While `isGrouping` is set, this client collects three replies and resolves them together. */
class ReplyGroupingClient implements RedisClient {
  readonly #inner: RespClient;
  readonly #heldReplies: (() => void)[] = [];
  isGrouping = false;
  callCount = 0;

  constructor(inner: RespClient) {
    this.#inner = inner;
  }

  async call(args: Parameters<RedisClient["call"]>[0]): Promise<never> {
    this.callCount++;
    const answer = await this.#inner.call(...args);
    if (this.isGrouping) {
      await new Promise<void>((resolve) => {
        this.#heldReplies.push(resolve);
        if (this.#heldReplies.length < 3) return;
        for (const release of this.#heldReplies.splice(0)) release();
      });
    }
    return answer as never;
  }
}

/** Runs a test with three ready messages and a client that collects its replies. */
async function withThreeMessages(
  layout: "legacy" | "zset",
  run: (fixture: Fixture, client: ReplyGroupingClient, subscription: Subscription) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout });
  const connection = await RespClient.connect(broker().port);
  const client = new ReplyGroupingClient(connection);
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
    // Load the script now, so that each later receive is exactly one call.
    await subscription.receive(1, 0);
    await fixture.writeKeys({ ready: [0, 1, 2].map(body) });
    client.isGrouping = true;
    client.callCount = 0;
    await run(fixture, client, subscription);
  } finally {
    await transport.close();
    await fixture.close();
    await connection.close();
  }
}

for (const layout of ["legacy", "zset"] as const) {
  test(
    `one batch's acknowledgement is sent before the next batch is delivered, ${layout}`,
    () =>
      withThreeMessages(layout, async (_fixture, client, subscription) => {
        const events: string[] = [];
        const receiving = [0, 1, 2].map(async () => {
          const [delivery] = await subscription.receive(1, 0);
          const name = latinText(delivery!.body);
          events.push(`got ${name}`);
          client.isGrouping = false;
          await settleOne(subscription, delivery!, { kind: "ack" });
          events.push(`settled ${name}`);
        });

        while (events.length === 0) await nextTurn();
        assert.deepEqual(events, [`got ${body(0)}`]);
        // The calls are the three receives and the first acknowledgement.
        assert.equal(client.callCount, 4);

        await Promise.all(receiving);
        assert.deepEqual(
          events.filter((event) => event.startsWith("got")),
          [0, 1, 2].map((n) => `got ${body(n)}`),
        );
      }),
    { ignore },
  );
}

test(
  "a forced close() requeues the batches that have not been delivered yet",
  () =>
    withThreeMessages("zset", async (fixture, client, subscription) => {
      const receiving = [0, 1, 2].map(() => subscription.receive(1, 0));
      await receiving[0];
      client.isGrouping = false;
      await subscription.close({ signal: AbortSignal.abort() });
      const results = await Promise.allSettled(receiving);
      assert.deepEqual(results.map(({ status }) => status), ["fulfilled", "rejected", "rejected"]);

      // Only the message that was delivered stays reserved.
      while ((await fixture.readKeys()).reserved.length > 1) await nextTurn();
      assert.equal((await fixture.readKeys()).ready.length, 2);
    }),
  { ignore },
);
