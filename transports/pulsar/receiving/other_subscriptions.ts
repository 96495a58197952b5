/**
 * Keeps a fair queue off a topic with other subscriptions. Their consumers would get each released message again.
 *
 * @module
 */

import { BabelQueueError, type TransportContext, withTimeout } from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import type { Topic } from "../connecting/topics.ts";

/** Longest wait of a subscribe for the list of subscriptions, in milliseconds. */
const TIMEOUT_MS = 5_000;

/** Looks at the topic each time that a fair worker subscribes. */
export class OtherSubscriptions {
  readonly #admin: Admin;
  readonly #context: TransportContext;
  /** The queues on which a fair worker has begun. */
  readonly #begun: Map<string, "alone" | "warned"> = new Map();

  constructor(admin: Admin, context: TransportContext) {
    this.#admin = admin;
    this.#context = context;
  }

  /** Rejects at the first subscribe. A later one only warns, because a pause must not end a worker. */
  async check(queue: string, topic: Topic, ended: AbortSignal): Promise<void> {
    const state = this.#begun.get(queue);
    if (state === "warned") return;
    const list = (over: AbortSignal): Promise<string[]> =>
      this.#admin.otherSubscriptions(topic, over);
    const others = await withTimeout(TIMEOUT_MS, this.#context.clock, ended, list).catch(() => []);
    if (others.length === 0) return void this.#begun.set(queue, "alone");
    const names = others.map((name) => `'${name}'`).join(", ");
    const why = `the topic of '${queue}' has other subscriptions (${names}), ` +
      "which would get each released message again";
    if (state === undefined) {
      throw new BabelQueueError("invalid_option", `Cannot set option 'concurrency.fair': ${why}`);
    }
    this.#begun.set(queue, "warned");
    const message =
      `${why}; remove the option 'concurrency.fair', or this worker will fail at its next start`;
    this.#context.emit({ type: "warning", code: "setting", message });
  }
}
