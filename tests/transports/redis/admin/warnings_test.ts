/**
 * Tests a warning that a worker emits (`transports/redis/admin/admin.ts`).
 *
 * `foreignPrefix` means that the queue has messages under a key prefix that the worker does not
 * read, such as Laravel's.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueEvent } from "@bq/core";
import { redis, type RedisOptions } from "@bq/redis";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const URN = "urn:babel:orders:created";

/**
 * Runs a worker on an idle queue, and returns its warnings. It stops soon after a warning that
 * contains `expected`, or after three empty `consume()` calls if no warning is expected.
 */
async function collectWarnings(
  queue: string,
  options: RedisOptions,
  expected?: string,
): Promise<string[]> {
  const found: string[] = [];
  const stop = new AbortController();
  const onEvent = (event: BabelQueueEvent): void => {
    if (event.type !== "warning") return;
    const text = `${event.code}: ${event.message}`;
    found.push(text);
    if (expected !== undefined && text.includes(expected)) stop.abort();
  };
  const bq = new BabelQueue(redis({ url: broker().url, ...options }), {
    queue,
    deadLetter: true,
    pollTimeoutMs: 100,
    onEvent,
  });
  bq.handle(URN, () => {});
  if (expected === undefined) {
    for (let n = 0; n < 3; n++) await bq.consume({ waitMs: 300 });
  } else {
    await bq.run({ signal: stop.signal });
    // Give the warning a chance to repeat. The prefix check starts after an idle wait, and takes
    // up to four round trips.
    await bq.consume({ waitMs: 30 });
    for (let n = 0; n < 4; n++) await bq.size(queue);
  }
  await bq.close();
  return found;
}

async function withServer(run: (server: RespClient) => Promise<void>): Promise<void> {
  const server = await RespClient.connect(broker().port);
  try {
    await run(server);
  } finally {
    await server.close();
  }
}

for (
  const { layout, prefix } of [
    { layout: "zset", prefix: "laravel_database_queues:" },
    { layout: "zset", prefix: "laravel-database-queues:" },
    { layout: "legacy", prefix: "laravel_database_queues:" },
    { layout: "legacy", prefix: "queues:" },
  ] as const
) {
  for (const state of ["ready", "delayed"]) {
    test(
      `an idle ${layout} worker warns once about a ${state} message under the prefix '${prefix}'`,
      async () => {
        const queue = freshQueue();
        await withServer(async (server) => {
          if (state === "delayed") {
            await server.call("ZADD", `${prefix}${queue}:delayed`, "99999999999", "{}");
          } else await server.call("RPUSH", prefix + queue, "{}");
          const found = await collectWarnings(queue, { layout }, "foreignPrefix");
          const prefixWarnings = found.filter((text) => text.includes("foreignPrefix"));
          assert.equal(prefixWarnings.length, 1);
          assert.ok(prefixWarnings[0]!.includes(`prefix '${prefix}'`), prefixWarnings[0]);
          await server.call("DEL", prefix + queue, `${prefix}${queue}:delayed`);
        });
      },
      { ignore },
    );
  }
}

for (const layout of ["legacy", "zset"] as const) {
  test(`a ${layout} worker does not warn if its queue is empty under every prefix`, async () => {
    assert.deepEqual(await collectWarnings(freshQueue(), { layout }), []);
  }, { ignore });
}

test(
  "a worker handles messages even if the ACL denies the INFO and EXISTS of its checks",
  async () => {
    await withServer(async (server) => {
      await server.call(
        "ACL",
        "SETUSER",
        "narrow",
        "on",
        ">secret",
        "~*",
        "&*",
        "+@all",
        "-info",
        "-exists",
      );
      try {
        await server.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru");
        const url = broker().url.replace("redis://", "redis://narrow:secret@");
        const queue = freshQueue();
        const bq = new BabelQueue(redis({ url }), { queue, deadLetter: true });
        let handled = 0;
        bq.handle(URN, () => void handled++);
        await bq.publish(URN, {});
        while (handled === 0) await bq.consume({ waitMs: 200 });
        await bq.close();
        assert.equal(handled, 1);
      } finally {
        await server.call("CONFIG", "SET", "maxmemory-policy", "noeviction");
        await server.call("ACL", "DELUSER", "narrow");
      }
    });
  },
  { ignore },
);
