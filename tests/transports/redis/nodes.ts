/**
 * Builds the `redis()` options for the cluster and Sentinels of `fixtures/brokers/redis_nodes.ts`,
 * which require TLS and passwords.
 *
 * @module
 */

import type { RedisOptions } from "@bq/redis";
import {
  NODE_PASSWORD,
  type RunningRedisCluster,
  type RunningSentinels,
  SENTINEL_PASSWORD,
} from "../../fixtures/brokers/redis_nodes.ts";

/** Lists only the first node, like a hosted cluster that has a single endpoint. */
export function clusterOptions({ nodes, ca }: RunningRedisCluster): RedisOptions {
  return {
    cluster: [`rediss://:${NODE_PASSWORD}@127.0.0.1:${nodes[0]!.port}`],
    clientOptions: { tls: { ca, servername: "localhost" } },
  };
}

/** Omits the third Sentinel, which leads manual failovers, so the client has to discover it. */
export function sentinelOptions(
  { sentinels, name, ca }: RunningSentinels,
  overrides: RedisOptions["clientOptions"] = {},
): RedisOptions {
  return {
    clientOptions: {
      sentinels: sentinels.slice(0, 2).map(({ port }) => ({ host: "127.0.0.1", port })),
      name,
      password: NODE_PASSWORD,
      tls: { ca },
      sentinelPassword: SENTINEL_PASSWORD,
      sentinelTLS: { ca },
      ...overrides,
    },
  };
}
