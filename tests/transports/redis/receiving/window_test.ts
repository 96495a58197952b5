/**
 * The window of a worker on Redis.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { bytes, latinText as text } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { QueueFixture } from "../../../fixtures/queue_fixture.ts";
import { lookAheadTests, returnTests } from "../../../fixtures/window_suite.ts";
import { LAYOUTS } from "../scenario.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

for (const layout of LAYOUTS) {
  const make = (): Transport => redis({ url: broker().url, layout });
  returnTests(layout, ignore, make);
  lookAheadTests(layout, ignore, make);

  test(`${layout}: a pause that follows a brief one keeps the order`, async () => {
    const concurrency = { max: 2, perKey: 1, key: () => "one" };
    const queue = crypto.randomUUID();
    const bq = new BabelQueue(make(), { queue, concurrency, onEvent() {} });
    try {
      const [first, started] = [Promise.withResolvers<void>(), [] as unknown[]];
      bq.handle("urn:test:step", ({ n }) => (started.push(n), first.promise));
      const publish = (...serials: number[]) =>
        bq.publishMany(serials.map((n) => ({ message: "urn:test:step", data: { n } })));
      const holds = (count: number) => eventually(() => bq.health().queues[0]?.inFlight === count);
      await publish(0, 1, 2);
      const running = bq.run();
      try {
        await holds(3);
        // This pause ends before the open receive does, so 1 and 2 stay with the old subscription.
        bq.pause();
        for (let turn = 0; turn < 4; turn++) await undefined;
        bq.resume();
        await publish(3, 4);
        await holds(5);
        bq.pause();
        await eventually(async () => (await bq.size()).ready === 4);
        bq.resume();
      } finally {
        first.resolve();
      }
      await eventually(() => started.length === 5);
      assert.deepEqual(started, [0, 1, 2, 3, 4]);
      await bq.stop();
      await running;
    } finally {
      await bq.close();
    }
  }, { ignore });
}

test("open receives answer in the server's order when it has to be sent the script", () =>
  new QueueFixture().run(async (fixture) => {
    const replies: PromiseWithResolvers<Uint8Array[]>[] = [];
    const call = (args: readonly unknown[]): Promise<never> => {
      if (!String(args[0]).startsWith("EVAL")) return Promise.resolve(args[1]) as never;
      replies.push(Promise.withResolvers());
      return replies.at(-1)!.promise as never;
    };
    const subscription = await fixture.subscribe(await fixture.opened(redis({ client: { call } })));
    const order: string[] = [];
    const receive = async (): Promise<unknown> =>
      order.push(text((await subscription.receive(1, 0))[0]!.body));
    const first = receive();
    replies[0]!.reject(new Error("NOSCRIPT No matching script"));
    await eventually(() => replies.length === 2);
    const second = receive();
    replies[1]!.resolve(["", "", "l", "a"].map((one) => bytes(one)));
    replies[2]!.resolve(["", "", "l", "b"].map((one) => bytes(one)));
    await Promise.all([first, second]);
    const closed = subscription.close();
    await eventually(() => replies.length === 4);
    replies[3]!.resolve(["11", "", ""].map((one) => bytes(one)));
    await closed;
    assert.deepEqual(order, ["a", "b"]);
  }));
