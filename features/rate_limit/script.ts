/**
 * Calls `lua/step.lua` and reads its reply, for `redisRateLimitStore` and the Redis companion.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { parseInteger } from "../idempotency/redis_client.ts";
import { withUnused } from "../../runtime/api/rate_limit_store.ts";
import type { Script } from "./lua/types.ts";
import { STEP } from "./lua/scripts.ts";
import type { ApplyStep, StepWindow } from "./step.ts";

/**
 * Creates the step of a Redis store.
 *
 * @param run Runs the script on the keys of the windows `names`, and returns the reply.
 * @param isPermanent Selects the windows whose keys never expire.
 * @internal Exported for the packages of this library.
 */
export function stepByScript<Signal>(
  run: (script: Script, names: string[], stepJson: string, signal: Signal) => Promise<unknown>,
  isPermanent?: (window: StepWindow) => boolean,
): ApplyStep<Signal> {
  return async ({ windows, messages, pauseMs }, signal) => {
    const limits = windows.map((window) => {
      const { name, max, perMs, grainMs } = window;
      return { max, perMs, grainMs, permanentName: isPermanent?.(window) ? name : undefined };
    });
    const onlyLooks = pauseMs === 0 && messages.every(({ onlyLooks }) => onlyLooks);
    const stepJson = JSON.stringify({ windows: limits, messages, pauseMs, onlyLooks });
    const reply = await run(STEP, windows.map(({ name }) => name), stepJson, signal);
    const [states, refusals] = listOf(reply);
    return {
      states: windows.map((_, index) => {
        const [taken, left, waitMs, unused] = listOf(listOf(states)[index]).map(parseInteger);
        return withUnused({ taken: taken!, left: left!, waitMs: waitMs! }, unused!);
      }),
      refusals: messages.map((_, index) => {
        const [window, waitMs] = listOf(listOf(refusals)[index]).map(parseInteger);
        return window === undefined ? undefined : { window, waitMs: waitMs! };
      }),
    };
  };
}

function listOf(reply: unknown): readonly unknown[] {
  if (Array.isArray(reply)) return reply;
  throw new BabelQueueError(
    "connection",
    `Cannot read the reply from Redis: expected a list, got ${typeof reply}`,
  );
}
