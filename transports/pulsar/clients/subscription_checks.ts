/**
 * Keeps Pulsar from discarding what a publisher sends before the topic has a subscription.
 *
 * Pulsar deletes an idle topic that has no subscription, retention policy or replication, together
 * with its messages. So a topic's first send waits for a _check_:
 *
 * 1. If the topic keeps its messages, or the admin API cannot tell, the messages are sent.
 * 2. Otherwise the check creates the transport's subscription at the earliest message, and warns.
 * 3. If the role may not do that, the messages are refused, and the next publish checks again.
 *
 * A subscription that nobody reads holds every message forever. So the check only warns if the
 * transport wants no backlog (`initialPosition: "latest"`), or if the topic was recreated, in which
 * case an operator may be about to add a subscription with another name.
 *
 * @module
 */

import {
  BoundedMap,
  markRefusal,
  messageOf,
  raceAbort,
  sleep,
  type TransportContext,
} from "@bq/core/transport";
import { Topic } from "../connecting/topics.ts";
import { CONFLICT, FORBIDDEN, statusOf, UNAUTHORIZED } from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";
import { type Admin, noSubscriptionFault } from "./admin_api.ts";

/** How long messages wait for a check. A slower check continues in the background. */
const MAX_WAIT_MS = 2_000;
/** How long `close` waits for pending checks. */
const CLOSE_WAIT_MS = 500;
/** Maximum number of queues whose check is remembered. The oldest are evicted. */
const MAX_CHECKED_QUEUES = 1_000;

/** The checks of one transport. */
export class SubscriptionChecks {
  readonly #admin: Admin;
  readonly #options: ResolvedOptions;
  readonly #context: TransportContext;
  /** The queues whose messages need not wait for a check. */
  readonly #admittedQueues: Map<string, true> = new BoundedMap(MAX_CHECKED_QUEUES);
  /** The queues that are known to keep messages. They are checked again if they may be recreated. */
  readonly #verifiedQueues: Map<string, true> = new BoundedMap(MAX_CHECKED_QUEUES);
  /** Dead-letter queues to which the role may not subscribe. A warning is never enough for them. */
  readonly #strictQueues: Set<string> = new Set();
  readonly #pendingChecks: Set<Promise<unknown>> = new Set();
  /** Cancels the checks that are still pending at the end of `close`. */
  readonly #aborter: AbortController = new AbortController();

  constructor(admin: Admin, options: ResolvedOptions, context: TransportContext) {
    this.#admin = admin;
    this.#options = options;
    this.#context = context;
  }

  /** Returns false if messages must wait for `check` before they are sent to the queue. */
  isAdmitted(queue: string): boolean {
    return this.#options.adminUrl === undefined || this.#admittedQueues.has(queue);
  }

  /** Exempts a queue to which this transport subscribes. */
  skip(queue: string): void {
    this.#admittedQueues.set(queue, true);
  }

  /** Refuses the queue's messages while it would discard them, whatever `initialPosition` is. */
  makeStrict(queue: string): void {
    if (this.#strictQueues.has(queue)) return;
    this.#strictQueues.add(queue);
    this.#admittedQueues.delete(queue);
  }

  /**
   * Checks a queue whose topic exists. Returns the reason for refusing its messages, or else admits
   * the queue. Never rejects.
   */
  async check(queue: string): Promise<Error | undefined> {
    const verdict = this.#track(this.#protect(queue));
    const isInTime = await sleep(this.#context.clock, MAX_WAIT_MS, verdict);
    const refusal = isInTime ? await verdict : undefined;
    if (refusal !== undefined) return refusal;
    this.#admittedQueues.set(queue, true);
    void verdict.then((lateRefusal) => {
      if (lateRefusal === undefined) return;
      this.#admittedQueues.delete(queue);
      this.#warn(lateRefusal.message);
    });
    return undefined;
  }

  /** Warns if a verified topic now discards messages. Publishes do not wait for this. */
  recheck(queue: string): void {
    const wasVerified = this.#verifiedQueues.delete(queue);
    if (!wasVerified) return;
    void this.#track(this.#discardsMessages(queue)).then((discardsMessages) => {
      if (!discardsMessages) return;
      this.#warnOfNoSubscription(queue);
      if (this.#strictQueues.has(queue)) this.#admittedQueues.delete(queue);
    });
  }

  /** Waits briefly for pending checks, for the sake of a program that publishes once and exits. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    const checksDone = raceAbort(Promise.all(this.#pendingChecks), signal, () => []);
    await sleep(this.#context.clock, CLOSE_WAIT_MS, checksDone);
    this.#aborter.abort();
  }

  #track<T>(check: Promise<T>): Promise<T> {
    this.#pendingChecks.add(check);
    return check.finally(() => this.#pendingChecks.delete(check));
  }

  /** Creates the subscription if the topic needs one. Returns a refusal if the role may not. */
  async #protect(queue: string): Promise<Error | undefined> {
    if (!await this.#discardsMessages(queue)) return undefined;
    const { subscription, initialPosition } = this.#options;
    if (initialPosition === "latest" && !this.#strictQueues.has(queue)) {
      this.#warnOfNoSubscription(queue);
      return undefined;
    }
    const topic = Topic.of(queue, this.#options);
    try {
      await this.#admin.createSubscription(topic, subscription, this.#aborter.signal);
      this.#warn(
        `'${topic.name}' had no subscription, so this client created '${subscription}' to keep ` +
          "its messages. If the workers use another name, give publishers the same option " +
          `'subscription' and delete '${subscription}', or its backlog grows without limit`,
      );
    } catch (error) {
      const status = statusOf(error);
      if (status === FORBIDDEN || status === UNAUTHORIZED) return forbiddenError(topic, error);
      // A conflict means that another client has just created the subscription.
      if (status !== CONFLICT) {
        this.#warnOfNoSubscription(queue, ` (this client failed to: ${messageOf(error)})`);
        return undefined;
      }
    }
    this.#verifiedQueues.set(queue, true);
    return undefined;
  }

  /** Returns false if the admin API cannot tell. Records a topic that keeps messages as verified. */
  async #discardsMessages(queue: string): Promise<boolean> {
    const { signal } = this.#aborter;
    const discardsMessages = await this.#admin
      .discardsMessages(Topic.of(queue, this.#options), signal).catch(() => undefined);
    if (discardsMessages === false) this.#verifiedQueues.set(queue, true);
    return discardsMessages === true && !signal.aborted;
  }

  #warnOfNoSubscription(queue: string, detail: string = ""): void {
    const { message, cure } = noSubscriptionFault(Topic.of(queue, this.#options));
    this.#warn(`${message}; ${cure}${detail}`);
  }

  #warn(message: string): void {
    this.#context.emit({ type: "warning", code: "noSubscription", message });
  }
}

function forbiddenError(topic: Topic, cause: unknown): Error {
  const error = new Error(
    `'${topic.name}' has no subscription, so the broker may discard its messages, and this ` +
      "client's role may not create one. Create the subscription, or give the role the " +
      "permission 'consume' on the topic",
    { cause },
  );
  return markRefusal(error, "later");
}
