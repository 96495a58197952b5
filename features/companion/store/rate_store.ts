/**
 * Builds the result of `CompanionStore.rateLimits` for the stores that have a server.
 *
 * @module
 */

import { type Clock, systemClock } from "../../../core/clock.ts";
import { withoutStalls, withTimeout } from "../../../internal/util/timeouts.ts";
import type { RateLimitStore } from "../../../runtime/api/rate_limit_store.ts";
import { type ApplyStep, createStore } from "../../rate_limit/step.ts";
import { CALL_TIMEOUT_MS } from "./store_calls.ts";

/**
 * A companion's call waits for its connection until its signal aborts. So a call that comes without
 * a signal, as every pause does, gets a timeout by `clock`.
 *
 * @internal Exported for the packages of this library.
 */
export function companionRateStore(
  applyStep: ApplyStep<AbortSignal>,
  clock: Clock = systemClock,
): RateLimitStore {
  return createStore((step, signal) => {
    const apply = (signal: AbortSignal) => applyStep(step, signal);
    return signal
      ? apply(signal)
      : withTimeout(CALL_TIMEOUT_MS, withoutStalls(clock), undefined, apply);
  });
}
