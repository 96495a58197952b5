/**
 * Tests the Redis stores of idempotency and rate limits when a reply is lost, and when their server
 * becomes a read-only replica (`features/idempotency/redis_batches.ts` and `redis_client.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redisStore } from "@bq/core/idempotency";
import { redisRateLimitStore } from "@bq/core/rate-limit";
import { Redis } from "ioredis";
import { Redis as Valkey } from "iovalkey";
import { absentRedis, type RedisPair, startRedisPair } from "../../fixtures/brokers/mod.ts";
import { text } from "../../fixtures/bytes.ts";
import { withCleanup } from "../../fixtures/cleanup.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const LEASE_MS = 60_000;
const ignore = await absentRedis({ own: true });

type Connect = (options?: object, Client?: typeof Redis) => Promise<Redis>;

function pairTest(name: string, work: (pair: RedisPair, connect: Connect) => Promise<void>) {
  test(
    name,
    withCleanup(async (cleanup) => {
      const pair = cleanup.adopt(await startRedisPair(), (pair) => pair.stop());
      await work(pair, async (options, Client = Redis) => {
        const client = new Client(pair.url, { lazyConnect: true, ...options });
        cleanup.defer(async () => void await client.quit());
        await client.on("error", () => {}).connect();
        return client;
      });
    }),
    { ignore, lingers: true },
  );
}

pairTest(
  "a claim that ioredis resends succeeds, and still excludes other tokens",
  async (pair, connect) => {
    const store = redisStore(await connect());
    const cut = pair.address.cutAnswer({ request: (bytes) => text(bytes).includes("claim:") });
    assert.equal((await store.claim("order", "mine", LEASE_MS)).kind, "claimed");
    await cut;
    assert.equal((await store.claim("order", "another", LEASE_MS)).kind, "inProgress");
  },
);

const STORES = [
  {
    name: "redisStore",
    write: (client: Redis) => redisStore(client).claim("order", "token", LEASE_MS),
  },
  {
    name: "redisRateLimitStore",
    write: (client: Redis) =>
      redisRateLimitStore(client).take("mail", { count: 1, max: 10, perMs: LEASE_MS }),
  },
];
for (const { name, write } of STORES) {
  for (const [library, Client] of [["ioredis", Redis], ["iovalkey", Valkey]] as const) {
    pairTest(`${name} on ${library} follows a planned failover`, async (pair, connect) => {
      const client = await connect({}, Client as typeof Redis);
      await pair.swapRoles();

      await assert.rejects(async () => await write(client), /READONLY/);
      await eventually(async () => void await write(client));
      assert.equal((await pair.second.call("KEYS", "bq:*") as unknown[]).length, 1);
    });
  }
}

/** Fails one write through a new store, and returns true if the client keeps its connection. */
async function survivesRefusal(client: Redis, refusal: RegExp): Promise<boolean> {
  const connectionId = await client.client("ID");
  await assert.rejects(async () => await redisStore(client).remember("order"), refusal);
  return await eventually(() => client.client("ID")) === connectionId;
}

pairTest(
  "stores that share a client do not reconnect it again within 5 s",
  async (pair, connect) => {
    const client = await connect();
    await pair.swapRoles();
    // New connections reach the old master too.
    pair.address.lead(Number(/tcp_port:(\d+)/.exec(await pair.first.text("INFO", "server"))![1]));
    let reconnects = 0;
    client.on("ready", () => reconnects++);

    const startedAtMs = performance.now();
    for (let n = 0; n < 10; n++) await survivesRefusal(client, /READONLY/);
    const allowed = 1 + Math.floor((performance.now() - startedAtMs) / 5_000);
    assert.ok(reconnects >= 1 && reconnects <= allowed, `${reconnects} of ${allowed} reconnects`);
  },
);

pairTest("a store leaves a client connected if it would never reconnect", async (pair, connect) => {
  const client = await connect({ retryStrategy: () => null });
  await pair.swapRoles();
  assert.equal(await survivesRefusal(client, /READONLY/), true);
});

pairTest(
  "a store leaves a client connected after another kind of refusal",
  async (pair, connect) => {
    const client = await connect();
    await pair.first.call("CONFIG", "SET", "min-replicas-to-write", 2);
    assert.equal(await survivesRefusal(client, /NOREPLICAS/), true);
  },
);
