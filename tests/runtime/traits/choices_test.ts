/**
 * The choices of a worker on each broker.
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

/** A broker that delays messages, and takes one back without harm. */
const USUAL: Choices = {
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
  isolation: "requeueAll",
  isolationAwaitsPolls: false,
  crashCountSource: "none",
  keepsExhausted: false,
  needsAttempts: false,
  validatesAll: false,
};

const EACH_DELIVERY_COUNTS: Partial<Choices> = {
  resubscribe: "atOnce",
  requeueAwaitsReceives: false,
  maxPrefetch: 10,
  refillFraction: 1,
  excessPrefetch: "run",
  atStop: "run",
  turnedAway: "keep",
  retryKeepsOrder: true,
  isolation: "requeueSuspects",
};

const waitsAtMost = (ms: number) => ({ maxWaitMs: ms, maxDependencyWaitMs: ms });

const ROWS = [
  ["memory", memoryPolicy(), { maxPrefetch: 0 }],
  ["Redis with lists", REDIS.policy, { rateLimited: "requeue" }],
  ["Redis with sorted sets", REDIS_ZSET.policy, {
    crashCountSource: "body",
    needsAttempts: true,
    validatesAll: true,
  }],
  ["RabbitMQ", RABBITMQ.policy, { crashCountSource: "beside", ...waitsAtMost(15 * MINUTE_MS) }],
  ["Artemis", artemisPolicy(), { crashCountSource: "beside" }],
  ["Pulsar", PULSAR.policy, {
    resubscribe: "afterClose",
    turnedAway: "defer",
    crashCountSource: "beside",
  }],
  ["Kafka", KAFKA.policy, {
    pause: "stopPolling",
    requeueAwaitsReceives: false,
    maxPrefetch: 0,
    excessPrefetch: "run",
    rateLimited: "requeue",
    isAlwaysOrdered: true,
  }],
  ["SQS", SQS.policy, {
    ...EACH_DELIVERY_COUNTS,
    ...waitsAtMost(11 * 60 * MINUTE_MS),
    rateLimited: "delayOnce",
    isolationAwaitsPolls: true,
  }],
  ["Service Bus", SERVICE_BUS.policy, {
    ...EACH_DELIVERY_COUNTS,
    rateLimited: "keep",
    keepsExhausted: true,
  }],
  ["pushed work", { ...memoryPolicy(), maxHoldMs: 0 }, { maxPrefetch: 0, maxDependencyWaitMs: 0 }],
] as const;

for (const [broker, policy, own] of ROWS) {
  test(`the choices of a worker: ${broker}`, () => {
    assert.deepEqual(choicesOf(policy), { ...USUAL, ...own });
  });
}
