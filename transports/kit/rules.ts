/**
 * The rules that every transport shares: it opens once, refuses what cannot be done, and
 * reports the result of a publish.
 *
 * @module
 */

import { BabelQueueError, PublishUncertainError } from "../../core/errors.ts";
import { type HeaderCarrier, recordHeaders, sanitizeHeaders } from "../../core/headers.ts";
import { codeOf, messageOf } from "../../core/thrown.ts";
import type {
  Delivery,
  Outgoing,
  PublishDelay,
  PublishOutcome,
  Settlement,
  Transport,
} from "./transport.ts";

/** The headers of a message that has none, frozen and without a prototype. */
export const NO_HEADERS: HeaderCarrier = /* @__PURE__ */ Object.freeze(Object.create(null));

/**
 * Returns the error for `open` on a transport that is closed or already open.
 *
 * @param transport Its name, as it is written in a sentence.
 * @param closed True if it is closed; else it is open already.
 */
export function cannotOpen(transport: string, closed: boolean): BabelQueueError {
  const error = new BabelQueueError(
    closed ? "closed" : "invalid_option",
    `Cannot open the ${transport} transport: it is ${closed ? "closed" : "open already"}`,
  );
  return Object.defineProperty(error, "isOpenAlready", { value: !closed });
}

/** Returns true for the error of {@linkcode cannotOpen} about a transport that is open. */
export function isOpenAlready(error: unknown): boolean {
  return Object(error).isOpenAlready === true;
}

/**
 * The error of a transport that is used while it is not open.
 *
 * @param doing The action that failed, for instance `publish to 'orders'`.
 * @param transport Its name, as it is written in a sentence.
 * @param closed True if it is closed; else it is not open yet.
 */
export function notOpen(doing: string, transport: string, closed: boolean): BabelQueueError {
  return closedError(doing, `the ${transport} transport is ${closed ? "closed" : "not open yet"}`);
}

/**
 * Returns the error for a call on a transport that is closed or not yet open.
 *
 * @param doing The action that failed, for instance `receive from 'orders'`.
 * @param why What is closed, as a sentence.
 */
export function closedError(doing: string, why: string): BabelQueueError {
  return new BabelQueueError("closed", `Cannot ${doing}: ${why}`);
}

/**
 * Refuses a queue without a name.
 *
 * @param queue The name.
 * @throws {BabelQueueError} `invalid_option` when it is empty.
 */
export function assertQueueName(queue: string): void {
  if (queue !== "") return;
  throw new BabelQueueError("invalid_option", "Cannot use a queue with an empty name");
}

/**
 * Refuses messages whose delay is above the broker's maximum.
 *
 * @param queue Where they are published to.
 * @param messages The messages.
 * @param delay How a publish can be delayed.
 * @param explain Says why no delay is possible. Deprecated: use `why` of `delay`.
 * @throws {BabelQueueError} `unsupported`, naming the first such delay.
 */
export function refuseDelays(
  queue: string,
  messages: readonly (Outgoing | Pick<Outgoing, "delayMs">)[],
  delay: PublishDelay,
  explain?: (delayMs: number) => string,
): void {
  const longestMs = longestDelayMs(delay);
  const delayMs = messages.find(({ delayMs = 0 }) => delayMs > longestMs)?.delayMs;
  if (delayMs === undefined) return;
  const own = longestMs === 0 ? explain?.(delayMs) : undefined;
  throw delayRefusal(queue, own ?? delayAdvice(delayMs, delay));
}

/** Refuses a delay that needs a companion, and advises the one that fits the transport. */
export function assertCanDelay(queue: string, delayMs: number, transport: Transport): void {
  const delay = transport.capabilities.publishDelay;
  if (delayMs <= longestDelayMs(delay)) return;
  throw delayRefusal(queue, delayAdvice(delayMs, delay, transport));
}

/** The error of a cancelable message without a companion. */
export function cancelableRefusal(queue: string, transport: Transport): BabelQueueError {
  return delayRefusal(queue, `the message is cancelable; ${companionAdvice(transport)}`);
}

function delayAdvice(delayMs: number, delay: PublishDelay, transport?: Transport): string {
  const longestMs = longestDelayMs(delay);
  const { why = "the transport as configured cannot delay a message" } = delay.kind === "none"
    ? delay
    : {};
  const hint = "hint" in delay ? `; ${delay.hint}` : "";
  const reason = longestMs === 0
    ? `${why}; the delay is ${delayMs} ms`
    : `delay ${delayMs} ms exceeds the maximum of ${longestMs} ms${hint}`;
  return `for this delay, ${companionAdvice(transport)}; otherwise ${reason}`;
}

