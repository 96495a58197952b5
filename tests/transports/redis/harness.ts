/**
 * Sets up Redis for the shared transport suite and related tests: either layout, any supported
 * client, and a single server or a cluster.
 *
 * @module
 */

import { type IoredisLike, redis, type RedisClientLike, type RedisOptions } from "@bq/redis";
import { ioredisClient } from "../../../transports/redis/clients/ioredis.ts";
import { legacyKeys } from "../../../transports/redis/layouts/legacy.ts";
import { zsetKeys } from "../../../transports/redis/layouts/zset.ts";
import { systemClock } from "@bq/core/codec";
import type { HarnessTransportOptions, SuiteFeatures, TransportHarness } from "@bq/core/testing";
import { Cluster, Redis } from "ioredis";
import { Redis as Valkey } from "iovalkey";
import { createClient, createCluster } from "redis";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { bunRedis } from "../../fixtures/bun_clients.ts";
import { environment } from "../../fixtures/harness.ts";
import { DenoRedisShape } from "./deno_redis_client.ts";
import { randomBytes } from "./fixture.ts";
import { type Answer, RespClient, type RunningBroker } from "../../fixtures/brokers/mod.ts";

/** The clients that the transport is tested with. `own` is the client that it creates itself. */
export type ClientKind =
  | "own"
  | "Bun.redis"
  | "ioredis"
  | "iovalkey"
  | "node-redis"
  | "@db/redis"
  | "raw";

/** The server, layout and client of a harness. */
export interface RedisFixture {
  readonly broker: RunningBroker;
  readonly layout: "legacy" | "zset";
  readonly client?: ClientKind;
  readonly cluster?: boolean;
  readonly options?: RedisOptions;
}

/** A lease that is short enough for a test to wait until it expires. */
const SHORT_LEASE_MS = 5_000;

/**
 * Returns the suite's features on Redis. Leases count whole seconds, so a shorter `leaseMs` may
 * expire immediately.
 */
export function featuresOf(layout: "legacy" | "zset"): SuiteFeatures {
  return {
    failWrites: true,
    expireLease: true,
    leaseMs: 3_000,
    quietMs: 300,
    // Recovery requeues the reserved member. Contract: R47.
    recoveryCounts: layout === "zset",
  };
}

/** Slow tests whose result does not depend on the client. */
const SLOW_TESTS: Readonly<Record<string, string>> = Object.fromEntries([
  "a delayed message comes in its time, or is refused where publishes cannot be delayed",
  "the wait before a retry passes",
  "the wait that a handler asks for passes",
  "a message whose record cannot be written stays, and is dead-lettered when it can",
  "a worker that cannot write records goes on with its other messages",
  "a handler that takes longer than the lease keeps its message",
  "a message whose lease has ended goes to another worker; without leases it stays",
].map((title) => [title, "run with the transport's own client"]));

/**
 * Returns the features for secondary clients and servers: no slow tests unless `BQ_TEST_REDIS=all`.
 */
export function quickFeatures(layout: "legacy" | "zset"): SuiteFeatures {
  return environment("BQ_TEST_REDIS") === "all"
    ? featuresOf(layout)
    : { ...featuresOf(layout), quietMs: 100, skip: SLOW_TESTS };
}

/** Prepares Redis for one test of the suite. */
export function redisHarness(harness: RedisFixture): TransportHarness {
  const { broker, layout, cluster = false } = harness;
  const queues: string[] = [];
  const cleanups: (() => unknown)[] = [];
  // In a cluster, a queue and its dead-letter queue need the same hash tag.
  const tag = cluster ? `{${freshQueue()}}` : "";
  return {
    transport(options: HarnessTransportOptions = {}) {
      const { given, close } = clientOf(harness);
      cleanups.push(close);
      return redis({
        retryAfterMs: options.leaseMs ?? SHORT_LEASE_MS,
        layout,
        ...given,
        ...harness.options,
      });
    },
    queue() {
      const queue = tag + freshQueue();
      queues.push(queue);
      return queue;
    },
    async failWrites(on) {
      for (const queue of queues) {
        const dead = layout === "zset" ? zsetKeys(`${queue}.dlq`).ready : `${queue}.dlq`;
        await queryRedis(broker, dead, ...(on ? ["SET", dead, "no list"] : ["DEL", dead]));
      }
    },
    async expireLease(queue) {
      const key = layout === "zset" ? zsetKeys(queue).reserved : legacyKeys(queue).deadlines;
      const members = await queryRedis(broker, key, "ZRANGE", key, "0", "-1");
      for (const member of members as readonly Uint8Array[]) {
        await queryRedis(broker, key, "ZADD", key, "1", member);
      }
      // Only a reserve call recovers an expired lease.
      await requeueExpired(harness, queue);
    },
    async close() {
      for (const close of cleanups) await close();
    },
  };
}

