/**
 * Tests `choicesOf` (`runtime/delivery/choices.ts`), which translates a transport's _policy_, the
 * description of its broker, into _choices_, which say how the worker behaves there. The `Choices`
 * interface explains each value.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type Choices, choicesOf } from "../../../runtime/delivery/choices.ts";
import { artemisPolicy } from "../../../transports/artemis/policy.ts";
import { memoryPolicy } from "../../../transports/memory/policy.ts";
import { test } from "../../fixtures/harness.ts";
import { KAFKA, PULSAR, RABBITMQ, REDIS, REDIS_ZSET, SERVICE_BUS, SQS } from "./brokers.ts";

const MINUTE_MS = 60_000;

/** The choices for a broker that can delay messages, and on which a requeue is harmless. */
const BASELINE: Choices = {
  countsRequeues: false,
  requeuesOnClose: false,
  pause: "unsubscribe",
  resubscribe: "afterRequeues",
  requeueAwaitsReceives: true,
  maxPrefetch: 1_000,
  refillFraction: 0.25,
  excessPrefetch: "requeue",
  atStop: "requeue",
  maxWaitMs: Infinity,
  maxDependencyWaitMs: Infinity,
  turnedAway: "requeue",
  rateLimited: "delay",
  isAlwaysOrdered: false,
  retryKeepsOrder: false,
  sharesTopics: false,
  retriesInPlace: false,
  isolation: "requeueAll",
  isolationAwaitsPolls: false,
  crashCountSource: "none",
  keepsExhausted: false,
  needsAttempts: false,
  validatesAll: false,
};

/** What differs on a broker that counts a requeue as a delivery. */
const EACH_DELIVERY_COUNTS: Partial<Choices> = {
  countsRequeues: true,
  resubscribe: "atOnce",
  requeueAwaitsReceives: false,
  maxPrefetch: 10,
  refillFraction: 1,
  excessPrefetch: "run",
  atStop: "run",
  retryKeepsOrder: true,
  isolation: "requeueSuspects",
};

const waitsAtMost = (ms: number) => ({ maxWaitMs: ms, maxDependencyWaitMs: ms });

const BROKERS = [
  { broker: "memory", policy: memoryPolicy(), differences: { maxPrefetch: 0 } },
  { broker: "Redis with lists", policy: REDIS.policy, differences: { rateLimited: "requeue" } },
  {
    broker: "Redis with sorted sets",
    policy: REDIS_ZSET.policy,
    differences: {
      crashCountSource: "body",
      needsAttempts: true,
      validatesAll: true,
    },
  },
  {
    broker: "RabbitMQ",
    policy: RABBITMQ.policy,
    differences: { crashCountSource: "beside", ...waitsAtMost(15 * MINUTE_MS) },
  },
  { broker: "Artemis", policy: artemisPolicy(), differences: { crashCountSource: "beside" } },
  {
    broker: "Pulsar",
    policy: PULSAR.policy,
    differences: {
      requeuesOnClose: true,
      sharesTopics: true,
      resubscribe: "afterClose",
      turnedAway: "defer",
      crashCountSource: "beside",
    },
  },
  {
    broker: "Kafka",
    policy: KAFKA.policy,
    differences: {
      pause: "stopPolling",
      sharesTopics: true,
      requeueAwaitsReceives: false,
      maxPrefetch: 0,
      excessPrefetch: "run",
      rateLimited: "requeue",
      isAlwaysOrdered: true,
    },
  },
  {
    broker: "SQS",
    policy: SQS.policy,
    differences: {
      ...EACH_DELIVERY_COUNTS,
      ...waitsAtMost(11 * 60 * MINUTE_MS),
      rateLimited: "delayOnce",
      isolationAwaitsPolls: true,
    },
  },
  {
    broker: "Service Bus",
    policy: SERVICE_BUS.policy,
    differences: {
      ...EACH_DELIVERY_COUNTS,
      rateLimited: "keep",
      keepsExhausted: true,
    },
  },
  {
    broker: "pushed messages, such as webhooks",
    policy: { ...memoryPolicy(), maxHoldMs: 0 },
    differences: { maxPrefetch: 0, maxDependencyWaitMs: 0 },
  },
] as const;

for (const { broker, policy, differences } of BROKERS) {
  test(`choicesOf() derives the worker's choices from the policy for ${broker}`, () => {
    assert.deepEqual(choicesOf(policy), { ...BASELINE, ...differences });
  });
}
