/**
 * Reports the outcome of a _plan_, the previewed change to a queue (see `writer.ts`). It prints
 * what was changed, explains how to finish an incomplete run, and sets the exit code.
 *
 * @module
 */

import type { Plan, Report } from "@bq/core/operations";
import type { ExportFile } from "../files/export_file.ts";
import type { Session } from "../setup/session.ts";
import { EXIT, exitCodeOf } from "../terminal/exit.ts";
import { counted, number } from "../text/words.ts";
import { planJson, type Proposal, VERBS } from "./show_plan.ts";

/** The values of `--max` and `--skip`. */
export interface Range {
  readonly max?: number | undefined;
  readonly skip?: number | undefined;
}

export function skipsAny({ skipped }: Plan): boolean {
  return Object.values(skipped).some((count) => count > 0);
}

/** Reports a dry run, or a plan that has no messages to change. */
export function reportNoChange(session: Session, proposal: Proposal): void {
  const { out } = session;
  const { plan, dryRun } = proposal;
  if (out.json) {
    out.jsonLine({
      ...planJson(session, proposal),
      done: 0,
      failed: 0,
      missing: 0,
      stopped: false,
      error: null,
    });
  } else if (dryRun) out.note(session.reassurance("Dry run: nothing was changed."));
  else out.line(session.reassurance("Nothing was changed."));
  // The command selected messages, but could change none of them.
  if (skipsAny(plan) && !dryRun) session.exitCode = EXIT.failed;
}

/** Reports the result of applying a plan. `file` is the backup that `--keep` names. */
export function reportChange(
  session: Session,
  proposal: Proposal,
  report: Report,
  range: Range,
  file: ExportFile | undefined,
): void {
  const { out } = session;
  const { plan, action, noun } = proposal;
  const { done, failed, stopped, error, missing = 0 } = report;
  const errorMessage = error === undefined ? null : out.redact(error.message);
  const summary = `${VERBS[action].past} ${number(done)} of ${counted(plan.count, noun)}` +
    (failed > 0 ? `; ${number(failed)} failed.` : ".");
  if (out.json) {
    out.jsonLine({
      ...planJson(session, proposal),
      done,
      failed,
      missing,
      stopped,
      error: errorMessage,
    });
  } else out.line(summary);
  if (errorMessage !== null) out.problem("error", errorMessage);
  if (stopped || error !== undefined || failed > 0) {
    const reassurance = session.reassurance("Nothing was lost.");
    out.note(`${stopped ? "Interrupted. " : ""}${reassurance} ${resumeHint(report, range)}`);
    if (error !== undefined && action !== "drop") {
      out.note("If you run the command again, the last batch may be delivered twice.");
    }
  } else if (missing > 0) {
    const explanation = whyMissing(proposal);
    out.note(
      `${
        counted(missing, noun)
      } in the plan ${explanation}. Run the command again to see what is left.`,
    );
  }
  // Messages are saved before they are removed, so the file can get ahead of the removals.
  if (file !== undefined && file.added > done) {
    out.note(
      `'${file.name}' also contains ${counted(file.added - done)} that this run did not remove, ` +
        "so importing it can create duplicates.",
    );
  }
  session.exitCode = chooseExitCode(report, skipsAny(plan) || missing > 0);
}

/** Explains why planned messages were no longer found when the plan was applied. */
function whyMissing({ plan, action }: Proposal): string {
  if (plan.timers) return "had been released, cancelled or replaced in the meantime";
  if (action === "retry") {
    return "had changed in the meantime, or another operator is holding their dead letters";
  }
  return "had already left the queue, or may be held by a worker or another operator";
}

/**
 * Explains how to finish a run that stopped early. Repeating the same `--max` would change more
 * messages than the user intended, so the hint lowers it.
 */
function resumeHint({ done, total, skip }: Report, { max, skip: initialSkip = 0 }: Range): string {
  // An import resumes at a position in its file, so only its report has `skip`: that position.
  const remaining = total - (skip === undefined ? done : skip - initialSkip);
  if (remaining === 0) return "The plan has no messages left to send.";
  // `total` exceeds `max` only in a job retry, whose plan also includes each job's child jobs. The
  // report does not say how many parent jobs remain, so no new `--max` can be suggested.
  if (max !== undefined && total > max && remaining < total) {
    return "To continue, run the command again. --max then counts from zero, so the two runs " +
      "together may exceed it. Check the new plan before you confirm it.";
  }
  const flags = [skip && `--skip ${skip}`, max && remaining < total && `--max ${remaining}`].filter(
    Boolean,
  );
  return flags.length === 0
    ? "To continue, run the command again."
    : `To continue, run the command with ${flags.join(" ")}.`;
}

function chooseExitCode(
  { done, failed, stopped, error }: Report,
  hasSkippedOrMissing: boolean,
): number {
  if (stopped) return EXIT.interrupted;
  if (failed === 0 && error === undefined) return hasSkippedOrMissing ? EXIT.partly : EXIT.done;
  if (done > 0) return EXIT.partly;
  return exitCodeOf(error) === EXIT.unreachable ? EXIT.unreachable : EXIT.failed;
}
