/**
 * Generates random ids.
 *
 * @module
 */

/** Generates a random version 4 UUID, in lowercase with dashes. Contract: C10. */
export function uuid(): string {
  return crypto.randomUUID();
}
