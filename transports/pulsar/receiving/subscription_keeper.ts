/**
 * Makes sure that a topic to which a worker writes has a subscription, because Pulsar otherwise
 * drops the messages. This applies to dead-letter topics, and to a work topic that was recreated.
 *
 * @module
 */

import { type PublishOutcome, raceAbort, sleep } from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import type { Connections } from "../connection.ts";
import { CONFLICT, FORBIDDEN, isUnsupported, statusOf } from "../errors.ts";
import type { PulsarOutgoing } from "../message.ts";
import type { Publisher } from "../publisher.ts";
import { Topic } from "../connecting/topics.ts";

/** How long a dead letter waits for the admin API to list the topic's subscriptions. */
const LIST_TIMEOUT_MS = 1_000;
/** After such a timeout, the admin API is not queried for this long. */
const LIST_BACKOFF_MS = 60_000;

/** One check that a subscription exists. It covers the dead letters confirmed before it began. */
interface ExistenceCheck {
  hasBegun: boolean;
  readonly done: Promise<void>;
}

/** Keeps the subscriptions of the topics that one worker writes to. */
export class SubscriptionKeeper {
  readonly #connections: Connections;
  readonly #admin: Admin;
  readonly #subscriptionEnded: AbortSignal;
  /** The pending or successful creation of each queue's subscription. */
  readonly #creations: Map<string, Promise<void>> = new Map();
  readonly #latestCheckByQueue: Map<string, ExistenceCheck> = new Map();
  /** The queues to which the token's role may not subscribe. */
  readonly #forbiddenQueues: Set<string> = new Set();
  /** False once the admin API has refused to list subscriptions. */
  #canListSubscriptions = true;
  /** The admin API is not queried before this time, by `Clock.elapsed`. */
  #backoffUntilMs = -Infinity;

  constructor(connections: Connections, admin: Admin, subscriptionEnded: AbortSignal) {
    this.#admin = admin;
    this.#connections = connections;
    this.#subscriptionEnded = subscriptionEnded;
  }

  /** Creates a queue's subscription once. After a failure, the next call tries again. */
  ensureSubscription(queue: string): Promise<void> {
    const created = this.#creations.get(queue) ?? this.#createSubscription(queue).catch((error) => {
      this.#creations.delete(queue);
      throw error;
    });
    this.#creations.set(queue, created);
    return created;
  }

  /**
   * Publishes a dead letter, which is kept only if its topic has a subscription. So this creates
   * the subscription first, and checks afterwards that nobody has deleted it. If the role may not
   * subscribe, the publisher refuses the dead letter unless the topic has a subscription already.
   */
  async publishDeadLetter(
    publisher: Publisher,
    queue: string,
    message: PulsarOutgoing,
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    await raceAbort(this.ensureSubscription(queue), signal);
    if (this.#forbiddenQueues.has(queue)) publisher.subscriptionChecks.makeStrict(queue);
    else publisher.subscriptionChecks.skip(queue);
    const outcomes = await publisher.publish(queue, [message], signal);
    if (outcomes[0]?.status === "confirmed") {
      await raceAbort(this.#restoreSubscriptionIfDeleted(queue), signal);
    }
    return outcomes;
  }

  /**
   * Called after a dead letter is confirmed, to make sure that a subscription retains it. If the
   * topic was deleted, the broker recreates it without a subscription and notifies no producer.
   * Checks run one at a time per queue, and all calls that wait for the next check share it.
   */
  #restoreSubscriptionIfDeleted(queue: string): Promise<void> {
    const previousCheck = this.#latestCheckByQueue.get(queue);
    if (previousCheck?.hasBegun === false) return previousCheck.done;
    const beginCheck = (): Promise<void> => {
      check.hasBegun = true;
      return this.#recreateIfMissing(queue);
    };
    const check: ExistenceCheck = {
      hasBegun: false,
      done: Promise.resolve(previousCheck?.done).then(beginCheck, beginCheck),
    };
    this.#latestCheckByQueue.set(queue, check);
    return check.done;
  }

  async #recreateIfMissing(queue: string): Promise<void> {
    if (this.#forbiddenQueues.has(queue)) return;
    const exists = await this.#hasSubscription(queue);
    if (exists) return;
    await this.#createSubscription(queue);
    // If the admin API could not answer, the subscription may have existed, so report no deletion.
    if (exists === undefined) return;
    const message =
      `the dead-letter queue '${queue}' or its subscription was deleted; the worker has ` +
      "recreated the subscription";
    this.#connections.context.emit({ type: "warning", code: "noSubscription", message });
  }

  /** Returns undefined if the admin API cannot answer. */
  async #hasSubscription(queue: string): Promise<boolean | undefined> {
    const { options, context: { clock } } = this.#connections;
    if (!this.#canListSubscriptions || clock.elapsed() < this.#backoffUntilMs) return undefined;
    try {
      const listing = this.#admin.subscriptions(Topic.of(queue, options));
      if (!await sleep(clock, LIST_TIMEOUT_MS, listing)) {
        this.#backoffUntilMs = clock.elapsed() + LIST_BACKOFF_MS;
        return undefined;
      }
      const names = await listing;
      // `names` is undefined for an unknown topic. That proves nothing, because a separate
      // WebSocket proxy knows no topics.
      return names?.includes(options.subscription);
    } catch (error) {
      this.#canListSubscriptions = !isUnsupported(error);
      return undefined;
    }
  }

  /** Creates the subscription by opening a consumer and closing it again. */
  async #createSubscription(queue: string): Promise<void> {
    const connections = this.#connections;
    const { adapter, options } = connections;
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
      await raceAbort(connection.open(), this.#subscriptionEnded);
    } catch (error) {
      // A conflict with another consumer proves that the subscription exists.
      if (statusOf(error) === CONFLICT) return;
      if (statusOf(error) !== FORBIDDEN) throw error;
      this.#forbiddenQueues.add(queue);
    } finally {
      await connection.close(this.#subscriptionEnded);
    }
  }
}
