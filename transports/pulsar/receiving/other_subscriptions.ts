/**
 * Keeps a fair queue, whose workers are shared evenly among tenants, from using a topic that has
 * other subscriptions. A fair worker sets messages aside and later _releases_ them by republishing,
 * so other subscriptions would receive them twice.
 *
 * @module
 */

import { BabelQueueError, type TransportContext, withTimeout } from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import type { Topic } from "../connecting/topics.ts";

/** How long a subscribe waits for the list of subscriptions. Without the list, it goes ahead. */
const LIST_TIMEOUT_MS = 5_000;

/** Checks the topic each time a fair worker subscribes. */
export class OtherSubscriptions {
  readonly #admin: Admin;
  readonly #context: TransportContext;
  /** Absent until a queue passes a check, then "alone", and "warned" once a later check fails. */
  readonly #stateByQueue: Map<string, "alone" | "warned"> = new Map();

  constructor(admin: Admin, context: TransportContext) {
    this.#admin = admin;
    this.#context = context;
  }

  /**
   * Rejects if other subscriptions exist when the worker first subscribes. Later it only warns,
   * because a worker subscribes again after a pause, and a pause must not make it fail.
   */
  async check(queue: string, topic: Topic, ended: AbortSignal): Promise<void> {
    const state = this.#stateByQueue.get(queue);
    if (state === "warned") return;
    const listOthers = (signal: AbortSignal): Promise<string[]> =>
      this.#admin.otherSubscriptions(topic, signal);
    const others = await withTimeout(LIST_TIMEOUT_MS, this.#context.clock, ended, listOthers).catch(
      () => [],
    );
    if (others.length === 0) {
      this.#stateByQueue.set(queue, "alone");
      return;
    }
    const quotedNames = others.map((name) => `'${name}'`).join(", ");
    const problem =
      `fair scheduling republishes some messages to the topic for '${queue}', so the topic's ` +
      `other subscriptions (${quotedNames}) would receive those messages again`;
    if (state === undefined) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot set option 'concurrency.fair': ${problem}`,
      );
    }
    this.#stateByQueue.set(queue, "warned");
    const message =
      `${problem}; remove the option 'concurrency.fair', or this worker will fail the next time ` +
      "it starts";
    this.#context.emit({ type: "warning", code: "setting", message });
  }
}
