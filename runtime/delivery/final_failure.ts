/**
 * The hook `onFinalFailure`. It runs in a handler slot, as one more run of the delivery, before the dead letter is made.
 *
 * @module
 */

import { validateBody } from "../../core/reading.ts";
import type { ActiveDelivery, FinalFailure } from "./active_delivery.ts";
import { endsForGood, type Outcome } from "./decide.ts";
import type { DeliveryEnvironment } from "./environment.ts";
import { contextOf } from "./handler.ts";
import type { Run } from "./run.ts";

/** Time-out of one call of the hook, in milliseconds. */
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

/** Calls the hook. The payload is read again, because a plug-in or the handler may have changed it. */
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
