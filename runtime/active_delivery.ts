/**
 * A delivery with the worker's state around it, from receive until it is settled or lost.
 *
 * @module
 */

import type { Outcome } from "./decide.ts";
import type { EventSubject } from "./events.ts";
import type { LeaseKeeper } from "./lease.ts";
import type { Deadline } from "../transports/kit/deadlines.ts";
import type { Delivery, Subscription } from "../transports/kit/transport.ts";

/** State of a delivery in the worker. It only moves forward, except after a failed write or a failed dependency. */
export type ActiveDeliveryState =
  /** It waits behind another delivery of its ordering unit. */
  | "queued"
  | "ready"
  | "working"
  | "deciding"
  | "delayedLocally"
  | "settling"
  | "gone";

/** The facts that a worker knows of a message: what was read of its body, and its count. */
export interface MessageFacts {
  /** The URN it is routed on; empty while nothing was read. */
  readonly urn: string;
  /** `meta.id`; empty when the message has none. */
  readonly messageId: string;
  /** Its trace id, or a fresh one. */
  readonly traceId: string;
  /** `meta.queue`, where it is a string. */
  readonly metaQueue: string | null;
  /** Earlier deliveries: the count of the body and of the broker, combined. */
  readonly reconciled: number;
  /** True when its attempts were used up when it came, so that this delivery is none. */
  readonly neverSettled: boolean;
  /** The handler's own cap of attempts. */
  readonly maxAttempts: number | undefined;
  /** True when the body has the canonical shape, so that a splice need not validate it again. */
  readonly canonical: boolean;
}

/** The facts of a message that was not read. */
export const UNREAD: MessageFacts = {
  urn: "",
  messageId: "",
  traceId: "",
  metaQueue: null,
  reconciled: 0,
  neverSettled: false,
  maxAttempts: undefined,
  canonical: false,
};

/** A delivery that the worker is responsible for. */
export class ActiveDelivery {
  readonly delivery: Delivery;
  /** The subscription that delivered it and settles it. */
  readonly subscription: Subscription;
  /** Keeps the lease; absent for a delivery that is returned at once. */
  lease: LeaseKeeper | undefined;
  state: ActiveDeliveryState = "ready";
  /** The facts of the message, once it was examined. */
  message: MessageFacts = UNREAD;
  /** True when the lease was lost, even if too late to stop a settle. */
  lost = false;
  /** Its number among the deliveries of its worker, in the order of arrival. */
  arrival = 0;
  /** Start of the handler, in milliseconds of `Clock.elapsed`. */
  startedAtMs = 0;
  /** The time-out of the handler, later the end of the local delay. */
  deadline: Deadline | undefined;
  /** Ends the local delay; `cut` when it ends early. */
  afterLocalDelay: ((cut?: boolean) => void) | undefined;
  /** The local delay that has passed, in milliseconds. */
  waitedMs = 0;
  /** Number of failed writes of its settlement, and the time of the first one, by `Clock.elapsed`. */
  failedWrites = 0;
  writeFailedSinceMs = 0;
  #controller: AbortController | undefined;
  #aborted: Error | undefined;

  constructor(delivery: Delivery, subscription: Subscription) {
    this.delivery = delivery;
    this.subscription = subscription;
  }

  /** The handler's signal, made when it is first asked for. */
  signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.#aborted) this.#controller.abort(this.#aborted);
    }
    return this.#controller.signal;
  }

  /** The reason of the abort, also where the handler never asked for its signal. */
  get aborted(): Error | undefined {
    return this.#aborted;
  }

  /** Aborts the handler's signal. */
  abort(reason: Error): void {
    this.#aborted ??= reason;
    this.#controller?.abort(this.#aborted);
  }

  /** The part of an event that names this message. */
  subject(): EventSubject {
    const { urn, messageId, reconciled, neverSettled } = this.message;
    return {
      queue: this.delivery.queue,
      urn,
      messageId,
      attempt: Math.min(reconciled + (neverSettled ? 0 : 1), Number.MAX_SAFE_INTEGER),
    };
  }
}

/** The reason of a settlement. */
export type SettleCause = Exclude<Outcome["kind"], "neverSettled">;
