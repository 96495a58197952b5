/**
 * Warns when a message is _marked_ (recorded as handled) although some work may be unfinished. The
 * mark is kept, because a handler that did finish looks the same, and must not run twice.
 *
 * @module
 */

import { codeOf } from "../../core/thrown.ts";
import { type HandlerContext, isWorkerContext } from "../../runtime/api/context.ts";

/** The handler runs that have already warned. Each warns once, even if it uses several stores. */
const warnedRuns: WeakSet<object> = new WeakSet();

/** Warns that a run was aborted after its transaction had written the plugin's mark. */
export function warnOfFailureAfterMark(ctx: HandlerContext): void {
  const message = `Message '${ctx.messageId}' was aborted after 'withTransaction' marked it as ` +
    "handled. The 'idempotent' plugin uses the same mark, so unfinished work after the " +
    "transaction will not be retried. To have such work retried, give the plugin its own store, " +
    "with a different 'table' than the store of 'withTransaction'";
  if (!isWorkerContext(ctx)) return;
  const run = ctx["~run"];
  // `run.reason` is why the run was aborted. A cancelled job is meant to skip its work.
  if (warnedRuns.has(run) || (run.reason && codeOf(run.reason) === "job_cancelled")) return;
  warnedRuns.add(run);
  ctx.emit({ level: "warn", type: "warning", code: "workAfterMark", message });
}
