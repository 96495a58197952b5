/**
 * Maps each section or block of a conformance suite to the function that checks its cases.
 * `suite.ts` defines these terms.
 *
 * @module
 */

import {
  checkArtemisGate,
  checkArtemisProjection,
  checkArtemisVersionGate,
} from "./checks/artemis.ts";
import { checkPulsarGate, checkPulsarProjection, checkPulsarVersionGate } from "./checks/pulsar.ts";
import {
  checkArtemisAttempts,
  checkBackoff,
  checkKafkaAttempts,
  checkPulsarAttempts,
  checkSqsAttempts,
} from "./checks/counting.ts";
import { checkCase, checkDataShape } from "./checks/envelope.ts";
import { checkDedupKey, checkSequence } from "./checks/idempotency.ts";
import { checkJobType, checkTrim } from "./checks/identity.ts";
import {
  checkKafkaDefaultTiers,
  checkKafkaDelay,
  checkKafkaGate,
  checkKafkaPoison,
  checkKafkaProjection,
  checkKafkaRetry,
  checkKafkaRetryTier,
  checkKafkaTopicName,
} from "./checks/kafka.ts";
import { checkMetrics } from "./checks/metrics.ts";
import { checkPoisonRecord } from "./checks/poison_record.ts";
import { checkRabbitmqProjection } from "./checks/rabbitmq.ts";
import {
  checkRedisDelay,
  checkRedisHistory,
  checkRedisIdentity,
  checkRedisKeys,
} from "./checks/redis.ts";
import { checkExtensionWrite, checkForbiddenKey, checkReemit } from "./checks/reemit.ts";
import { checkEncodeReject } from "./checks/reject.ts";
import { checkPayloadKeywords, checkPayloadSchema } from "./checks/schema.ts";
import { checkPulsarExhaustion } from "./checks/settle.ts";
import {
  checkSqsDelay,
  checkSqsGate,
  checkSqsProjection,
  checkSqsRelease,
  checkSqsVersionGate,
} from "./checks/sqs.ts";
import {
  checkServiceBusCount,
  checkServiceBusGate,
  checkServiceBusProjection,
  checkServiceBusVersionGate,
} from "./checks/service_bus.ts";
import { checkSpanShape } from "./checks/span_shape.ts";
import { checkTraceId } from "./checks/trace_id.ts";
import { checkTraceparent } from "./checks/traceparent.ts";
import { checkIdentityVerdict } from "./checks/validation.ts";
import type { Plan } from "./run.ts";

/** The bindings that the library implements. `amqp` is RabbitMQ, and `asb` is Service Bus. */
export const BINDINGS: readonly string[] = [
  "redis",
  "amqp",
  "sqs",
  "asb",
  "pulsar",
  "kafka",
  "artemis",
  "otel",
];

/** The blocks of `redis_layout` that need a live server. */
const LIVE_REDIS_BLOCKS: readonly string[] = [
  "delayed_score",
  "migrate",
  "reserve",
  "pcall_poison",
  "release",
  "processing_sweep",
  "processing_token",
  "late_ack",
  "identical_copies",
  "retry_after_null",
  "lrem_count",
  "malformed_member",
  "orphan",
  "legacy_release_gate",
  "legacy_dlq_gate",
  "dlq_key",
  "legacy_dlq_key",
  "dlq_disabled",
  "legacy_dlq_disabled",
  "legacy_retry_delay",
];

/** The checks for every section, grouped by scope. */
export const PLAN: Plan = {
  // core
  cases: { check: checkCase },
  roundtrip: { check: checkReemit },
  data_shape: { check: checkDataShape },
  forbidden_keys: { check: checkForbiddenKey },
  extension_write: { check: checkExtensionWrite },
  encode_reject: { check: checkEncodeReject },
  trim: { check: checkTrim },
  job_type: { check: checkJobType },
  identity_verdict: { check: checkIdentityVerdict },
  poison_dlq: { check: checkPoisonRecord },
  retry_backoff: { check: checkBackoff },
  idempotency: {
    blocks: { dedup_key: { check: checkDedupKey }, sequences: { check: checkSequence } },
  },
  payload_schema: { check: checkPayloadSchema },
  payload_schema_unicode: { check: checkPayloadSchema },
  payload_schema_keywords: { check: checkPayloadKeywords },
  // otel
  traceparent: { check: checkTraceparent },
  "span-shape": { check: checkSpanShape },
  "trace-id": { check: checkTraceId },
  metrics: { check: checkMetrics },
  // redis
  redis: { blocks: { payload_identity: { check: checkRedisIdentity } } },
  redis_delay: { check: checkRedisDelay },
  redis_layout: {
    blocks: {
      cases: { check: checkRedisKeys },
      ...Object.fromEntries(
        LIVE_REDIS_BLOCKS.map((block) => [block, { check: checkRedisHistory }]),
      ),
    },
  },
  // amqp
  rabbitmq: { blocks: { property_projection: { check: checkRabbitmqProjection } } },
  // sqs
  sqs: {
    blocks: {
      attribute_projection: { check: checkSqsProjection },
      attempts_reconciliation: { check: checkSqsAttempts },
      schema_version_gate: { check: checkSqsGate },
    },
  },
  delay: {
    blocks: {
      cases: { check: checkSqsDelay },
      release_visibility: { check: checkSqsRelease },
    },
  },
  version_gate_sqs: { check: checkSqsVersionGate },
  // asb
  asb: {
    blocks: {
      property_projection: { check: checkServiceBusProjection },
      attempts_reconciliation: { check: checkServiceBusCount },
      schema_version_gate: { check: checkServiceBusGate },
    },
  },
  version_gate_asb: { check: checkServiceBusVersionGate },
  // pulsar
  pulsar: {
    blocks: {
      property_projection: { check: checkPulsarProjection },
      attempts_reconciliation: { check: checkPulsarAttempts },
      schema_version_gate: { check: checkPulsarGate },
    },
  },
  pulsar_exhaustion: { check: checkPulsarExhaustion },
  version_gate_pulsar: { check: checkPulsarVersionGate },
  // kafka
  kafka: {
    blocks: {
      property_projection: { check: checkKafkaProjection },
      attempts_reconciliation: { check: checkKafkaAttempts },
      schema_version_gate: { check: checkKafkaGate },
    },
  },
  kafka_poison: { check: checkKafkaPoison },
  backoff: {
    blocks: {
      cases: { check: checkKafkaDelay },
      retry_republish: { check: checkKafkaRetry },
      topic_names: { check: checkKafkaTopicName },
      retry_attempt_tier: { check: checkKafkaRetryTier },
      default_tiers: { check: checkKafkaDefaultTiers },
    },
  },
  // artemis
  artemis: {
    blocks: {
      property_projection: { check: checkArtemisProjection },
      attempts_reconciliation: { check: checkArtemisAttempts },
      schema_version_gate: { check: checkArtemisGate },
    },
  },
  version_gate_artemis: { check: checkArtemisVersionGate },
};
