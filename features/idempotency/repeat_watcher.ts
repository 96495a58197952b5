/**
 * Detects that `idempotent` was added to a client twice, with stores that share their claims (the
 * locks on message ids). The inner plugin then waits for the outer plugin's claim, and no handler
 * runs. Two plugins with separate stores work correctly.
 *
 * @module
 */

import { isInstanceOf } from "../../core/thrown.ts";
import { markBuiltInMiddleware } from "../../runtime/api/plugin.ts";
import type { ReportHarm, Watcher } from "../../runtime/api/repeated_plugins.ts";
import { ClaimedError } from "../../runtime/delivery/claimed_error.ts";
import type { ResolvedIdempotentOptions } from "./options.ts";
import { storesShareClaims } from "./shared_claims.ts";
import type { ClaimingStore } from "./store.ts";

/**
 * Returns a watcher that reports if `ownStore` shares claims with an earlier plugin's store. It
 * compares the stores at the first refused claim, since another worker may be the real cause.
 */
export function watchRepeat(
  ownStore: ClaimingStore,
  earlierStores: readonly ClaimingStore[],
  { leaseMs, storeTimeoutMs, wait }: ResolvedIdempotentOptions,
  report: ReportHarm,
): Watcher {
  let hasStartedComparison = false;
  const compareStores = async (): Promise<void> => {
    hasStartedComparison = true;
    try {
      for (const earlierStore of earlierStores) {
        if (earlierStore === ownStore || await storesShareClaims(ownStore, earlierStore, leaseMs)) {
          return report(
            "the second plugin waits for the first plugin's lock on each message, and no " +
              "handler runs",
          );
        }
      }
    } catch {
      // The plugin itself reports store failures. Compare again at the next refused claim.
      hasStartedComparison = false;
    }
  };
  const handle = markBuiltInMiddleware((_ctx, next) =>
    next().catch(async (error) => {
      if (!hasStartedComparison && isInstanceOf(error, ClaimedError)) {
        await wait(storeTimeoutMs, compareStores());
      }
      throw error;
    })
  );
  return { handle };
}
