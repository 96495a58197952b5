/**
 * Runs the `onFinalFailure` _hook_ of a message that has failed for good, before the message is
 * settled with the broker. The hook gets a handler slot and a _run_ of its own, with its own
 * timeout.
 *
 * @module
 */

import { HandlerTimeoutError } from "../../core/errors.ts";
import { asError, codeOf, messageOf } from "../../core/thrown.ts";
import type { ActiveDelivery, FinalFailure } from "../delivery/active_delivery.ts";
import type { Outcome } from "../delivery/decision.ts";
import { mayRiskHook } from "../isolation/verdict.ts";
import { callHook, finalFailureOf, HOOK_TIMEOUT_MS } from "../delivery/final_failure.ts";
import { toDependencyError } from "../delivery/outage.ts";
import type { Run } from "../delivery/run.ts";
import type { HandlerSlotsDeps } from "./slots_parts.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { SlotLedger } from "./slot_ledger.ts";
import type { RunsAlone } from "./runs_alone.ts";
import type { OutageWaits } from "./outage_waits.ts";

export class FailureHooks {
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsDeps;
  readonly #ledger: SlotLedger;
  readonly #runsAlone: RunsAlone;
  readonly #outages: OutageWaits;

  constructor(
    env: DeliveryEnvironment,
    parts: HandlerSlotsDeps,
    ledger: SlotLedger,
    runsAlone: RunsAlone,
    outages: OutageWaits,
  ) {
    this.#env = env;
    this.#parts = parts;
    this.#ledger = ledger;
    this.#runsAlone = runsAlone;
    this.#outages = outages;
  }

  /** Releases a run, and has its delivery settled. After a final failure, the hook runs first. */
  settleOrRunHook(active: ActiveDelivery, outcome: Outcome): void {
    this.#ledger.release(active);
    const failure = finalFailureOf(active, outcome, this.#env);
    active.finalFailure = failure;
    if (failure === undefined) return this.#parts.conclude(active, outcome);
    const { delivery, message } = active;
    const { choices: { crashCountSource }, options } = this.#env;
    const maxAttempts = message.maxAttempts ?? options.maxAttempts;
    // `neverSettled` is the outcome of a message that keeps crashing its workers. The hook itself
    // may be what crashes them, so it gets one try at most.
    const skipsHook = outcome.kind === "neverSettled" &&
      !mayRiskHook(delivery, crashCountSource, message.reconciled, maxAttempts);
    if (skipsHook) {
      const reason = "the hook was skipped, because it may itself have crashed a worker";
      active.finalFailure = undefined;
      this.#parts.report.hookFailed(active, reason);
      return this.#parts.conclude(active, outcome);
    }
    // If the hook needs a rerun, the backlog must start it singly and not in a batch.
    active.placement = { ...active.placement, batchRoute: undefined };
    this.#ledger.take();
    this.runHook(active, this.#ledger.beginRun(active), failure);
  }

  /**
   * Runs `onFinalFailure`, and then has the delivery settled, even if the hook fails. Only after a
   * `DependencyError` does it wait for a rerun, which calls the hook again and not the handler.
   */
  runHook(active: ActiveDelivery, run: Run, failure: FinalFailure): void {
    const onHookDone = (thrown?: { readonly error: unknown }): void => {
      if (run.hasEnded) return;
      const error = toDependencyError(thrown?.error);
      if (codeOf(error) === "dependency") {
        return this.#outages.dependencyFailed(active, asError(error));
      }
      active.moveTo("deciding");
      this.#ledger.release(active);
      if (thrown) this.#parts.report.hookFailed(active, messageOf(error));
      this.#parts.conclude(active, failure.outcome);
      this.#env.wake();
    };
    run.beginTimeout(this.#env.clock.elapsed(), HOOK_TIMEOUT_MS, () => {
      const error = new HandlerTimeoutError(active.message.urn, HOOK_TIMEOUT_MS);
      onHookDone({ error });
      run.abort(error);
    });
    // If the hook crashes the worker too, that must count against this message.
    const runsAloneRecorded = failure.outcome.kind === "neverSettled"
      ? this.#runsAlone.begin(active, run)
      : undefined;
    Promise.resolve(runsAloneRecorded)
      .then(() => run.reason ? undefined : callHook(active, run, failure, this.#env))
      .then(() => onHookDone(), (error) => onHookDone({ error }));
  }
}
