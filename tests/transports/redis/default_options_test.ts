/**
 * Tests a client with no options on Redis.
 *
 * @module
 * @level short
 */

import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { assertDefaultRetries } from "../default_options.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

test("redis: with no options, a failing message waits and is kept, in both layouts", async () => {
  // The layouts run concurrently, because each spends 31 s waiting.
  await Promise.all((["legacy", "zset"] as const).map((layout) => {
    const transport = redis({ url: broker().url, layout });
    const queue = freshQueue();
    const countDeadLetters = async (): Promise<number> =>
      (await transport.size(`${queue}.dlq`)).ready;
    return assertDefaultRetries({ label: layout, transport, queue, countDeadLetters });
  }));
}, { ignore });
