/**
 * Sends a batch of the `Settler`'s settlements to the transport. Each gets its own answer, but all
 * share one timeout.
 *
 * @module
 */

import type { Deadlines } from "../../internal/util/deadlines.ts";
import type { SettleEntry, SettleResult } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";

/** How long to wait for the transport's answers. An answer that arrives later is ignored. */
const SETTLE_TIMEOUT_MS = 30_000;

export interface PendingSettlement extends SettleEntry {
  readonly active: ActiveDelivery;
  readonly cause: SettleCause;
  /** For a retry or a release, when the next run is due, by `Clock.elapsed`. */
  readonly dueAtMs?: number | undefined;
}

/** Receives exactly one call for each settlement. */
export interface SettleListener {
  settleAnswered(pending: PendingSettlement, result: SettleResult): void;
  settleFailed(pending: PendingSettlement, error: unknown): void;
}

/** Settles a batch, which must be non-empty and belong to a single subscription. */
export function settleBatch(
  batch: readonly PendingSettlement[],
  deadlines: Deadlines,
  listener: SettleListener,
): void {
  const isAnswered = batch.map(() => false);
  let unansweredCount = batch.length;
  /** Marks an entry as answered. Returns false if it already was. */
  const markAnswered = (index: number): boolean => {
    if (isAnswered[index]) return false;
    isAnswered[index] = true;
    unansweredCount--;
    if (unansweredCount === 0) deadlines.remove(timeout);
    return true;
  };
  const reportFailure = (index: number, error: unknown): void => {
    if (markAnswered(index)) listener.settleFailed(batch[index]!, error);
  };
  const timeout = deadlines.add(SETTLE_TIMEOUT_MS, () => {
    for (const index of batch.keys()) reportFailure(index, new Error(TIMEOUT_MESSAGE));
  });
  const { subscription } = batch[0]!.active;
  let answers: readonly Promise<SettleResult>[];
  try {
    answers = subscription.settle(batch);
  } catch (error) {
    // Treat a synchronous throw as a rejection of every entry, so it is reported asynchronously.
    answers = batch.map(() => Promise.reject(error));
  }
  batch.forEach((pending, index) => {
    // A user's plugin may wrap the subscription, so do not trust the shape of `answers`.
    Promise.resolve(answers?.[index] ?? Promise.reject(new Error(NO_PROMISE_MESSAGE))).then(
      (result) => {
        if (markAnswered(index)) listener.settleAnswered(pending, result);
      },
      (error) => reportFailure(index, error),
    );
  });
}

const NO_PROMISE_MESSAGE = "settle() must return an array with one promise for each entry";
const TIMEOUT_MESSAGE = `no response within ${SETTLE_TIMEOUT_MS} ms`;
