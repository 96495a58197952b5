/**
 * Warns of a mark that may hide unfinished work. The mark stays, because a handler that has
 * finished looks the same, and must not run twice.
 *
 * @module
 */

import { codeOf } from "../../core/thrown.ts";
import { type HandlerContext, MessageContext } from "../../runtime/api/context.ts";
import type { WarningCode } from "../../runtime/api/events.ts";

/** The runs that have had their warning. One run can hold claims in several stores. */
const warned: WeakSet<object> = new WeakSet();

/** Warns of a handler that has returned after its abort. */
export function warnOfIgnoredAbort(ctx: HandlerContext): void {
  const message = `Message '${ctx.messageId}' is marked as handled, because its handler returned ` +
    "after ctx.signal aborted, so any work that it skipped will not run again; " +
    "call ctx.signal.throwIfAborted() where the handler stops early or catches errors";
  warn(ctx, "abortIgnored", message);
}

/** Warns of a run that has failed or was aborted after its transaction wrote the plugin's mark. */
export function warnOfFailureAfterMark(ctx: HandlerContext): void {
  const message = `Message '${ctx.messageId}' failed after 'withTransaction' had marked it as ` +
    "handled, so unfinished work after the transaction will not run again; " +
    "give 'idempotent' a store with another 'table'";
  warn(ctx, "workAfterMark", message);
}

/** Warns of two transactions that share one mark. */
export function warnOfSecondTransaction(ctx: HandlerContext): void {
  const message = `Message '${ctx.messageId}' reached 'withTransaction' twice, and only one call ` +
    "can commit; use one transaction, or give each step a store with its own 'table'";
  warn(ctx, "workAfterMark", message);
}

function warn(ctx: HandlerContext, code: WarningCode, message: string): void {
  if (!(ctx instanceof MessageContext)) return;
  const run = ctx["~run"];
  // A cancelled job is meant to skip its work.
  if (warned.has(run) || (run.reason && codeOf(run.reason) === "job_cancelled")) return;
  warned.add(run);
  ctx.emit({ level: "warn", type: "warning", code, message });
}
