/**
 * Makes the global sources of randomness deterministic. Ids decide the order of timers and of
 * equally urgent suspects, and the library has no option to inject ids or the jitter of a
 * schedule's tick.
 *
 * @module
 */

import { createHash } from "node:crypto";
import { Chance } from "./chance.ts";

/** Seeds `Math.random` and `crypto.randomUUID` during `run`. */
export async function withSeededRandomness(seed: number, run: () => Promise<void>): Promise<void> {
  const chance = new Chance(-seed);
  const hex = (digits: number): string =>
    Math.floor(chance.next() * 16 ** digits).toString(16).padStart(digits, "0");
  const { random } = Math;
  Math.random = () => chance.next();
  crypto.randomUUID = () => `${hex(8)}-${hex(4)}-4${hex(3)}-8${hex(3)}-${hex(6)}${hex(6)}`;
  // The real `digest` resolves in real time, outside the simulation's control.
  crypto.subtle.digest = (_name, data) =>
    Promise.resolve(
      new Uint8Array(createHash("sha256").update(data as Uint8Array).digest()).buffer,
    );
  try {
    await run();
  } finally {
    Reflect.deleteProperty(crypto.subtle, "digest");
    Math.random = random;
    Reflect.deleteProperty(crypto, "randomUUID");
  }
}
