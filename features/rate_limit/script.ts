/**
 * Calls `lua/step.lua` and reads its reply, for `redisRateLimitStore` and the Redis companion.
 *
 * @module
 */

import { parseInteger } from "../idempotency/redis_client.ts";
import { withUnused } from "../../runtime/api/rate_limit_store.ts";
import type { Script } from "./lua/types.ts";
import { STEP } from "./lua/scripts.ts";
import type { ApplyStep } from "./step.ts";

/**
 * Creates the step of a Redis store.
 *
 * @param run Runs the script on the key of the limit `name`, and returns the reply.
 * @internal Exported for the packages of this library.
 */
export function stepByScript<Signal>(
  run: (script: Script, name: string, args: string[], signal: Signal) => Promise<unknown>,
): ApplyStep<Signal> {
  return async (name, { count, max, perMs, grainMs, pauseMs, minCount }, signal) => {
    const args = [count, max, perMs, grainMs, pauseMs, minCount].map(String);
    const reply = await run(STEP, name, args, signal);
    const [taken, left, waitMs, unused = 0]: unknown[] = Array.isArray(reply) ? reply : [];
    const grant = {
      taken: parseInteger(taken),
      left: parseInteger(left),
      waitMs: parseInteger(waitMs),
    };
    return withUnused(grant, parseInteger(unused));
  };
}
