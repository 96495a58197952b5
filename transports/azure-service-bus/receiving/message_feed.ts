/**
 * Defines the _feed_, through which `subscription.ts` receives locked messages from a Service Bus
 * _entity_ (a queue or a topic's subscription). `links.ts` implements it for entities without
 * sessions and `sessions.ts` for entities with them. Both settle through `sendDisposition`.
 *
 * @module
 */

import { backOffMs, type Clock, raceAbort } from "@bq/core/transport";
import type { ReceivedMessage, Receiver } from "../client.ts";
import { ANSWER_TIMEOUT_MS, type Connection } from "../connection.ts";
import { classifyError } from "../errors.ts";
import { byLockToken } from "../internals.ts";

/** The service asks for a wait of two seconds when it throttles. */
const MAX_BACK_OFF_MS = 2_000;

/** How to settle a message. An object dead-letters it, and holds `deadLetterMessage`'s options. */
export type Disposition = "complete" | "abandon" | object;

/** A received message, which the service has locked for this receiver (peek-lock mode). */
export interface LockedMessage {
  readonly message: ReceivedMessage;
  /** When the initial lock expires, by the service's clock. */
  readonly lockedUntil: Date | undefined;
  /** Renews the lock and returns its new expiry. */
  renew(): Promise<Date>;
  settle(disposition: Disposition): Promise<void>;
  /** Requeues a message that no handler has seen, if possible without counting the delivery. */
  release(): Promise<void>;
  /** Stops tracking the message without settling it. */
  forget(): void;
}

export interface FeedSetup {
  readonly queue: string;
  readonly connection: Connection;
  readonly clock: Clock;
  /** Supplies the jitter for backoffs. */
  random(): number;
  /** Returns an estimate of the service's time, in Unix milliseconds. */
  serverNowMs(): number;
  /** Stops the feed. The feed aborts this itself if its AMQP link fails. */
  readonly feedAbort: AbortController;
  /**
   * Aborted when the connection is lost or closed, or the subscription closes. Until then, a lock
   * can outlive its link.
   */
  readonly allLocksLost: AbortSignal;
  onAccessGranted(): void;
  /** Hands a received message to the subscription. */
  onMessage(locked: LockedMessage): void;
  /** Called when receiving fails in a way that leaves the existing locks valid. */
  onError(cause: unknown): void;
}

/** The messages of one entity on one connection. */
export interface MessageFeed {
  /** How long a receive must wait before the entity counts as empty. */
  readonly minWaitMs: number;
  readonly ready: Promise<void>;
  /** Asks for more messages, so that `count` are outstanding in total. */
  request(count: number): void;
  /** Cancels the outstanding requests. Resolves when the messages in flight have arrived. */
  drain(): Promise<void>;
}

/**
 * Settles a message and waits for the confirmation, retrying for a limited time if throttled.
 *
 * @param route Whether the first try goes over the AMQP link that delivered the message, or names
 *   the message by its lock token. Retries always use the token, because a link accepts only one
 *   disposition per delivery, even if the service refused that disposition.
 */
export async function sendDisposition(
  { clock, random, allLocksLost: signal }: FeedSetup,
  receiver: Receiver,
  message: ReceivedMessage,
  disposition: Disposition,
  route: "link" | "token" = "link",
): Promise<void> {
  signal.throwIfAborted();
  const deadlineMs = clock.elapsed() + ANSWER_TIMEOUT_MS;
  for (let failureCount = 0;;) {
    try {
      if (failureCount === 0 && route === "link") {
        return await settleWithSdk(receiver, message, disposition);
      }
      return await raceAbort(
        settleWithSdk(receiver, byLockToken(receiver, message), disposition),
        signal,
      );
    } catch (error) {
      if (classifyError(error) !== "throttled" || clock.elapsed() >= deadlineMs) throw error;
    }
    failureCount++;
    await clock.sleep(backOffMs(failureCount, random(), MAX_BACK_OFF_MS), signal);
    signal.throwIfAborted();
  }
}

function settleWithSdk(
  receiver: Receiver,
  message: ReceivedMessage,
  disposition: Disposition,
): Promise<void> {
  if (disposition === "complete") return receiver.completeMessage(message);
  if (disposition === "abandon") return receiver.abandonMessage(message);
  return receiver.deadLetterMessage(message, disposition);
}