async function requeueExpired(harness: RedisFixture, queue: string): Promise<void> {
  const { broker, layout, cluster, options } = harness;
  const transport = redis({
    ...(cluster ? { cluster: [broker.url] } : { url: broker.url }),
    layout,
    ...options,
  });
  await transport.open({ clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} });
  const { signal } = new AbortController();
  await transport.subscribe(queue, {
    prefetch: 1,
    receiving: signal,
    lost: () => {},
    snapshot: true,
  });
  await transport.close();
}

/** Runs a command on a separate connection. In a cluster, it finds the node that has the key. */
export async function queryRedis(
  broker: RunningBroker,
  key: string,
  ...command: (string | Uint8Array)[]
): Promise<Answer> {
  for (const port of broker.ports) {
    const client = await RespClient.connect(port);
    try {
      return await client.call(...command);
    } catch (error) {
      if (!(error as Error).message.startsWith("MOVED")) throw error;
    } finally {
      await client.close();
    }
  }
  throw new Error(`Cannot query '${key}': no node has it`);
}

/** The transport options that select a client, and the function that closes that client. */
export interface Given {
  readonly given: RedisOptions;
  close(): unknown;
}

/** Creates a client of this kind, and returns its options and its cleanup. */
export function clientOf({ broker, client = "own", cluster = false }: RedisFixture): Given {
  if (client === "own") {
    const given = cluster ? { cluster: [broker.url] } : { url: broker.url };
    return { given, close: () => {} };
  }
  const { client: instance, close } = cluster
    ? clusterClient(client, broker)
    : singleServerClient(client, broker);
  return { given: { client: instance }, close };
}

function singleServerClient(kind: ClientKind, { url, port }: RunningBroker): {
  client: RedisClientLike;
  close(): unknown;
} {
  if (kind === "node-redis") {
    const client = createClient({
      url,
      maintNotifications: "disabled",
      socket: { reconnectStrategy: (times: number) => Math.min(50 * times, 500) },
    });
    client.on("error", () => {});
    return { client, close: () => client.isOpen && client.destroy() };
  }
  if (kind === "Bun.redis") {
    const client = bunRedis(url);
    return { client, close: () => client.close() };
  }
  if (kind === "@db/redis") {
    const client = new DenoRedisShape(port);
    return { client, close: () => client.close() };
  }
  const options = { lazyConnect: true, disconnectTimeout: 50 };
  const client = kind === "iovalkey" ? new Valkey(url, options) : new Redis(url, options);
  client.on("error", () => {});
  return {
    client: kind === "raw" ? callOnlyClient(client) : client,
    close: () => disconnect(client),
  };
}

function clusterClient(kind: ClientKind, { url }: RunningBroker): {
  client: RedisClientLike;
  close(): unknown;
} {
  if (kind === "node-redis") {
    const client = createCluster({
      rootNodes: [{ url }],
      defaults: { maintNotifications: "disabled" },
    });
    client.on("error", () => {});
    // If this client is destroyed while it is discovering the nodes, it still connects to them and
    // never disconnects. So `close` waits for `connect` first.
    const connect = client.connect.bind(client);
    let connecting: Promise<unknown> | undefined;
    client.connect = () => connecting = connect();
    const close = async (): Promise<void> => {
      await connecting?.catch(() => {});
      if (client.isOpen) client.destroy();
    };
    return { client, close };
  }
  const client = new Cluster([url], { lazyConnect: true });
  client.on("error", () => {});
  return { client, close: () => disconnect(client) };
}

/** Returns a custom client that has only `call`. */
function callOnlyClient(client: IoredisLike): RedisClientLike {
  const adapted = ioredisClient(client);
  return { call: (args) => adapted.call(args) };
}

async function disconnect(client: IoredisLike): Promise<void> {
  if (client.status === "end" || client.status === "wait") return client.disconnect();
  const disconnected = new Promise((resolve) => client.on("end", resolve));
  client.disconnect();
  await disconnected;
}
