/**
 * Chooses what follows a settlement whose write has failed.
 *
 * Some settlements need a _write_: the transport publishes a dead letter, or a _copy_ of the
 * message for its next run, before it acknowledges the original. If the write fails, the worker
 * still has the original, and handles the first of these cases that applies:
 *
 * - The write went to the _companion_, an optional store that delays messages for the broker. The
 *   broker's own retry replaces it.
 * - The broker refused the copy's delay. A local delay replaces it, followed by an undelayed copy.
 * - The write was too large. A smaller dead letter replaces it.
 * - The queue is full. The worker keeps the delivery, and runs the next attempt itself.
 * - Otherwise the broker's policy decides: repeat the write, or requeue the original.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { asError, codeOf } from "../../core/thrown.ts";
import { refusalOf } from "../../transports/kit/refusal_kinds.ts";
import { isFullError, isTooLargeError } from "../../transports/kit/rules.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import type { Decision } from "../delivery/decision.ts";
import type { BlockedWrites } from "./blocked_writes.ts";
import { decideDelivery, decideFallback } from "./decide_delivery.ts";
import { planForFullQueue, type QueueFullPlan } from "./full_queue.ts";
import type { Reporter } from "./reporter.ts";
import type { PendingSettlement } from "./settle_batch.ts";
import { smallerSettlement, tooLargeText } from "./too_large.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { LocalDelays } from "./local_delays.ts";

/** What the settler must do after a failed write. */
export type Recovery =
  /** Settle with this smaller write instead. */
  | { readonly kind: "smaller"; readonly settlement: Settlement }
  /** Drop the delivery, because the broker has taken it back. */
  | { readonly kind: "lost" }
  /** Keep the delivery, because its queue is full. */
  | { readonly kind: "awaitRoom"; readonly plan: QueueFullPlan }
  | { readonly kind: "schedule"; readonly decision: Decision; readonly cause: SettleCause };

interface WriteFailures {
  readonly failures: number;
  /** The time of the first failure, by `Clock.elapsed`. */
  readonly sinceMs: number;
  /** The latest error. Undefined if the transport has only declined the write as a precaution. */
  readonly error: Error | undefined;
  readonly isDeadLetter: boolean;
}

export class WriteRecovery {
  readonly #history: Map<ActiveDelivery, WriteFailures> = new Map();
  readonly #env: DeliveryEnvironment;
  readonly #reporter: Reporter;
  readonly #blockedWrites: BlockedWrites;
  readonly #delays: Pick<LocalDelays, "isShuttingDown">;

  constructor(
    env: DeliveryEnvironment,
    reporter: Reporter,
    blockedWrites: BlockedWrites,
    delays: Pick<LocalDelays, "isShuttingDown">,
  ) {
    this.#env = env;
    this.#reporter = reporter;
    this.#blockedWrites = blockedWrites;
    this.#delays = delays;
  }

