/**
 * Reports what a command has changed, says how to finish the rest, and sets the exit code.
 *
 * @module
 */

import type { Plan, Report } from "@bq/core/operations";
import type { ExportFile } from "../files/export_file.ts";
import type { Session } from "../setup/session.ts";
import { EXIT, exitCodeOf } from "../terminal/exit.ts";
import { counted, number } from "../text/words.ts";
import { planValue, type Proposal, VERBS } from "./show_plan.ts";

/** The values of `--max` and `--skip`. */
export interface Range {
  readonly max?: number | undefined;
  readonly skip?: number | undefined;
}

/** Returns true if the plan leaves a message that the command has selected. */
export function skipsAny({ skipped }: Plan): boolean {
  return Object.values(skipped).some((count) => count > 0);
}

/** Reports a dry run, or a plan without a message. */
export function reportNoChange(session: Session, proposal: Proposal): void {
  const { out } = session;
  const { plan, dryRun } = proposal;
  if (out.json) {
    out.value({
      ...planValue(session, proposal),
      done: 0,
      failed: 0,
      missing: 0,
      stopped: false,
      error: null,
    });
  } else if (dryRun) out.note("Dry run: nothing was changed.");
  else out.line("Nothing was changed.");
  if (skipsAny(plan) && !dryRun) session.exitCode = EXIT.failed;
}

/** Reports a plan that was applied. `keep` is the file of `--keep`. */
export function reportChange(
  session: Session,
  proposal: Proposal,
  report: Report,
  range: Range,
  keep: ExportFile | undefined,
): void {
  const { out } = session;
  const { plan, action, noun } = proposal;
  const { done, failed, stopped, error, missing = 0 } = report;
  const why = error === undefined ? null : out.redact(error.message);
  const result = `${VERBS[action].past} ${number(done)} of ${counted(plan.count, noun)}` +
    (failed > 0 ? `; ${number(failed)} failed.` : ".");
  if (out.json) {
    out.value({ ...planValue(session, proposal), done, failed, missing, stopped, error: why });
  } else out.line(result);
  if (why !== null) out.problem("error", why);
  if (stopped || error !== undefined || failed > 0) {
    out.note(`${stopped ? "Interrupted. " : ""}Nothing is lost. ${restOf(report, range)}`);
    if (error !== undefined && action !== "drop") out.note("The last batch may then arrive twice.");
  } else if (missing > 0) {
    const fate = fateOfMissing(proposal);
    out.note(
      `${counted(missing, noun)} of the plan ${fate}. Run the command again to see what is left.`,
    );
  }
  if (keep !== undefined && keep.added > done) {
    out.note(
      `'${keep.name}' also holds ${counted(keep.added - done)} that this run has not removed, ` +
        "so importing it can create duplicates.",
    );
  }
  session.exitCode = exitCodeOfReport(report, skipsAny(plan) || missing > 0);
}

function fateOfMissing({ plan, action }: Proposal): string {
  if (plan.timers) return "had been released, cancelled or replaced meanwhile";
  if (action === "retry") {
    return "had changed meanwhile, or another operator holds their dead letters";
  }
  return "had left the queue meanwhile, or a worker or another operator holds them";
}

/** Says how to finish a run that ended early. The same `--max` would touch more than was meant. */
function restOf({ done, total, skip }: Report, { max, skip: skipped = 0 }: Range): string {
  const rest = total - (skip === undefined ? done : skip - skipped);
  if (rest === 0) return "No message of the plan is left to send.";
  // Only a retry exceeds its `max`, by the parts of its jobs. Its report does not say how many parents are left.
  if (max !== undefined && total > max && rest < total) {
    return "For the rest, run the command again and check its plan: --max starts counting again.";
  }
  const changes = [skip && `--skip ${skip}`, max && rest < total && `--max ${rest}`].filter(
    Boolean,
  );
  return changes.length === 0
    ? "Run the command again for the rest."
    : `For the rest, run the command with ${changes.join(" ")}.`;
}

function exitCodeOfReport({ done, failed, stopped, error }: Report, skipped: boolean): number {
  if (stopped) return EXIT.interrupted;
  if (failed === 0 && error === undefined) return skipped ? EXIT.partly : EXIT.done;
  if (done > 0) return EXIT.partly;
  return exitCodeOf(error) === EXIT.unreachable ? EXIT.unreachable : EXIT.failed;
}
