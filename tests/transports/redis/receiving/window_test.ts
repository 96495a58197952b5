/**
 * Tests a worker's _window_ on Redis: the messages that it has received but not yet settled
 * (`transports/redis/subscription.ts`). They must keep their order, even if they are requeued. Most
 * cases come from the shared `window_suite.ts`.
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
  const createTransport = (): Transport => redis({ url: broker().url, layout });
  returnTests(layout, ignore, createTransport);
  lookAheadTests(layout, ignore, createTransport);

  test(
    `${layout}: messages keep their order when a second pause() follows a very brief one`,
    async () => {
      const concurrency = { max: 2, perKey: 1, key: () => "one" };
      const queue = crypto.randomUUID();
      const bq = new BabelQueue(createTransport(), { queue, concurrency, onEvent() {} });
      try {
        const unblock = Promise.withResolvers<void>();
        const started: unknown[] = [];
        bq.handle("urn:test:step", ({ n }) => {
          started.push(n);
          return unblock.promise;
        });
        const publish = (...serials: number[]) =>
          bq.publishMany(serials.map((n) => ({ message: "urn:test:step", data: { n } })));
        const untilInFlight = (count: number) =>
          eventually(() => bq.health().queues[0]?.inFlight === count);
        await publish(0, 1, 2);
        const running = bq.run();
        try {
          await untilInFlight(3);

          // This pause ends before the pending receive does, so messages 1 and 2 stay with the old
          // subscription.
          bq.pause();
          for (let turn = 0; turn < 4; turn++) await undefined;
          bq.resume();
          await publish(3, 4);
          await untilInFlight(5);

          // This pause requeues messages 1 to 4, while message 0 is still running.
          bq.pause();
          await eventually(async () => (await bq.size()).ready === 4);
          bq.resume();
        } finally {
          unblock.resolve();
        }
        await eventually(() => started.length === 5);
        assert.deepEqual(started, [0, 1, 2, 3, 4]);
        await bq.stop();
        await running;
      } finally {
        await bq.close();
      }
    },
    { ignore },
  );
}

/** Builds a reply of `legacy_work.lua`. `settles` has a "1" for each successful settlement. */
function scriptReply(
  { settles = "", jobs = [] }: { settles?: string; jobs?: string[] },
): Uint8Array[] {
  const problem = "";
  const kinds = "l".repeat(jobs.length);
  return [settles, problem, kinds, ...jobs].map((part) => bytes(part));
}

test("concurrent receives resolve in the server's order when one has to resend the script", () =>
  new QueueFixture().run(async (fixture) => {
    // The test supplies the reply to each script call.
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

    // The first receive is resent after NOSCRIPT. Both receives then get their replies together.
    const first = receive();
    replies[0]!.reject(new Error("NOSCRIPT No matching script"));
    await eventually(() => replies.length === 2);
    const second = receive();
    replies[1]!.resolve(scriptReply({ jobs: ["a"] }));
    replies[2]!.resolve(scriptReply({ jobs: ["b"] }));
    await Promise.all([first, second]);

    // Closing requeues the two unsettled messages in one more call.
    const closed = subscription.close();
    await eventually(() => replies.length === 4);
    replies[3]!.resolve(scriptReply({ settles: "11" }));
    await closed;
    assert.deepEqual(order, ["a", "b"]);
  }));