  /**
   * The error of a failed write that makes the worker unready. A refused dead letter counts only
   * once it keeps the worker from receiving, because a restart would not grant a missing right.
   */
  get writeError(): Error | undefined {
    return [...this.#history.values()]
      .findLast(({ error, isDeadLetter }) => error && (!isDeadLetter || this.#blockedWrites.full))
      ?.error;
  }

  /** Forgets a delivery's failed writes, so that it no longer counts towards their limit. */
  forget(active: ActiveDelivery): void {
    if (this.#history.size > 0) this.#history.delete(active);
    this.#blockedWrites.forget(active);
  }

  /**
   * Reports and records a failed write, and returns what follows. The original is still
   * unacknowledged. Contract: G36.
   *
   * A report's listener may stop the worker, so each case reads the state again.
   */
  recover(pending: PendingSettlement, error: unknown): Recovery {
    const { active, cause } = pending;
    // If there is a fallback, the companion or the transport has reported the failure itself.
    const fallback = decideFallback(pending, error, this.#env);
    if (fallback === undefined) {
      const smaller = this.#replaceIfTooLarge(pending, error);
      if (smaller !== undefined) return { kind: "smaller", settlement: smaller };
      if (wasAttempted(error)) this.#reporter.writeFailed(active, error);
    }
    if (isLost(active)) return { kind: "lost" };
    // Sending stopped the renewal of the lease, but now the delivery stays in the worker.
    active.lease?.start();
    active.moveTo("deciding");

    if (fallback !== undefined) {
      this.forget(active);
      if (fallback.requestedMs !== undefined) {
        this.#reporter.delayCutByLimit(fallback.requestedMs, active);
      }
      return { kind: "schedule", decision: fallback, cause };
    }
    const plan = this.#delays.isShuttingDown
      ? undefined
      : planForFullQueue(pending, error, this.#env);
    if (plan === undefined) return this.#repeatOrRequeue(pending, error);
    // The delivery counts as a blocked write until it leaves the worker, which bounds their number.
    this.#history.delete(active);
    this.#blockedWrites.add(active);
    return { kind: "awaitRoom", plan };
  }

  /** If the write was too large, warns of that and returns a smaller one, if there is any. */
  #replaceIfTooLarge(
    { active, settlement }: PendingSettlement,
    error: unknown,
  ): Settlement | undefined {
    if (!isTooLargeError(error) || isLost(active)) return undefined;
    // This copy replaces a refused dead letter, so going back to that letter would loop forever.
    const wasLetterRefused = this.#history.get(active)?.isDeadLetter === true;
    if (wasLetterRefused && settlement.kind === "retry") return undefined;
    const { transport, options } = this.#env;
    const replacement = smallerSettlement(settlement, active.delivery, transport.policy, options);
    this.#reporter.warn("tooLarge", tooLargeText(error, replacement), active);
    return replacement;
  }

  /** Counts the failure, and lets the broker's policy decide. */
  #repeatOrRequeue({ active, settlement, cause }: PendingSettlement, error: unknown): Recovery {
    // A worker that is shutting down cannot keep the retry until there is room. Warn that the
    // original is requeued without its new count and delay.
    if (this.#delays.isShuttingDown && isFullError(error) && settlement.kind === "retry") {
      this.#reporter.warnOfNoRoomForRetry(active);
    }
    const nowMs = this.#env.clock.elapsed();
    const earlier = this.#history.get(active);
    const failures = (earlier?.failures ?? 0) + 1;
    const sinceMs = earlier?.sinceMs ?? nowMs;
    this.#history.set(active, {
      failures,
      sinceMs,
      error: wasAttempted(error) ? asError(error) : earlier?.error,
      isDeadLetter: settlement.kind === "deadLetter",
    });
    this.#blockedWrites.add(active);
    const crashesWorkers = active.outcome?.kind === "neverSettled";
    const failed = { settlement, failures, forMs: nowMs - sinceMs, crashesWorkers };
    // The policy may repeat the write only if given `failed`. A shutdown has no time for that.
    const repeatFields = this.#delays.isShuttingDown ? {} : { failed };
    const decision = decideDelivery(active, { kind: "writeFailed", ...repeatFields }, this.#env);
    const isLastResort = ["return", "leave"].includes(decision.settlement.kind);
    return { kind: "schedule", decision, cause: isLastResort ? "writeFailed" : cause };
  }
}

/** Returns true if a settle's error calls for `recover`. After any other, the broker redelivers. */
export function isRecoverable({ cause }: PendingSettlement, error: unknown): boolean {
  // With the cause "writeFailed", this settle was already the last resort after a failed write.
  return codeOf(error) === "settle_write_failed" && cause !== "writeFailed";
}

/** A transport may decline a write as a precaution, when it expects the queue to fill up. */
function wasAttempted(error: unknown): boolean {
  return refusalOf(error) !== "nearlyFull";
}

function isLost(active: ActiveDelivery): boolean {
  return active.lost || active.state === "gone";
}
