/**
 * Helpers that make all transports behave alike: the errors for a transport that is not open, the
 * validation of queue names and delays, the outcomes of a publish, and the headers and metadata
 * that a republished message keeps.
 *
 * @module
 */

import { BabelQueueError, PublishUncertainError } from "../../core/errors.ts";
import { type HeaderCarrier, recordHeaders, sanitizeHeaders } from "../../core/headers.ts";
import { codeOf, messageOf } from "../../core/thrown.ts";
import { markRefusal, refusalOf } from "./refusal_kinds.ts";
import type {
  Delivery,
  Outgoing,
  PublishDelay,
  PublishOutcome,
  Settlement,
  Transport,
} from "./transport.ts";

/** The headers of a message that has none: an empty object, frozen and without a prototype. */
export const NO_HEADERS: HeaderCarrier = /* @__PURE__ */ Object.freeze(Object.create(null));

/**
 * Returns the error for `open` on a transport that is closed or already open.
 *
 * @param transport The transport's name, as it should appear in the message.
 * @param closed True if the transport is closed, and false if it is already open.
 */
export function cannotOpen(transport: string, closed: boolean): BabelQueueError {
  const error = new BabelQueueError(
    closed ? "closed" : "invalid_option",
    `Cannot open the ${transport} transport: it is ${closed ? "closed" : "already open"}`,
  );
  return Object.defineProperty(error, "isOpenAlready", { value: !closed });
}

/** Recognizes the {@linkcode cannotOpen} error for a transport that is already open. */
export function isOpenAlready(error: unknown): boolean {
  return Object(error).isOpenAlready === true;
}

/**
 * Returns the error for using a transport that is not open.
 *
 * @param doing The action that failed, for instance `publish to 'orders'`.
 * @param transport The transport's name, as it should appear in the message.
 * @param closed True if the transport is closed, and false if it is not open yet.
 */
export function notOpen(doing: string, transport: string, closed: boolean): BabelQueueError {
  return closedError(doing, `the ${transport} transport is ${closed ? "closed" : "not open yet"}`);
}

/**
 * Returns a `closed` error, for a call on a transport or a subscription that is not open.
 *
 * @param doing The action that failed, for instance `receive from 'orders'`.
 * @param why A clause that says what is closed, such as `the subscription is closed`.
 */
export function closedError(doing: string, why: string): BabelQueueError {
  return new BabelQueueError("closed", `Cannot ${doing}: ${why}`);
}

/**
 * Throws if a queue's name is empty.
 *
 * @param queue The name to check.
 * @throws {BabelQueueError} `invalid_option` if the name is empty.
 */
export function assertQueueName(queue: string): void {
  if (queue !== "") return;
  throw new BabelQueueError("invalid_option", "Cannot use a queue with an empty name");
}

/**
 * Throws if any message has a longer delay than the broker supports.
 *
 * @param queue The target queue, for the error message.
 * @param messages The messages to publish. Only their `delayMs` is read.
 * @param delay The transport's support for delayed publishes.
 * @throws {BabelQueueError} `unsupported`, naming the first such delay.
 */
export function refuseDelays(
  queue: string,
  messages: readonly (Outgoing | Pick<Outgoing, "delayMs">)[],
  delay: PublishDelay,
): void {
  const maxDelayMs = longestDelayMs(delay);
  const delayMs = messages.find(({ delayMs = 0 }) => delayMs > maxDelayMs)?.delayMs;
  if (delayMs === undefined) return;
  throw companionRequiredError(queue, explainDelayLimit(delayMs, delay));
}

/**
 * Throws if the broker cannot apply a delay. The error suggests a _companion_, a store that can
 * delay messages in place of the broker, of a kind that suits the transport.
 */
export function assertCanDelay(queue: string, delayMs: number, transport: Transport): void {
  const delaySupport = transport.capabilities.publishDelay;
  if (delayMs <= longestDelayMs(delaySupport)) return;
  throw companionRequiredError(queue, explainDelayLimit(delayMs, delaySupport, transport));
}

/** Returns the error for publishing a cancelable message without a companion to store it. */
export function cancelableUnsupportedError(queue: string, transport: Transport): BabelQueueError {
  return companionRequiredError(
    queue,
    `a cancelable message needs a store to wait in; ${suggestCompanion(transport)}`,
  );
}

function explainDelayLimit(delayMs: number, delay: PublishDelay, transport?: Transport): string {
  const maxDelayMs = longestDelayMs(delay);
  const { why = "the transport as configured cannot delay a message" } = delay.kind === "none"
    ? delay
    : {};
  const hint = "hint" in delay ? `; ${delay.hint}` : "";
  const reason = maxDelayMs === 0
    ? `${why}; the delay is ${delayMs} ms`
    : `delay ${delayMs} ms exceeds the maximum of ${maxDelayMs} ms${hint}`;
  return `for this delay, ${suggestCompanion(transport)}; otherwise ${reason}`;
}

function suggestCompanion(transport: Transport | undefined): string {
  const advice = "use a BabelQueue with the option 'companion', here and in the workers: ";
  if (transport?.forCompanion?.ownCompanion) return advice + "`companion: true`";
  // The only Redis transport without `ownCompanion` is the HTTP one.
  if (transport?.name === "redis") {
    return advice + "`companion: redisHttpCompanion(server)` here, `companion: true` there";
  }
  return advice + "`companion: redisCompanion(url)` or `companion: sqlCompanion(executor)`";
}

