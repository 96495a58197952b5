/**
 * Keeps a received message (a _delivery_) while a dependency, such as a database, is down. The
 * delivery waits for `OutageBackOff`, and then repeats its _run_ through the plugins and the
 * handler, or only the write that followed its handler. Neither uses an attempt.
 *
 * A delivery that cannot wait here any longer is _deferred_: postponed through the broker.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";
import { asError, isInstanceOf } from "../../core/thrown.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Outcome } from "../delivery/decision.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { MAX_DEPENDENCY_WAIT_MS } from "../delivery/mode.ts";
import { PartialOutageError } from "../delivery/outage.ts";
import type { Run } from "../delivery/run.ts";
import { OutageBackOff } from "../flow/outage_backoff.ts";
import type { HandlerSlotsDeps } from "./slots_parts.ts";
import type { SlotLedger } from "./slot_ledger.ts";

/** How long a message is deferred when the worker may not keep it through an outage. */
const OUTAGE_DEFERRAL_MS = 10_000;

/** Gives a running delivery its outcome. See `#finish` in `HandlerSlots`. */
type Finish = (active: ActiveDelivery, outcome: Outcome) => void;

export class OutageWaits {
  readonly backOff: OutageBackOff;
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsDeps;
  readonly #ledger: SlotLedger;
  readonly #finish: Finish;

  constructor(
    env: DeliveryEnvironment,
    parts: HandlerSlotsDeps,
    ledger: SlotLedger,
    finish: Finish,
  ) {
    this.#env = env;
    this.#parts = parts;
    this.#ledger = ledger;
    this.#finish = finish;
    this.backOff = new OutageBackOff(env, (deliveries) => parts.backlog.addAgain(deliveries));
  }

  /**
   * Keeps a delivery until the backoff of its failed dependency ends. Some brokers limit how long a
   * message may stay unsettled, so the delivery is deferred once it has been failing for that long.
   */
  dependencyFailed(active: ActiveDelivery, error: Error): void {
    const outageMs = this.backOff.failingForMs(active);
    const mayKeep = outageMs < this.#env.choices.maxDependencyWaitMs;
    const backOffMs = mayKeep ? this.#keep(active, error) : this.#defer(active, error);
    this.#reportOutage(active, error, outageMs, backOffMs);
  }

  /** Returns the length of the backoff, or undefined if that has already been reported. */
  #keep(active: ActiveDelivery, error: Error): number | undefined {
    this.#ledger.releaseForRerun(active, error);
    this.#parts.prefetch.suspendForRuns(1);
    // A partial outage affects only some handlers, such as those of jobs.
    const isPartial = isInstanceOf(error, PartialOutageError);
    if (!active.run!.reachedUserCode && !active.finalFailure) {
      // This run failed before the user's code, and a shared rate limit gives no refund. The next
      // runs may fail as early, so charge them only when they reach the user's code.
      this.#parts.gate.limits?.postponeCharges(isPartial ? "jobs" : "all");
    }
    const waitsWithoutSlot = isPartial && this.#ledger.mayWaitWithoutSlot(active);
    active.moveTo(waitsWithoutSlot ? "awaitingStore" : "awaitingDependency");
    return this.backOff.add(active, error);
  }

  /** Returns the length of the deferral. */
  #defer(active: ActiveDelivery, error: Error): number {
    active.run!.call?.runsAgain(active, error);
    const deferral = new DeferError(OUTAGE_DEFERRAL_MS, error.message, { cause: error });
    this.#finish(active, { kind: "deferred", error: deferral });
    return OUTAGE_DEFERRAL_MS;
  }

  /**
   * Implements `MessageContext.lastWrite`, such as the write of an idempotency record. The handler
   * has already succeeded, so a failed `write` is repeated with backoff, until the run is aborted
   * or the worker cannot keep the message. The delivery still counts as running, so neither a pause
   * nor excess prefetch requeues it.
   */
  async writeWithBackOff<T>(active: ActiveDelivery, run: Run, write: () => Promise<T>): Promise<T> {
    const { choices, mode, inWorkerContext } = this.#env;
    const maxOutageMs = Math.min(
      choices.maxDependencyWaitMs,
      mode.endsWithQueue ? MAX_DEPENDENCY_WAIT_MS : Infinity,
    );
    for (let hasFailed = false;; hasFailed = true) {
      try {
        const result = await write();
        if (hasFailed && !run.hasEnded) void inWorkerContext(() => this.backOff.recovered());
        return result;
      } catch (error) {
        const outageMs = this.backOff.failingForMs(active);
        if (run.reason || outageMs >= maxOutageMs) throw error;
        await run.race(
          inWorkerContext(() => this.#awaitBackOff(active, run, asError(error), outageMs)),
        );
      }
    }
  }

  #awaitBackOff(active: ActiveDelivery, run: Run, error: Error, outageMs: number): Promise<void> {
    return new Promise((resolve) => {
      if (run.hasEnded) return resolve();
      if (active.state === "finishing") active.moveTo("awaitingWrite");
      this.#parts.prefetch.suspendForRuns(1);
      this.#reportOutage(active, error, outageMs, this.backOff.add(active, error, resolve));
    });
  }

  /** `backOffMs` is unset if the delivery joined a backoff that has already been reported. */
  #reportOutage(active: ActiveDelivery, error: Error, outageMs: number, backOffMs?: number): void {
    if (backOffMs !== undefined) {
      const event = { level: "warn", type: "dependencyFailed", error, backOffMs } as const;
      this.#parts.report.emit(active, event);
    }
    this.#parts.dependencyFailed(error, outageMs);
  }
}