function companionAdvice(transport: Transport | undefined): string {
  const advice = "use a BabelQueue with the option 'companion', here and in the workers: ";
  if (transport?.forCompanion?.ownCompanion) return advice + "`companion: true`";
  // Only over HTTP does Redis have no companion of its own.
  if (transport?.name === "redis") {
    return advice + "`companion: redisHttpCompanion(server)` here, `companion: true` there";
  }
  return advice + "`companion: redisCompanion(url)` or `companion: sqlCompanion(executor)`";
}

/** The error of a publish that needs a companion. */
function delayRefusal(queue: string, reason: string): BabelQueueError {
  const error = new BabelQueueError("unsupported", `Cannot publish to '${queue}': ${reason}`);
  return Object.defineProperty(error, "refusesDelay", { value: true });
}

/** Returns true for an error of {@linkcode delayRefusal}, also one of another copy of this library. */
export function isDelayRefusal(error: unknown): boolean {
  return codeOf(error) === "unsupported" && "refusesDelay" in Object(error);
}

/**
 * The longest delay of a publish, in milliseconds; 0 when there can be none.
 *
 * @param delay How a publish can be delayed.
 */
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
 * The outcome of a message that the broker does not have.
 *
 * @param doing The action that failed, for instance `publish to 'orders'`.
 * @param cause What was thrown.
 * @param why The reason in words; by default the cause's.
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
 * The outcome of a message that the broker can never take because of its size.
 *
 * @param doing The action that failed, for instance `publish to 'orders'`.
 * @param why The size and the limit in words.
 * @param cause The refusal of the broker, if it was asked.
 */
export function tooLargeOutcome(doing: string, why: string, cause?: unknown): PublishOutcome {
  const error = new BabelQueueError("publish_failed", `Cannot ${doing}: ${why}`, { cause });
  return { status: "failed", error: Object.assign(error, { tooLarge: true }) };
}

/**
 * Returns true for the error of a {@linkcode tooLargeOutcome}.
 *
 * @param error The error of a publish.
 */
export function isTooLargeError(error: unknown): boolean {
  return Object(error).tooLarge === true;
}

/**
 * Marks an error as the broker's refusal of a write for lack of room. When it is the cause of a failed retry, the
 * worker keeps the message and makes the next attempt itself.
 *
 * @param error The refusal.
 * @param isPrecaution True when the transport has not tried the write, because room may be short later. The worker then
 *   reports no `writeFailed`. If it cannot keep the message, it sends the same settlement again.
 * @returns The same error.
 */
export function markFull<Refusal extends Error>(
  error: Refusal,
  isPrecaution: boolean = false,
): Refusal {
  if (isPrecaution) Object.defineProperty(error, "isPrecaution", { value: true });
  return Object.defineProperty(error, "lacksRoom", { value: true });
}

/** A chain of causes may be a circle, so no more of them are read. */
const MAX_CAUSES = 8;

/** Returns true when an error, or one of its causes, has the mark of {@linkcode markFull}. */
export function isFullError(error: unknown): boolean {
  return hasMark(error, "lacksRoom");
}

/** Returns true when an error, or one of its causes, is a precaution by {@linkcode markFull}. */
export function isPrecaution(error: unknown): boolean {
  return hasMark(error, "isPrecaution");
}

function hasMark(error: unknown, mark: string): boolean {
  for (let depth = 0; error !== undefined && depth < MAX_CAUSES; depth++) {
    if (Object(error)[mark] === true) return true;
    error = Object(error).cause;
  }
  return false;
}

/**
 * The outcome of a message that was sent but not confirmed.
 *
 * @param doing What cannot be confirmed, for instance `publish to 'orders'`.
 * @param cause What ended the wait.
 * @param why The reason in words; by default the cause's.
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
 * Returns the user's headers to send. The message's own headers override those of the delivery that
 * it continues. A verbatim message keeps the received headers unchanged.
 *
 * @param message The message.
 * @returns The headers; undefined when it has none and continues nothing.
 */
// Contract: G9, G9a.
export function outgoingHeaders(message: Outgoing): HeaderCarrier | undefined {
  const { from, headers, verbatim } = message;
  if (from === undefined) return headers;
  if (verbatim || headers === undefined) return from.headers;
  return sanitizeHeaders({ ...from.headers, ...headers });
}

/**
 * Returns the message to publish for a dead letter. An unchanged body keeps its native metadata: a
 * gated message keeps its version, and a large one its size.
 *
 * @param delivery The message that the dead letter replaces.
 * @param settlement Its settlement.
 */
// Contract: G25.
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
