/**
 * Fixed reservation tokens for tests.
 *
 * @module
 */

import type { Delivery } from "@bq/core/transport";
import { type Fixture, randomBytes } from "./fixture.ts";

/** Random bytes that a test can set, so that it knows the next token. */
export class TokenPin {
  #next: Uint8Array | undefined;

  /** The transport's source of tokens. */
  readonly bytes = (length: number): Uint8Array => {
    const next = this.#next;
    this.#next = undefined;
    return next?.length === length ? next : randomBytes(length);
  };

  /** Returns a delivery with this token. It reserves the value, then restores the keys. */
  async reserve(fixture: Fixture, token: string, raw: string): Promise<Delivery> {
    const before = await fixture.readKeys();
    await fixture.writeKeys({ ready: [raw] });
    this.#next = Uint8Array.from(token.match(/../g) ?? [], (pair) => parseInt(pair, 16));
    const delivery = await fixture.reserveOne();
    const [reservation] = (await fixture.readKeys()).deadlines;
    if (!reservation?.member.startsWith(`${token}:`)) {
      throw new Error(`Cannot reserve with token '${token}': the transport drew none`);
    }
    await fixture.writeKeys(before);
    return delivery;
  }
}
