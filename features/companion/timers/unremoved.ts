/**
 * Lets the message of a timer wait until this process has removed that timer. A broker may deliver it sooner, and
 * a handler that then crashed or blocked the process would have the whole claim released again, each time.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { sleep } from "../../../internal/util/time_outs.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";

/** The longest wait for one claim, in milliseconds, so that a store which hangs stops no handler. */
const MAX_WAIT_MS = 1_000;

const decoder = new TextDecoder();

type Arrived = { readonly delivery: Delivery };

interface Claim {
  readonly bodies: ReadonlySet<string>;
  readonly removed: Promise<void>;
}

/** The claims between their publish and their removal. */
export class Unremoved {
  readonly #clock: Clock;
  readonly #claims: Set<Claim> = new Set();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Notes the messages of a claim. Call the result when its removal has ended. */
  add(messages: readonly { readonly body: Uint8Array }[]): () => void {
    const { promise: removed, resolve } = Promise.withResolvers<void>();
    const claim = { bodies: new Set(messages.map(({ body }) => decoder.decode(body))), removed };
    this.#claims.add(claim);
    return () => {
      this.#claims.delete(claim);
      resolve();
    };
  }

  /** Returns the wait of a delivery or a batch, or undefined when it may start at once. */
  waitOf(run: Arrived | readonly Arrived[]): Promise<unknown> | undefined {
    if (this.#claims.size === 0) return undefined;
    const texts = [run].flat().map(({ delivery }) => decoder.decode(delivery.body));
    const claim = [...this.#claims].find(({ bodies }) => texts.some((text) => bodies.has(text)));
    return claim &&
      sleep(this.#clock, MAX_WAIT_MS, claim.removed).then(() => this.#claims.delete(claim));
  }
}
