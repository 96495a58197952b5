/**
 * Tests that an error from ioredis does not carry the arguments of its command, which include the
 * bodies of other messages in the same batch (`transports/redis/clients/ioredis.ts`).
 *
 * @module
 * @level short
 * @portable short
 */

import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { inspect } from "node:util";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

for (const usesOwnClient of [true, false]) {
  const what = usesOwnClient ? "the transport's client" : "the application's client";
  test(`with ${what}, the error of a publish to a full server contains no payload`, async () => {
    const client = new Redis(broker().url);
    const bq = new BabelQueue(usesOwnClient ? redis(broker().url) : redis({ client }), {
      onEvent() {},
    });
    try {
      await bq.connect();
      await client.config("SET", "maxmemory", "1");
      const errors = await Promise.all(
        [1, 2, 3].map((user) =>
          bq.publish("urn:babel:passwords:reset", { token: `canary-${user}` }, { timeoutMs: 3_000 })
            .catch((error) => error)
        ),
      );
      for (const error of errors) {
        assert.match(error.message, /OOM/);
        assert.doesNotMatch(inspect(error, { depth: 8 }), /canary/);
      }
    } finally {
      await client.config("SET", "maxmemory", "0");
      await bq.close();
      await client.quit();
    }
  }, { ignore });
}
