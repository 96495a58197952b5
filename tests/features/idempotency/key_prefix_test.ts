/**
 * Tests `redisStore` (`features/idempotency/redis_store.ts`) with clients that have a `keyPrefix`,
 * on a real Redis. Each test also checks where the client really puts the store's keys, so it fails
 * if a new release of a client starts or stops applying its prefix.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { redisStore } from "@bq/core/idempotency";
import { Redis } from "ioredis";
import { Redis as Valkey } from "iovalkey";
import { createClient, createClientPool } from "redis";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";

const ignore = await absentRedis();
const server = brokerOfFile(ignore, () => startRedis());
const keyPrefix = "staging:";
const PIPELINING = { keyPrefix, enableAutoPipelining: true };

/** Returns the keys on the server that end with `id`. */
async function keysOf(id: string): Promise<string[]> {
  const unprefixed = new Redis(server().url);
  return await unprefixed.keys(`*${id}`).finally(() => unprefixed.quit());
}

for (
  const { name, options } of [
    { name: "ioredis", options: { keyPrefix } },
    { name: "ioredis with auto-pipelining", options: PIPELINING },
  ]
) {
  test(`redisStore() accepts ${name}, which applies its keyPrefix`, async () => {
    const client = new Redis(server().url, options);
    const id = crypto.randomUUID();
    try {
      await redisStore(client).remember(id);

      assert.deepEqual(await keysOf(id), [`staging:bq:idemp:${id}`]);
    } finally {
      await client.quit();
    }
  }, { ignore });
}

for (
  const { name, open } of [
    { name: "iovalkey", open: (url: string) => new Valkey(url, { keyPrefix }) },
    { name: "iovalkey with auto-pipelining", open: (url: string) => new Valkey(url, PIPELINING) },
    { name: "node-redis", open: (url: string) => createClient({ url, keyPrefix }).connect() },
    {
      name: "a pool of node-redis",
      async open(url: string) {
        const pool = createClientPool({ url, keyPrefix });
        await pool.connect();
        return pool;
      },
    },
  ]
) {
  test(
    `redisStore() refuses ${name}, which ignores its keyPrefix, unless 'prefix' is set`,
    async () => {
      const client = await open(server().url);
      const id = crypto.randomUUID();
      try {
        assert.throws(() => redisStore(client), {
          code: "invalid_option",
          message: /'keyPrefix'.*keep the handled ids, pass \{ prefix: "bq:idemp:" \}/,
        });

        await redisStore(client, { prefix: "bq:idemp:" }).remember(id);
        assert.deepEqual(await keysOf(id), [`bq:idemp:${id}`]);
      } finally {
        await ("close" in client ? client.close() : client.quit());
      }
    },
    { ignore },
  );
}
