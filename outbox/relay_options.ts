/**
 * The options of a relay, and their checks.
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

/** Options of a relay. */
export interface OutboxRelayOptions {
  /**
   * Most rows that are claimed and published at a time. A batch also ends with the row that brings it to 4 MiB.
   *
   * @default {100}
   */
  readonly batchSize?: number;
  /**
   * Interval at which the relay polls an empty outbox, in milliseconds. On PostgreSQL it only covers
   * missed notifications.
   *
   * @default {1000}
   */
  readonly pollIntervalMs?: number;
  /**
   * Time for a batch to be published, in milliseconds.
   *
   * @default {15000}
   */
  readonly timeoutMs?: number;
  /**
   * Time for each call of the store, in milliseconds. After it the relay emits `outboxBlocked` and tries again; it
   * does not cancel the statement. `run` replaces a claim only after `leaseMs` minus `timeoutMs`.
   *
   * @default {10000}
   */
  readonly databaseTimeoutMs?: number;
  /**
   * Length of a claim, in milliseconds by the database's clock: after it another relay takes the rows of one
   * that died. It must be at least twice `timeoutMs`.
   *
   * @default {60000}
   */
  readonly leaseMs?: number;
  /**
   * Number of rejected publishes after which a row is parked. Outages do not count. Nor do
   * uncertain publishes, unless the broker repeatedly drops one row while it accepts others.
   *
   * @default {20}
   */
  readonly maxAttempts?: number;
  /**
   * Backoff after the first rejected publish of a row, in milliseconds. It doubles with each
   * further one.
   *
   * @default {1000}
   */
  readonly backoffStepMs?: number;
  /**
   * Maximum backoff, in milliseconds.
   *
   * @default {300000}
   */
  readonly backoffCapMs?: number;
  /**
   * Interval at which `run` counts the backlog and deletes rows that were kept long enough, in milliseconds; 0 = never.
   *
   * @default {30000}
   */
  readonly backlogIntervalMs?: number;
}

/** Options of a relay's `run`. */
export interface OutboxRunOptions {
  /**
   * Stops the relay after the batch that it is publishing. While the broker is down, it does not wait for that batch.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
  /**
   * Stops it within two seconds, whatever the broker and the database do. Rows that were sent and not marked are
   * published again later.
   *
   * @default {undefined}
   */
  readonly forceSignal?: AbortSignal;
}

/** The options with their defaults. */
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

const CHECKS: Readonly<Record<keyof ResolvedRelayOptions, OptionCheck>> = {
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
 * @param given The user's options.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function resolveRelayOptions(given: OutboxRelayOptions): ResolvedRelayOptions {
  const options = { ...DEFAULTS, ...checkOptions(given, CHECKS) };
  if (options.leaseMs < 2 * options.timeoutMs) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot set option 'leaseMs' to ${options.leaseMs}: it must be at least twice timeoutMs, ` +
        `which is ${options.timeoutMs}`,
    );
  }
  return options;
}
