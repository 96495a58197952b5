/**
 * The interface between a subscription and its two sources of messages: plain links, and sessions.
 *
 * @module
 */

import { backOffMs, type Clock, firstOf } from "@bq/core/transport";
import type { ReceivedMessage, Receiver } from "../client.ts";
import { ANSWER_TIMEOUT_MS, type Connection } from "../connection.ts";
import { kindOf } from "../errors.ts";
import { byLockToken } from "../internals.ts";

/** The service asks for a wait of two seconds when it throttles. */
const MAX_BACK_OFF_MS = 2_000;

/** A settlement in the terms of the service. An object has the options of a native dead-letter call. */
export type Disposition = "complete" | "abandon" | object;

/** A message and its lock. */
export interface LockedMessage {
  readonly message: ReceivedMessage;
  /** End of the first lock period, on the clock of the service. */
  readonly lockedUntil: Date | undefined;
  /** Renews the lock and returns its new end. */
  renew(): Promise<Date>;
  settle(disposition: Disposition): Promise<void>;
  /** Requeues a message that no handler has seen, if possible without raising its delivery count. */
  release(): Promise<void>;
  /** Gives the message up without a settlement. */
  forget(): void;
}

/** The inputs of a source. */
export interface FeedSetup {
  readonly queue: string;
  readonly connection: Connection;
  readonly clock: Clock;
  random(): number;
  /** Returns the time of the service, as far as it is known, in Unix milliseconds. */
  serverNowMs(): number;
  /** Ends the source. The source aborts it when its link fails. */
  readonly feedAbort: AbortController;
  /** Aborted when the connection or the subscription ends. Until then, a lock can outlive its link. */
  readonly allLocksLost: AbortSignal;
  /** Reports that the service has accepted the entity and the login. */
  accessGranted(): void;
  arrived(locked: LockedMessage): void;
  /** Reports a failure that leaves the existing locks valid. */
  failed(cause: unknown): void;
}

/** The messages of one entity on one connection. */
export interface MessageFeed {
  /** Shortest wait after which an entity counts as empty, in milliseconds. */
  readonly minWaitMs: number;
  /** Resolves when messages can flow. */
  readonly ready: Promise<void>;
  /** Asks for messages until `count` are outstanding. */
  request(count: number): void;
  /** Withdraws the outstanding requests. Resolves when the messages on their way have arrived. */
  drain(): Promise<void>;
}

/** Sends a disposition and waits for the answer. It repeats the disposition while the service throttles. */
export async function sendDisposition(
  { clock, random, allLocksLost: signal }: FeedSetup,
  receiver: Receiver,
  message: ReceivedMessage,
  disposition: Disposition,
  by: "link" | "token" = "link",
): Promise<void> {
  signal.throwIfAborted();
  const endMs = clock.elapsed() + ANSWER_TIMEOUT_MS;
  for (let failures = 0;;) {
    try {
      if (failures === 0 && by === "link") return await send(receiver, message, disposition);
      return await firstOf(
        send(receiver, byLockToken(receiver, message), disposition),
        signal,
      );
    } catch (error) {
      if (kindOf(error) !== "throttled" || clock.elapsed() >= endMs) throw error;
    }
    await clock.sleep(backOffMs(++failures, random(), MAX_BACK_OFF_MS), signal);
    signal.throwIfAborted();
  }
}

function send(
  receiver: Receiver,
  message: ReceivedMessage,
  disposition: Disposition,
): Promise<void> {
  if (disposition === "complete") return receiver.completeMessage(message);
  if (disposition === "abandon") return receiver.abandonMessage(message);
  return receiver.deadLetterMessage(message, disposition);
}
