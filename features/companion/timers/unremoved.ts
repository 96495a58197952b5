/**
 * Makes a handler wait until this process has removed its message's _timer_ from the companion.
 *
 * The `Releaser` _claims_ a batch of due timers, publishes their messages, and then removes the
 * timers. The broker may deliver a message back to this process before the removal. If its handler
 * then crashed or blocked the process, the whole claim would be published again, time after time.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { decodeUtf8Lossy } from "../../../core/text.ts";
import { sleep } from "../../../internal/util/timeouts.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";

/** The longest wait for one claim, so that a store that hangs cannot block handlers. */
const MAX_WAIT_MS = 1_000;

/** A long body is recognized by this many bytes at each end, where an envelope has its ids. */
const END_BYTES = 256;

type WithDelivery = { readonly delivery: Delivery };

interface Claim {
  /** The fingerprints of the claim's bodies, by which a delivery is recognized as one of them. */
  readonly bodies: ReadonlySet<string>;
  readonly removed: Promise<void>;
}

/** Tracks the claims that are being published, and whose timers are not yet removed. */
export class PendingRemovals {
  readonly #clock: Clock;
  readonly #claims: Set<Claim> = new Set();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Registers a claim's messages. Call the returned function once the removal has been tried. */
  add(messages: readonly { readonly body: Uint8Array }[]): () => void {
    const { promise: removed, resolve } = Promise.withResolvers<void>();
    const claim = { bodies: new Set(messages.map(({ body }) => fingerprintOf(body))), removed };
    this.#claims.add(claim);
    return () => {
      this.#claims.delete(claim);
      resolve();
    };
  }

  /**
   * Returns a promise that a delivery or batch must wait for, or undefined if it can start now.
   * After one wait has timed out, the claim is forgotten, so that later deliveries do not wait too.
   */
  waitOf(batch: WithDelivery | readonly WithDelivery[]): Promise<unknown> | undefined {
    if (this.#claims.size === 0) return undefined;
    const deliveredBodies = [batch].flat().map(({ delivery }) => fingerprintOf(delivery.body));
    const claim = [...this.#claims].find(({ bodies }) =>
      deliveredBodies.some((body) => bodies.has(body))
    );
    return claim &&
      sleep(this.#clock, MAX_WAIT_MS, claim.removed).then(() => this.#claims.delete(claim));
  }
}

/**
 * A false match only makes a handler wait for one removal. Whole bodies would be slow to compare,
 * because V8 hashes a long string by its length alone.
 */
function fingerprintOf(body: Uint8Array): string {
  if (body.length <= 2 * END_BYTES) return decodeUtf8Lossy(body);
  const [head, tail] = [body.subarray(0, END_BYTES), body.subarray(-END_BYTES)];
  return `${body.length}${decodeUtf8Lossy(head)}${decodeUtf8Lossy(tail)}`;
}
