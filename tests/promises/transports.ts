/**
 * Creates the transport for each _setup_ (a broker in one mode). Few options differ from the
 * defaults. The imports are dynamic, so that a worker process loads only its own broker's client.
 *
 * @module
 */

import type { Transport } from "@bq/core/transport";
import type { KafkaOptions } from "@bq/kafka";
import { leaseMsOf, SHORT_LEASE_MS, type WorkerPlan } from "./plan.ts";
import { OUTBOX_FAULTS } from "./trial.ts";

type Place = Pick<WorkerPlan, "trial" | "url" | "queue">;

const credentials = { accessKeyId: "test", secretAccessKey: "test" };

/** A short heartbeat interval, for trials that wait until one side would miss heartbeats. */
const HEARTBEAT_MS = 2_000;

export async function transportOf(place: Place): Promise<Transport> {
  const { trial, url } = place;
  const isDropped = trial.event === "a silent drop";
  const hasShortHeartbeat = isDropped || trial.event === "handlers that compute";
  switch (trial.setUp) {
    case "redis legacy":
    case "redis zset": {
      const layout = trial.setUp === "redis zset" ? "zset" : "legacy";
      return (await import("@bq/redis")).redis(url, { layout, retryAfterMs: leaseMsOf(trial) });
    }
    case "rabbitmq classic":
    case "rabbitmq quorum": {
      const transport = (await import("@bq/rabbitmq")).rabbitmq(
        url,
        hasShortHeartbeat ? { heartbeatMs: HEARTBEAT_MS } : {},
      );
      return trial.event === "a long wait" ? withShortHold(transport) : transport;
    }
    case "kafka partition":
    case "kafka key":
      return (await import("@bq/kafka")).kafka(kafkaOptionsOf(place));
    case "artemis":
      return (await import("@bq/artemis")).artemis(
        url,
        hasShortHeartbeat ? { idleTimeoutMs: HEARTBEAT_MS } : {},
      );
    case "pulsar shared":
    case "pulsar key": {
      const subscriptionType = trial.setUp === "pulsar key" ? "KeyShared" : "Shared";
      return (await import("@bq/pulsar")).pulsar(url, {
        subscriptionType,
        ...(hasShortHeartbeat && { keepAliveMs: HEARTBEAT_MS }),
      });
    }
    case "sqs standard":
    case "sqs fifo":
    case "sqs lambda":
      return (await import("@bq/sqs")).sqs({
        endpoint: url,
        url: "sqs://us-east-1",
        credentials,
        ...(isDropped && { waitTimeMs: 1_000 }),
      });
    case "service-bus plain":
    case "service-bus sessions": {
      const sessions = trial.setUp === "service-bus sessions";
      return (await import("@bq/azure-service-bus")).serviceBus(url, { sessions });
    }
  }
}

export function kafkaOptionsOf({ trial, url, queue }: Place): KafkaOptions {
  return {
    url,
    order: trial.setUp === "kafka key" ? "key" : "partition",
    groupId: queue,
    // Without tiers, a retry keeps its place in the order.
    ...(trial.event === OUTBOX_FAULTS
      ? { compression: "gzip" }
      : { reinjectGroupId: `${queue}-reinject`, retryTiersMs: [100, 300] }),
    sessionTimeoutMs: Math.min(leaseMsOf(trial), 30_000),
    heartbeatIntervalMs: 300,
  };
}

/** Scales down `maxHoldMs`, because this trial's queue has a consumer timeout of a few seconds. */
function withShortHold(transport: Transport): Transport {
  const policy = { ...transport.policy, maxHoldMs: SHORT_LEASE_MS / 4 };
  return new Proxy(transport, {
    get(target, name): unknown {
      const value: unknown = name === "policy" ? policy : Reflect.get(target, name);
      return typeof value === "function" ? value.bind(target) : value;
    },
  });
}
