/**
 * Lets a test choose the _token_ of a reservation: the normally random id that the `legacy` layout
 * stores with the reservation's deadline.
 *
 * @module
 */

import type { Delivery } from "@bq/core/transport";
import { type Fixture, randomBytes } from "./fixture.ts";

/** A source of random bytes whose next result `reserve()` can set. */
export class TokenPin {
  #next: Uint8Array | undefined;

  /** Pass this as the fixture's `bytes` option, from which the transport generates tokens. */
  readonly bytes = (length: number): Uint8Array => {
    const next = this.#next;
    this.#next = undefined;
    return next?.length === length ? next : randomBytes(length);
  };

  /** Reserves `raw` with the hexadecimal `token`, then restores the queue's previous keys. */
  async reserve(fixture: Fixture, token: string, raw: string): Promise<Delivery> {
    const before = await fixture.readKeys();
    await fixture.writeKeys({ ready: [raw] });
    // Digits 17 to 24 are not random: they repeat the first eight.
    const randomDigits = token.slice(0, 16) + token.slice(24);
    this.#next = Uint8Array.from(randomDigits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
    const delivery = await fixture.reserveOne();
    const [reservation] = (await fixture.readKeys()).deadlines;
    if (!reservation?.member.startsWith(`${token}:`)) {
      throw new Error(`Cannot reserve with token '${token}': the transport did not use it`);
    }
    await fixture.writeKeys(before);
    return delivery;
  }
}
