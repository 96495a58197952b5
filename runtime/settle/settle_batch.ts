/**
 * Sends the settlements of one tick to the transport, and waits for each answer under one timeout.
 *
 * @module
 */

import type { Deadlines } from "../../internal/util/deadlines.ts";
import type { SettleEntry, SettleResult } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";

/** Timeout of the answer to a settle, in milliseconds; a later answer changes nothing. */
const SETTLE_TIMEOUT_MS = 30_000;

/** A settlement on its way to the transport. */
export interface PendingSettlement extends SettleEntry {
  readonly active: ActiveDelivery;
  readonly cause: SettleCause;
  /** For a retry or a release: the time of the next run, in milliseconds of `Clock.elapsed`. */
  readonly dueAtMs?: number | undefined;
}

/** Gets the answers to settles, each one once. */
export interface SettleListener {
  settleAnswered(settling: PendingSettlement, result: SettleResult): void;
  settleFailed(settling: PendingSettlement, error: unknown): void;
}

/**
 * Settles a batch.
 *
 * @param batch At least one settlement, all of one subscription.
 * @param deadlines Keep the timeout.
 * @param listener Gets the answers.
 */
export function settleBatch(
  batch: readonly PendingSettlement[],
  deadlines: Deadlines,
  listener: SettleListener,
): void {
  const answered = batch.map(() => false);
  let open = batch.length;
  /** True for the first answer alone. */
  const first = (at: number): boolean => {
    if (answered[at]) return false;
    answered[at] = true;
    if (--open === 0) deadlines.remove(timeout);
    return true;
  };
  const failed = (at: number, error: unknown): void => {
    if (first(at)) listener.settleFailed(batch[at]!, error);
  };
  const timeout = deadlines.add(SETTLE_TIMEOUT_MS, () => {
    for (const at of batch.keys()) failed(at, new Error(NO_ANSWER));
  });
  const { subscription } = batch[0]!.active;
  let answers: readonly Promise<SettleResult>[];
  try {
    answers = subscription.settle(batch);
  } catch (error) {
    // As if each promise had rejected: in a later promise job.
    answers = batch.map(() => Promise.reject(error));
  }
  batch.forEach((settling, at) => {
    // A user's plugin may stand around the subscription.
    Promise.resolve(answers?.[at] ?? Promise.reject(new Error(NO_PROMISE))).then((result) => {
      if (first(at)) listener.settleAnswered(settling, result);
    }, (error) => failed(at, error));
  });
}

const NO_PROMISE = "settle() must return an array with one promise for each entry";
const NO_ANSWER = `no answer within ${SETTLE_TIMEOUT_MS} ms`;
