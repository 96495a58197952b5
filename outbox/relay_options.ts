/**
 * The options of `OutboxRelay`, with their defaults and validation.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import {
  checkOptions,
  duration,
  integer,
  type OptionCheck,
} from "../internal/util/option_checks.ts";

/** Options of `OutboxRelay`. */
export interface OutboxRelayOptions {
  /**
   * Maximum number of rows that are claimed and published at a time. A batch also ends with the row
   * that brings its size to 4 MiB.
   *
   * @default {100}
   */
  readonly batchSize?: number;
  /**
   * How often the relay polls an empty outbox. It usually finds a row sooner if its own store wrote
   * the row, or if that store listens for PostgreSQL notifications.
   *
   * @default {1000}
   */
  readonly pollIntervalMs?: number;
  /**
   * Timeout for publishing one batch. A slow queue can delay the next batch by this long, as when
   * the broker throttles publishes. The relay's `health()` stays ok meanwhile.
   *
   * @default {15000}
   */
  readonly timeoutMs?: number;
  /**
   * Timeout for each call to the store. When it expires, the relay emits `outboxBlocked` and
   * retries, but does not cancel the statement. `run` keeps waiting for a slow claim, and retries
   * it only after `leaseMs` minus `timeoutMs`.
   *
   * A statement that times out still occupies its connection, so also set a timeout or TCP
   * keep-alive on the database client. An unresponsive database can delay a graceful stop by a few
   * times this value.
   *
   * @default {10000}
   */
  readonly databaseTimeoutMs?: number;
  /**
   * How long a relay owns the rows that it has claimed, by the database's clock. If the relay dies,
   * another relay takes over its rows after this time. Must be at least twice `timeoutMs`. A
   * relay that is frozen or cut off from its database for longer may publish its rows twice. A long
   * lease slows recovery from a database failover.
   *
   * @default {60000}
   */
  readonly leaseMs?: number;
  /**
   * Number of rejected publishes after which a row is parked (no longer tried). Outages do not
   * count. Nor do uncertain publishes, unless the broker repeatedly drops one row while it accepts
   * others. A temporary refusal, such as that of a full queue, counts but parks only a row over
   * 1 MiB.
   *
   * The brokers' faults count as follows:
   *
   * - Redis. Outage: a failover. Temporary refusal: `OOM`, `MISCONF`, `BUSY`, `NOREPLICAS`.
   *   Rejection: a key of another type.
   * - RabbitMQ. Outage: a memory or disk alarm. Temporary refusal: a full queue. Rejection: an
   *   oversized message.
   * - Artemis. Outage: a missing permission, for 10 s. Temporary refusal: a full address, a
   *   missing queue. Rejection: a missing permission, after 10 s.
   * - Pulsar. Temporary refusal: a backlog quota, a producer limit, a required schema, a
   *   terminated topic. Rejection: an oversized message.
   * - Kafka. Temporary refusal: a partition without a leader. Rejection: a missing topic.
   * - SQS. Temporary refusal: throttling. Rejection: a missing queue.
   * - Service Bus. Temporary refusal: throttling, a full queue. Rejection: a missing queue.
   *
   * @default {20}
   */
  readonly maxAttempts?: number;
  /**
   * Backoff after a row's first rejected publish. It doubles with each further rejection.
   *
   * @default {1000}
   */
  readonly backoffStepMs?: number;
  /**
   * Maximum backoff after a rejected publish. A row that is still retried after `maxAttempts` waits
   * at least a second.
   *
   * @default {300000}
   */
  readonly backoffCapMs?: number;
  /**
   * How often `run` counts the backlog and deletes published rows whose retention has expired. 0
   * turns both off.
   *
   * @default {30000}
   */
  readonly backlogIntervalMs?: number;
}

/** Options of `OutboxRelay.run`. */
export interface OutboxRunOptions {
  /**
   * Stops the relay after its current batch. If the broker is down, the relay does not wait for
   * that batch.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
  /**
   * Stops the relay within two seconds, even if the broker or the database hangs. Rows that were
   * sent but not yet marked as published are published again later.
   *
   * @default {undefined}
   */
  readonly forceSignal?: AbortSignal;
}

export type ResolvedRelayOptions = Required<OutboxRelayOptions>;

const DEFAULTS: ResolvedRelayOptions = {
  batchSize: 100,
  pollIntervalMs: 1_000,
  timeoutMs: 15_000,
  databaseTimeoutMs: 10_000,
  leaseMs: 60_000,
  maxAttempts: 20,
  backoffStepMs: 1_000,
  backoffCapMs: 300_000,
  backlogIntervalMs: 30_000,
};

const OPTION_CHECKS: Readonly<Record<keyof ResolvedRelayOptions, OptionCheck>> = {
  batchSize: integer(1),
  pollIntervalMs: duration(1),
  timeoutMs: duration(1),
  databaseTimeoutMs: duration(1),
  leaseMs: duration(1),
  maxAttempts: integer(1),
  backoffStepMs: duration(0),
  backoffCapMs: duration(0),
  backlogIntervalMs: duration(0),
};

/**
 * Checks the options and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
 */
export function resolveRelayOptions(userOptions: OutboxRelayOptions): ResolvedRelayOptions {
  const options = { ...DEFAULTS, ...checkOptions(userOptions, OPTION_CHECKS) };
  if (options.leaseMs < 2 * options.timeoutMs) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot set option 'leaseMs' to ${options.leaseMs}: it must be at least twice timeoutMs, ` +
        `which is ${options.timeoutMs}`,
    );
  }
  return options;
}
