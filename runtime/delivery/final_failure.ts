/**
 * Reports a message that has failed for good, before it is dead-lettered or dropped.
 *
 * - A handler may have an `onFinalFailure` _hook_. `FailureHooks` calls the hook like a
 *   handler, in one of the worker's `concurrency` slots, before the dead letter is built.
 * - A message can also fail without reaching a hook, for example if it cannot be decoded. `Jobs`
 *   must still record that failure, so it registers a listener with `ClientInternals.beforeEnd`.
 *
 * The hook also runs for batches, webhooks and Lambda. It runs outside middleware, so it has no
 * tracing span and no context from plugins. Its error is redacted as in a dead letter.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, FinalFailure } from "./active_delivery.ts";
import { isFinalFailure } from "./decide.ts";
import type { Outcome } from "./decision.ts";
import type { DeliveryEnvironment } from "./environment.ts";
import { createContext } from "./handler.ts";
import { readForHandler } from "./long_integers.ts";
import type { Run } from "./run.ts";

export const HOOK_TIMEOUT_MS = 30_000;

/** Returns the failure to pass to the hook; undefined if it is not final or there is no hook. */
export function finalFailureOf(
  { message, delivery }: ActiveDelivery,
  outcome: Outcome,
  { router, options }: DeliveryEnvironment,
): FinalFailure | undefined {
  if (outcome.kind !== "failed" && outcome.kind !== "neverSettled") return undefined;
  const route = router.find(message.urn, delivery.queue);
  if (route?.onFinalFailure === undefined) return undefined;
  const maxAttempts = message.maxAttempts ?? options.maxAttempts;
  const isFinal = outcome.kind === "neverSettled" ||
    isFinalFailure(outcome.error, message.reconciled + 1, maxAttempts);
  return isFinal ? { outcome, route } : undefined;
}

/**
 * Calls the `beforeEnd` listener if this settlement removes a message that has not succeeded. The
 * listener is called at most once for each delivery, which `active.isFinalFailureReported` records.
 *
 * @param tooLargeError Set if the message is given up because its republished copy was too large.
 * @returns A promise that the settlement must wait for, if any.
 */
export function notifyFailureListener(
  active: ActiveDelivery,
  { kind }: Settlement,
  { runner, options }: DeliveryEnvironment,
  tooLargeError?: unknown,
): Promise<unknown> | undefined {
  if (runner.beforeEnd === undefined) return undefined;
  const { delivery: { queue, body }, message, outcome, finalFailure } = active;
  if (outcome === undefined || outcome.kind === "handled") return undefined;
  if (kind !== "ack" && kind !== "deadLetter" && kind !== "deadLetterNatively") return undefined;
  // Skip a job whose hook has run (only a job's route has the middleware `around`). That hook has
  // already stored the failure, and may since have reused the id for a new job.
  if (active.isFinalFailureReported || finalFailure?.route.around) return undefined;
  active.isFinalFailureReported = true;
  const unreadableReason = outcome.kind === "poison" ? outcome.cause : "unsupported schema version";
  const error = tooLargeError ??
    ("error" in outcome
      ? outcome.error
      : new BabelQueueError("invalid_envelope", `Cannot read the message: ${unreadableReason}`));
  const isDeleted = outcome.kind === "unknown_urn" && options.onUnknownUrn === "delete";
  return runner.beforeEnd({ queue, id: message.messageId, body }, message.urn, error, isDeleted);
}

/** Calls the hook with a freshly decoded payload: a plugin or the handler may have changed it. */
export async function callHook(
  active: ActiveDelivery,
  run: Run,
  { outcome, route }: FinalFailure,
  env: DeliveryEnvironment,
): Promise<void> {
  const body = readForHandler(active.delivery.body, route.bigint);
  await route.onFinalFailure!(outcome.error, createContext(env, active, run, { route, body }));
}
