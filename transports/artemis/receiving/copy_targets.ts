/**
 * Decides where the copy of a message is sent, such as a delayed retry or a released timer. That is
 * normally the name from which the original was received. If that is a short name (see
 * `short_names.ts`), the broker would discard the copy, so it goes to `address::queue`.
 *
 * Each queue is looked up at its first copy, so that a worker that makes none pays no call. If the
 * management does not answer, the copy goes to the unchanged name, and the next copy starts another
 * lookup, which continues in the background if it is slow.
 *
 * @module
 */

import { sleep, type TransportContext } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { type QueueSettings, queueSettingsOf } from "../connecting/settings.ts";
import { findQueueElsewhere, shortNameProblem } from "../connecting/short_names.ts";
import type { DeliveryLimits } from "./delivery_limits.ts";

/**
 * How long copies wait for a lookup after an earlier query has timed out. A management that has
 * recovered can answer within this time, so that the first copy to a short name is not lost.
 */
const GRACE_MS = 250;

/** The queue that receives the copies. */
export interface CopyTarget {
  /** The name to send to. */
  readonly name: string;
  /** Undefined if the queue does not exist, or the broker does not report it. */
  readonly settings?: QueueSettings | undefined;
  /** True if the management has not answered, so that `name` may be a short name. */
  readonly isAssumed?: boolean;
}

/** Remembers the target of each queue. Without the permission `manage`, it changes no name. */
export class CopyTargets {
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  readonly #limits: DeliveryLimits;
  readonly #lookups: Map<string, Promise<CopyTarget>> = new Map();
  #hasTimedOut = false;

  constructor(connection: BrokerConnection, context: TransportContext, limits: DeliveryLimits) {
    this.#connection = connection;
    this.#context = context;
    this.#limits = limits;
  }

  /**
   * Returns the target for the copies of a queue, and warns once of a short name.
   *
   * @throws if the connection is lost, or the lookup of a possible short name fails. The copy must
   * not be sent then. The next call looks the queue up again.
   */
  of(queue: string): Promise<CopyTarget> {
    const known = this.#lookups.get(queue);
    if (known !== undefined) return known;
    const lookup = this.#lookUp(queue);
    const mayWait = !this.#hasTimedOut && !this.#limits.isUnanswered;
    const target = mayWait ? lookup : this.#withinGrace(queue, lookup);
    this.#lookups.set(queue, target);
    lookup.then(
      ({ isAssumed }) => isAssumed ? this.#lookups.delete(queue) : this.#lookups.set(queue, lookup),
      () => this.#lookups.delete(queue),
    );
    return target;
  }

  async #withinGrace(queue: string, lookup: Promise<CopyTarget>): Promise<CopyTarget> {
    await sleep(this.#context.clock, GRACE_MS, lookup.catch(() => {}));
    return await Promise.race([lookup, { name: queue, isAssumed: true }]);
  }

  async #lookUp(queue: string): Promise<CopyTarget> {
    const connection = this.#connection;
    const { clock } = this.#context;
    // The broker logs each refusal.
    if (this.#limits.isRefused) return { name: queue };
    try {
      const settings = await queueSettingsOf(connection, clock, queue);
      this.#hasTimedOut = false;
      if (settings !== undefined) return { name: queue, settings };
    } catch (error) {
      if (!connection.up) throw error;
      if (Object(error).code === "unsupported") return { name: queue };
      // On a working connection the failure may last, and no copy could ever be sent.
      this.#hasTimedOut = true;
      return { name: queue, isAssumed: true };
    }
    const elsewhere = await findQueueElsewhere(connection, clock, queue);
    if (elsewhere === undefined) return { name: queue };
    const { fullName, settings, divertedTo } = elsewhere;
    if (divertedTo.includes(String(settings["address"]))) return { name: queue, settings };
    this.#context.emit({
      type: "warning",
      code: "transport",
      message: `${shortNameProblem(queue, elsewhere)}; this client sends its retries and timers ` +
        `to '${fullName}' instead, but not its publishes: use that full name as the queue`,
    });
    return { name: fullName, settings };
  }
}
