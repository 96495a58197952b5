/**
 * Decides where the copy of a message is sent, such as a delayed retry or a released timer. That is
 * normally the name from which the original was received. If that is a short name (see
 * `short_names.ts`), the broker would discard the copy, so it goes to `address::queue`.
 *
 * Each queue is looked up at its first copy, so that a worker that makes none pays no call.
 *
 * @module
 */

import type { TransportContext } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { type QueueSettings, queueSettingsOf } from "../connecting/settings.ts";
import { findQueueElsewhere, shortNameProblem } from "../connecting/short_names.ts";
import type { DeliveryLimits } from "./delivery_limits.ts";

/** The queue that receives the copies. */
export interface CopyTarget {
  /** The name to send to. */
  readonly name: string;
  /** Undefined if the queue does not exist, or the broker does not report it. */
  readonly settings?: QueueSettings | undefined;
}

/** Remembers the target of each queue. Without the permission `manage`, it changes no name. */
export class CopyTargets {
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  readonly #limits: DeliveryLimits;
  readonly #lookups: Map<string, Promise<CopyTarget>> = new Map();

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
    const lookup = this.#lookups.get(queue) ?? this.#lookUp(queue).catch((error) => {
      this.#lookups.delete(queue);
      throw error;
    });
    this.#lookups.set(queue, lookup);
    return lookup;
  }

  async #lookUp(queue: string): Promise<CopyTarget> {
    const connection = this.#connection;
    const { clock } = this.#context;
    // The broker logs each refusal.
    if (this.#limits.isRefused) return { name: queue };
    try {
      const settings = await queueSettingsOf(connection, clock, queue);
      if (settings !== undefined) return { name: queue, settings };
    } catch (error) {
      if (!connection.up) throw error;
      // On a working connection the failure may last, and no copy could ever be sent.
      return { name: queue };
    }
    const elsewhere = await findQueueElsewhere(connection, clock, queue);
    if (elsewhere === undefined) return { name: queue };
    const { fullName, settings } = elsewhere;
    this.#context.emit({
      type: "warning",
      code: "transport",
      message: `${shortNameProblem(queue, elsewhere)}; this client sends its retries and timers ` +
        `to '${fullName}' instead, but not its publishes: use that full name as the queue`,
    });
    return { name: fullName, settings };
  }
}
