/**
 * Handles _doubtful marks_. A handler that has read `ctx.signal`, and returns after the abort, may
 * have stopped early or may have finished late. Skipping its retry could lose work, and running it
 * could repeat work, so an operator decides:
 *
 * 1. The handler's mark names the reserved consumer `MAY_BE_UNFINISHED`.
 * 2. The next delivery is dead-lettered, and changes the mark to a reserved consumer that is
 *    derived from that message. Other duplicates are dead-lettered too, and leave the mark alone.
 * 3. A redrive, which is the same message on its first attempt, removes the mark and runs. An exact
 *    copy of that message cannot be told from a redrive.
 *
 * A _mark_ is the store's record that a key was handled. Its _consumer_ is a number that says who
 * made it (see `identity.ts`). Stores hold the reserved numbers, so never change them.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import { type HandlerContext, isWorkerContext } from "../../runtime/api/context.ts";
import { hashOf, type Identity, isOwnMark } from "./identity.ts";

/** The consumer of a doubtful mark for which no message has been dead-lettered yet. */
export const MAY_BE_UNFINISHED = 100_000_000;
/** How many of the numbers that follow `MAY_BE_UNFINISHED` stand for a dead letter. */
const DEAD_LETTER_CONSUMERS = 9_999;

/** Call this when the handler has returned. A cancelled job is meant to skip its work. */
export function mayHaveStoppedEarly(ctx: HandlerContext): boolean {
  if (!isWorkerContext(ctx)) return false;
  const { reason, wasSignalRead, isCancelled } = ctx["~run"];
  return reason !== undefined && wasSignalRead && !isCancelled;
}

/** Returns true if a mark with the consumer `markedBy` is doubtful. */
export function isDoubtful(markedBy: number, identity: Identity): boolean {
  const isReserved = markedBy >= MAY_BE_UNFINISHED &&
    markedBy <= MAY_BE_UNFINISHED + DEAD_LETTER_CONSUMERS;
  // A message's own consumer may happen to be a reserved number. Its mark is then an ordinary one.
  return isReserved && !isOwnMark(markedBy, identity);
}

/** Returns the consumer of a mark that waits for the redrive of this message. */
export function deadLetterConsumerOf(ctx: HandlerContext): number {
  const hash = hashOf(`${ctx.messageId}\n${ctx.envelope?.meta?.created_at}`);
  return MAY_BE_UNFINISHED + 1 + hash % DEAD_LETTER_CONSUMERS;
}

export function isAwaitedRedrive(ctx: HandlerContext, markedBy: number): boolean {
  return ctx.attempt === 1 && markedBy === deadLetterConsumerOf(ctx);
}

/** Returns the error that dead-letters a message whose mark is doubtful. */
export function doubtfulMarkError(ctx: HandlerContext, markedBy: number): NonRetriableError {
  const cure = markedBy === MAY_BE_UNFINISHED
    ? "If work is missing, redrive this dead letter; otherwise drop it"
    : "An earlier dead letter stands for that work. If work is missing, redrive that one, or " +
      "call the idempotency store's forget() and redrive this one";
  return new NonRetriableError(
    `Cannot tell whether message '${ctx.messageId}' was handled: a handler read ctx.signal and ` +
      `returned after it had aborted, so it may have stopped early. ${cure}. To have such an ` +
      "attempt retried, call ctx.signal.throwIfAborted() where work is left",
  );
}
