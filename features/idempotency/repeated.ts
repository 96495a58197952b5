/**
 * Finds two `idempotent` plugins of a client whose stores hold the same claims. The inner one then
 * waits for the claim of the outer one. A pair with separate stores works.
 *
 * @module
 */

import { isA } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { ownMiddleware } from "../../runtime/api/plugin.ts";
import type { ReportHarm, Watcher } from "../../runtime/api/repeated_plugins.ts";
import { ClaimedError } from "../../runtime/delivery/claimed_error.ts";
import type { ResolvedIdempotentOptions } from "./options.ts";
import type { ClaimingStore } from "./store.ts";

/** Watches for a refused claim. Another worker may hold it, so the stores are then compared, once. */
export function watchRepeat(
  own: ClaimingStore,
  earlier: readonly ClaimingStore[],
  { leaseMs, storeTimeoutMs, wait }: ResolvedIdempotentOptions,
  report: ReportHarm,
): Watcher {
  let isCompared = false;
  const compare = async (): Promise<void> => {
    isCompared = true;
    try {
      for (const other of earlier) {
        if (other === own || await shareClaims(own, other, leaseMs)) {
          return report("each message waits for its own claim, and no handler runs");
        }
      }
    } catch {
      // The plugin itself reports a store that fails. The next refusal tries again.
      isCompared = false;
    }
  };
  const handle = ownMiddleware((_ctx, next) =>
    next().catch(async (error) => {
      if (!isCompared && isA(error, ClaimedError)) await wait(storeTimeoutMs, compare());
      throw error;
    })
  );
  return { handle };
}

/** Two objects may stand for one table. Then an id that is claimed through one is taken in the other. */
async function shareClaims(
  one: ClaimingStore,
  other: ClaimingStore,
  leaseMs: number,
): Promise<boolean> {
  const [id, token, otherToken] = [uuid(), uuid(), uuid()];
  try {
    await one.claim(id, token, leaseMs);
    return (await other.claim(id, otherToken, leaseMs)).kind === "inProgress";
  } finally {
    await one.release(id, token);
    await other.release(id, otherToken);
  }
}