function companionRequiredError(queue: string, reason: string): BabelQueueError {
  const error = new BabelQueueError("unsupported", `Cannot publish to '${queue}': ${reason}`);
  return Object.defineProperty(error, "refusesDelay", { value: true });
}

/** Recognizes a {@linkcode companionRequiredError}, even from another copy of this library. */
export function isDelayRefusal(error: unknown): boolean {
  return codeOf(error) === "unsupported" && "refusesDelay" in Object(error);
}

/** Returns the longest delay that a publish can have, or 0 if delays are not supported. */
export function longestDelayMs(delay: PublishDelay): number {
  switch (delay.kind) {
    case "none":
      return 0;
    case "native":
      return delay.maxMs ?? Infinity;
    case "tiers":
      return delay.tiersMs.at(-1) ?? 0;
  }
}

/**
 * Returns the outcome for a message that certainly was not published.
 *
 * @param doing The action that failed, for instance `publish to 'orders'`.
 * @param cause The underlying error.
 * @param why The reason to put in the error message. Defaults to the message of `cause`.
 */
export function failedOutcome(
  doing: string,
  cause: unknown,
  why: string = messageOf(cause),
): PublishOutcome {
  const error = new BabelQueueError("publish_failed", `Cannot ${doing}: ${why}`, { cause });
  return { status: "failed", error };
}

/**
 * Returns the outcome for a message that is too large for the broker ever to accept.
 *
 * @param doing The action that failed, for instance `publish to 'orders'`.
 * @param why A clause that states the message's size and the limit.
 * @param cause The broker's error, if the message was sent.
 */
export function tooLargeOutcome(doing: string, why: string, cause?: unknown): PublishOutcome {
  const error = new BabelQueueError("publish_failed", `Cannot ${doing}: ${why}`, { cause });
  return { status: "failed", error: markRefusal(error, "tooLarge") };
}

/**
 * Returns true if an error comes from {@linkcode tooLargeOutcome}.
 *
 * @param error The error of a publish.
 */
export function isTooLargeError(error: unknown): boolean {
  return refusalOf(error) === "tooLarge";
}

/**
 * Marks an error as the refusal of a full broker. If a retry cannot be published for that reason,
 * the worker keeps the message and runs the next attempt itself.
 *
 * @param error The error to mark.
 * @param isPrecaution True if the transport did not try to publish, because the queue may be full
 *   later. The worker then does not report `writeFailed`. If the worker cannot keep the message, it
 *   asks the transport for the same settlement again.
 * @returns `error`, modified in place.
 */
export function markFull<Refusal extends Error>(
  error: Refusal,
  isPrecaution: boolean = false,
): Refusal {
  return markRefusal(error, isPrecaution ? "nearlyFull" : "full");
}

/** Returns true if {@linkcode markFull} has marked an error or one of its causes. */
export function isFullError(error: unknown): boolean {
  const kind = refusalOf(error);
  return kind === "full" || kind === "nearlyFull";
}

/**
 * Returns the outcome for a message that was sent but not confirmed, so the broker may have it.
 *
 * @param doing The action that was not confirmed, for instance `publish to 'orders'`.
 * @param cause The error that ended the wait for the confirmation.
 * @param why The reason to put in the error message. Defaults to the message of `cause`.
 */
export function uncertainOutcome(
  doing: string,
  cause: unknown,
  why: string = messageOf(cause),
): PublishOutcome {
  const error = new PublishUncertainError(`Cannot confirm a ${doing}: ${why}`, { cause });
  return { status: "uncertain", error };
}

/**
 * Returns the user headers to publish with a message. A message that is republished `from` a
 * delivery inherits that delivery's headers, and its own headers override them. A `verbatim`
 * message keeps the delivery's headers unchanged.
 *
 * @param message The message that is about to be published.
 * @returns The headers, or undefined if the message has neither `headers` nor `from`.
 */
// A retry or a dead letter carries the user's headers along. Contract: G9, G9a.
export function outgoingHeaders(message: Outgoing): HeaderCarrier | undefined {
  const { from, headers, verbatim } = message;
  if (from === undefined) return headers;
  if (verbatim || headers === undefined) return from.headers;
  return sanitizeHeaders({ ...from.headers, ...headers });
}

/**
 * Returns the message to publish for a dead letter, whose body is the settlement's `record`. If
 * that is the original body, the broker's native metadata is copied verbatim too. A message with an
 * unsupported schema version (`gated`) thus keeps that version, and a large message does not grow.
 *
 * @param delivery The delivery that the dead letter replaces.
 * @param settlement The delivery's `deadLetter` settlement.
 */
// Every reader of a gated message's dead letter must also see that version. Contract: G25.
export function outgoingRecord(
  delivery: Delivery,
  { record, reason }: Extract<Settlement, { kind: "deadLetter" }>,
): Outgoing {
  return {
    body: record,
    from: { ...delivery, headers: recordHeaders(delivery.headers) },
    recordOf: delivery.queue,
    ...((reason === "gated" || record === delivery.body) && { verbatim: true }),
  };
}
