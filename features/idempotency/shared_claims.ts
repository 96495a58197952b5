/**
 * Finds out whether two stores are really one, which their options cannot show: two clients or
 * pools may reach the same server.
 *
 * @module
 */

import { uuid } from "../../core/uuid.ts";
import type { ClaimingStore } from "./store.ts";

/** Tests whether two store objects use the same storage, by claiming a random id through both. */
export async function storesShareClaims(
  store: ClaimingStore,
  otherStore: ClaimingStore,
  leaseMs: number,
): Promise<boolean> {
  const [id, token, otherToken] = [uuid(), uuid(), uuid()];
  try {
    await store.claim(id, token, leaseMs);
    return (await otherStore.claim(id, otherToken, leaseMs)).kind === "inProgress";
  } finally {
    await store.release(id, token);
    await otherStore.release(id, otherToken);
  }
}
