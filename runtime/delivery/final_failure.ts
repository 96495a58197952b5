/**
 * The hook `onFinalFailure`. It runs in a handler slot, as one more run of the delivery, before the dead letter is made.
 * A message can also end without it, which the jobs of a client must hear of.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { validateBody } from "../../core/reading.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, FinalFailure } from "./active_delivery.ts";
import { endsForGood, type Outcome } from "./decide.ts";
import type { DeliveryEnvironment } from "./environment.ts";
import { contextOf } from "./handler.ts";
import type { Run } from "./run.ts";

/** Timeout of one call of the hook, in milliseconds. */
export const HOOK_TIMEOUT_MS = 30_000;

/** Returns undefined unless an outcome ends a message whose handler has the hook. */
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
    endsForGood(outcome.error, message.reconciled + 1, maxAttempts);
  return isFinal ? { outcome, route } : undefined;
}

/**
 * Tells the listener of `ClientInternals.beforeEnd`, if a settlement ends a message that has not succeeded.
 *
 * @param refusal The error of a copy that was too large.
 * @returns The wait before the settle, if there is one.
 */
export function notifyFailureListener(
  active: ActiveDelivery,
  { kind }: Settlement,
  { runner, options }: DeliveryEnvironment,
  refusal?: unknown,
): Promise<unknown> | undefined {
  if (runner.beforeEnd === undefined) return undefined;
  const { delivery: { queue, body }, message, outcome, finalFailure } = active;
  if (outcome === undefined || outcome.kind === "handled") return undefined;
  if (kind !== "ack" && kind !== "deadLetter" && kind !== "deadLetterNatively") return undefined;
  // The hook of a job has stored the failure, and may have given the id to a new job since.
  if (active.isEndTold || finalFailure?.route.around) return undefined;
  active.isEndTold = true;
  const why = outcome.kind === "poison" ? outcome.cause : "unsupported schema version";
  const error = refusal ??
    ("error" in outcome
      ? outcome.error
      : new BabelQueueError("invalid_envelope", `Cannot read the message: ${why}`));
  const isDeleted = outcome.kind === "unknown_urn" && options.onUnknownUrn === "delete";
  return runner.beforeEnd({ queue, id: message.messageId, body }, message.urn, error, isDeleted);
}

/** Calls the hook. The payload is read again, because a plugin or the handler may have changed it. */
export async function callHook(
  active: ActiveDelivery,
  run: Run,
  { outcome, route }: FinalFailure,
  { runner, choices }: DeliveryEnvironment,
): Promise<void> {
  const body = validateBody(active.delivery.body, {
    bigint: route.bigint,
    wide: choices.validatesAll,
  });
  await route.onFinalFailure!(outcome.error, contextOf(runner, active, run, { route, body }));
}
