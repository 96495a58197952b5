/**
 * Opens each idempotency store over each supported client, for tests that apply to all of them.
 *
 * @module
 */

import { Redis as Ioredis } from "ioredis";
import { createClient } from "redis";
import {
  type ClaimingStore,
  InMemoryStore,
  redisStore,
  type RedisStoreClient,
  sqlStore,
} from "../../../features/idempotency/mod.ts";
import { absentRedis, brokerOfFile, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { bunRedis, IS_BUN } from "../../fixtures/bun_clients.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { DenoRedisShape } from "../../transports/redis/deno_redis_client.ts";

/** A store that a test has opened. */
export interface OpenStore {
  readonly store: ClaimingStore;
  /** Closes the store's connections, and drops its table if it has one. */
  close(): Promise<void>;
}

/** A combination of a store and a client. */
export interface StoreKind {
  /** The label for test titles, such as "redis, ioredis". */
  readonly name: string;
  /** True if its tests are skipped here. */
  readonly ignore: boolean;
  /** Opens an empty store. Call it inside a test. */
  open(): Promise<OpenStore>;
}

/** A kind of Redis client. */
export interface RedisClientKind {
  readonly name: string;
  /** True if its tests are skipped here. */
  readonly ignore: boolean;
  /** Connects, and returns the client and a function that closes it. Call it inside a test. */
  open(): Promise<[RedisStoreClient, () => unknown]>;
}

/** Returns every kind of client that `redisStore` accepts. They share one server per test file. */
export async function redisClientsOfFile(): Promise<readonly RedisClientKind[]> {
  const isRedisAbsent = await absentRedis();
  const redis = brokerOfFile(isRedisAbsent, () => startRedis());
  const overRedis = (
    name: string,
    open: (url: string) => ReturnType<RedisClientKind["open"]>,
    isClientAbsent: boolean = false,
  ): RedisClientKind => ({
    name,
    ignore: isRedisAbsent || isClientAbsent,
    open: () => open(redis().url),
  });
  return [
    overRedis("ioredis", (url) => {
      const client = new Ioredis(url);
      return Promise.resolve([client, () => client.quit()]);
    }),
    overRedis("node-redis", async (url) => {
      const client = createClient({ url });
      await client.connect();
      return [client, () => client.close()];
    }),
    overRedis("a function", async (url) => {
      const client = await RespClient.connect(Number(new URL(url).port));
      return [(args) => client.call(...args), () => client.close()];
    }),
    overRedis("a client of @bq/redis", async (url) => {
      const client = await RespClient.connect(Number(new URL(url).port));
      const call = (args: readonly string[]): Promise<unknown> => client.call(...args);
      return [{ call }, () => client.close()];
    }),
    overRedis("@db/redis", (url) => {
      const client = new DenoRedisShape(Number(new URL(url).port));
      return Promise.resolve([client, () => client.close()]);
    }),
    overRedis("Bun", (url) => {
      const client = bunRedis(url);
      return Promise.resolve([client, () => client.close()]);
    }, !IS_BUN),
  ];
}

/** Returns every combination of a store and a client. Servers are shared within a test file. */
export async function storesOfFile(): Promise<readonly StoreKind[]> {
  const redisClients = await redisClientsOfFile();
  const databases = await clientsOfFile();
  return [
    {
      name: "memory",
      ignore: false,
      open: () => Promise.resolve({ store: new InMemoryStore(), close: () => Promise.resolve() }),
    },
    ...redisClients.map(({ name, ignore, open }): StoreKind => ({
      name: `redis, ${name}`,
      ignore,
      async open() {
        const [client, closeClient] = await open();
        const store = redisStore(client, { prefix: `${tableName()}:` });
        return { store, close: async () => void await closeClient() };
      },
    })),
    ...databases.map(({ name, ignore, open }): StoreKind => ({
      name: `sql, ${name}`,
      ignore,
      async open() {
        const { executor, close } = await open();
        const table = tableName();
        const store = sqlStore(executor, { table });
        await store.migrate();
        return {
          store,
          async close() {
            await executor.execute(`DROP TABLE ${table}`);
            await close();
          },
        };
      },
    })),
  ];
}
