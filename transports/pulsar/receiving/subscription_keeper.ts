/**
 * Gives a work or dead-letter topic a subscription, also after somebody has deleted it. Without one the broker drops the records.
 *
 * @module
 */

import { firstOf, sleep } from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import type { Connections } from "../connection.ts";
import { CONFLICT, FORBIDDEN, isUnsupported, statusOf } from "../errors.ts";
import { Topic } from "../connecting/topics.ts";

/** A dead letter waits so long for the HTTP interface, and a silent one is then left alone for a while. In milliseconds. */
const LIST_TIMEOUT_MS = 1_000;
const SILENT_MS = 60_000;

/** One look for a subscription. It covers the records that were confirmed before it began. */
interface Check {
  hasBegun: boolean;
  readonly done: Promise<void>;
}

/** Keeps the subscriptions of the topics that one worker writes to. */
export class SubscriptionKeeper {
  readonly #connections: Connections;
  readonly #admin: Admin;
  readonly #ended: AbortSignal;
  /** The creation of the subscription of each queue. */
  readonly #retained: Map<string, Promise<void>> = new Map();
  /** The latest check of each queue. */
  readonly #checks: Map<string, Check> = new Map();
  /** The queues to which the role may not subscribe. */
  readonly #forbidden: Set<string> = new Set();
  /** False once the HTTP interface has refused to list subscriptions. */
  #canList = true;
  /** The time until which it is not asked, by `Clock.elapsed`. */
  #silentUntilMs = -Infinity;

  constructor(connections: Connections, admin: Admin, ended: AbortSignal) {
    this.#admin = admin;
    this.#connections = connections;
    this.#ended = ended;
  }

  /** Creates the subscription of a queue once. */
  ensureSubscription(queue: string): Promise<void> {
    const created = this.#retained.get(queue) ?? this.#createSubscription(queue).catch((error) => {
      this.#retained.delete(queue);
      throw error;
    });
    this.#retained.set(queue, created);
    return created;
  }

  /**
   * Makes sure that the subscription keeps a record that was just confirmed. The broker creates a deleted topic
   * again without one, and tells no producer. Records that wait together share one check.
   */
  restoreSubscriptionIfDeleted(queue: string): Promise<void> {
    const last = this.#checks.get(queue);
    if (last?.hasBegun === false) return last.done;
    const begin = (): Promise<void> => {
      check.hasBegun = true;
      return this.#restore(queue);
    };
    const check: Check = { hasBegun: false, done: Promise.resolve(last?.done).then(begin, begin) };
    this.#checks.set(queue, check);
    return check.done;
  }

  async #restore(queue: string): Promise<void> {
    if (this.#forbidden.has(queue)) return;
    const exists = await this.#hasSubscription(queue);
    if (exists) return;
    await this.#createSubscription(queue);
    if (exists === undefined) return;
    const message = `the dead-letter queue '${queue}' or its subscription was deleted; the ` +
      "worker has created the subscription again";
    this.#connections.context.emit({ type: "warning", code: "noSubscription", message });
  }

  /** Undefined when the HTTP interface does not tell. */
  async #hasSubscription(queue: string): Promise<boolean | undefined> {
    const { options, context: { clock } } = this.#connections;
    if (!this.#canList || clock.elapsed() < this.#silentUntilMs) return undefined;
    try {
      const listing = this.#admin.subscriptions(Topic.of(queue, options));
      if (!await sleep(clock, LIST_TIMEOUT_MS, listing)) {
        this.#silentUntilMs = clock.elapsed() + SILENT_MS;
        return undefined;
      }
      const names = await listing;
      // A separate WebSocket proxy knows no topic.
      return names?.includes(options.subscription);
    } catch (error) {
      this.#canList = !isUnsupported(error);
      return undefined;
    }
  }

  async #createSubscription(queue: string): Promise<void> {
    const connections = this.#connections;
    const { adapter, options, context } = connections;
    const setup = {
      ...options,
      topic: Topic.of(queue, options),
      initialPosition: "earliest",
      receiverQueueSize: 1,
      arrived: (): void => {},
    } as const;
    const connection = connections.create(
      `subscribe to '${queue}'`,
      (dial) => adapter.openConsumer(setup, dial),
      () => {},
    );
    try {
      await firstOf(connection.open(), this.#ended);
    } catch (error) {
      // A conflict with another consumer proves that the subscription exists.
      if (statusOf(error) === CONFLICT) return;
      if (statusOf(error) !== FORBIDDEN) throw error;
      this.#forbidden.add(queue);
      const message = `the role may not subscribe to '${queue}'; the broker drops its dead ` +
        "letters unless it has a subscription or a retention policy";
      context.emit({ type: "warning", code: "retention", message });
    } finally {
      await connection.close(this.#ended);
    }
  }
}
