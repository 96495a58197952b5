/**
 * Decides where to send a _copy_: a message that is republished to its own queue, such as a delayed
 * retry or a timer that is due. Normally that is the name from which the original was received.
 * But the broker would discard a copy sent to a short name (`invoices` for the queue
 * `shop.invoices::invoices`, see `short_names.ts`), so such a copy goes to the full name.
 *
 * A queue is looked up at its first copy, so a worker that sends no copies makes no query. If the
 * management API does not respond, the copy goes to the unchanged name. The next copy then starts
 * another lookup, but waits for it only for `GRACE_MS`. That lookup continues in the background.
 *
 * @module
 */

import { sleep, type TransportContext } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { isUnsupported, type Management } from "../connecting/management.ts";
import { type QueueSettings, readQueueSettings } from "../connecting/settings.ts";
import { resolveShortName, shortNameProblem } from "../connecting/short_names.ts";

/**
 * How long copies wait for a lookup after an earlier query has timed out. If the management API has
 * recovered, it can respond within this time, so that the first copy to a short name is not lost.
 */
const GRACE_MS = 250;

export interface CopyTarget {
  readonly name: string;
  /** Undefined if the queue does not exist, or the broker does not report it. */
  readonly settings?: QueueSettings | undefined;
  /** True if the lookup has not succeeded, so `name` may still be a short name. */
  readonly isAssumed?: boolean;
}

/** Caches each queue's target. Without the permission `manage`, every queue keeps its own name. */
export class CopyTargets {
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  readonly #management: Management;
  /** Pending and successful lookups by queue. A failed one is removed, so the next copy retries. */
  readonly #lookups: Map<string, Promise<CopyTarget>> = new Map();

  constructor(connection: BrokerConnection, management: Management, context: TransportContext) {
    this.#connection = connection;
    this.#context = context;
    this.#management = management;
  }

  /**
   * Returns the target for a queue's copies. Warns once if `queue` is a short name.
   *
   * @throws if the connection is lost, or the lookup of a possible short name fails. The copy must
   * not be sent then. The next call looks the queue up again.
   */
  targetFor(queue: string): Promise<CopyTarget> {
    const cached = this.#lookups.get(queue);
    if (cached !== undefined) return cached;
    const lookup = this.#lookUp(queue);
    const target = this.#management.isUnanswered ? this.#awaitBriefly(queue, lookup) : lookup;
    this.#lookups.set(queue, target);
    // `target` may resolve to an assumed name, so replace it once the lookup has the real answer.
    lookup.then(
      ({ isAssumed }) => {
        if (isAssumed) this.#lookups.delete(queue);
        else this.#lookups.set(queue, lookup);
      },
      () => this.#lookups.delete(queue),
    );
    return target;
  }

  async #awaitBriefly(queue: string, lookup: Promise<CopyTarget>): Promise<CopyTarget> {
    await sleep(this.#context.clock, GRACE_MS, lookup.catch(() => {}));
    // If the lookup has settled, it wins the race, because it is listed first.
    return await Promise.race([lookup, { name: queue, isAssumed: true }]);
  }

  async #lookUp(queue: string): Promise<CopyTarget> {
    const management = this.#management;
    // Do not query again after a refusal, because the broker logs each one.
    if (management.isUnavailable) return { name: queue };
    try {
      const settings = await readQueueSettings(management, queue);
      if (settings !== undefined) return { name: queue, settings };
    } catch (error) {
      if (!this.#connection.up) throw error;
      if (isUnsupported(error)) return { name: queue };
      // The connection works, so the failure may be permanent. Throwing would block every copy.
      return { name: queue, isAssumed: true };
    }
    const shortNameTarget = await resolveShortName(management, queue);
    if (shortNameTarget === undefined) return { name: queue };
    const { fullName, settings, divertedTo } = shortNameTarget;
    // The short name is safe if a divert (a forwarding rule) leads to the queue's own address.
    if (divertedTo.includes(String(settings["address"]))) return { name: queue, settings };
    this.#context.emit({
      type: "warning",
      code: "transport",
      message:
        `${shortNameProblem(queue, shortNameTarget)}. This client redirects retries and timers ` +
        `(delayed messages from the companion store) to the queue's full name, '${fullName}', ` +
        "but does not redirect ordinary publishes. Use the full name everywhere so that those " +
        "publishes reach the queue too",
    });
    return { name: fullName, settings };
  }
}
