/**
 * The warnings about Laravel's key prefix and about eviction.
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

/** Warnings of a worker on an idle queue, until one holds `expected`; without it, after some rounds of waiting. */
async function warnings(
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
  if (expected === undefined) { for (let n = 0; n < 3; n++) await bq.consume({ waitMs: 300 }); }
  else await bq.run({ signal: stop.signal });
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
  const [layout, key] of [
    ["zset", "laravel_database_queues:"],
    ["zset", "laravel-database-queues:"],
    ["legacy", "laravel_database_queues:"],
    ["legacy", "queues:"],
  ] as const
) {
  for (const delayed of [false, true]) {
    test(
      `a ${layout} worker on an empty queue names '${key}' once, ${delayed ? "delayed" : "ready"}`,
      async () => {
        const queue = freshQueue();
        await withServer(async (server) => {
          if (delayed) await server.call("ZADD", `${key}${queue}:delayed`, "99999999999", "{}");
          else await server.call("RPUSH", key + queue, "{}");
          const found = await warnings(queue, { layout }, "foreignPrefix");
          const about = found.filter((text) => text.includes("foreignPrefix"));
          assert.equal(about.length, 1);
          assert.ok(about[0]!.includes(`prefix '${key}'`), about[0]);
          await server.call("DEL", key + queue, `${key}${queue}:delayed`);
        });
      },
      { ignore },
    );
  }
}

test("a worker on an empty queue does not warn", async () => {
  for (const layout of ["legacy", "zset"] as const) {
    assert.deepEqual(await warnings(freshQueue(), { layout }), []);
  }
}, { ignore });

test("a worker warns of a server that evicts keys of any kind, and of no other", async () => {
  await withServer(async (server) => {
    try {
      await server.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru");
      const [text] = await warnings(freshQueue(), { layout: "zset" }, "eviction");
      assert.match(text!, /'allkeys-lru'.*'noeviction'/);
      await server.call("CONFIG", "SET", "maxmemory-policy", "volatile-lru");
      assert.deepEqual(await warnings(freshQueue(), { layout: "zset" }), []);
    } finally {
      await server.call("CONFIG", "SET", "maxmemory-policy", "noeviction");
    }
  });
}, { ignore });

test("a worker runs although the server refuses both checks", async () => {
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
}, { ignore });
