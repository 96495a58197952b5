/**
 * The command `erase`, which removes one customer's data from the queues, the outbox and the
 * _companion_, the store in which workers keep timers and jobs.
 *
 * Like every change, it shows a plan and asks for confirmation. Unlike the others, it is applied
 * even if the plan is empty, because only the erasure's last search shows that nothing is left.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import {
  type ErasurePlan,
  type ErasureReport,
  type ErasureSummary,
  hasCompanion,
  planErase,
} from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import type { Session } from "../setup/session.ts";
import { confirm, confirmBrowse } from "../steps/consent.ts";
import { reportDryRun, reportErasure, showErasurePlan } from "../steps/erasure_output.ts";
import { withProgress } from "../steps/progress.ts";
import { checkCanAsk, dryRunOption, yesOption } from "../steps/writer.ts";
import { examples } from "../terminal/arguments.ts";
import { UsageError } from "../terminal/exit.ts";
import { receiveOption, whereOption } from "../terminal/selection.ts";
import { shellWord } from "../text/shell.ts";

const NAME_THE_COMPANION = "Pass --companion or set BQ_COMPANION. If the workers have no " +
  "companion, set 'options: { companion: false }' in bq.config.ts.";

const FILTER_TERM = /^-?(?:data\..*|urn)[:=~]/;

export function addErase(program: CommandUnknownOpts, session: Session): void {
  const filterHelp = `the customer's exact id, such as ${shellWord("data.customer=4711")}`;
  program.command("erase")
    .description("remove one customer's messages, timers, schedules, jobs and outbox rows")
    .argument("[queues...]", "default: the config's queues, or all that the broker lists")
    .addOption(whereOption(filterHelp).makeOptionMandatory())
    .addOption(dryRunOption())
    .addOption(yesOption())
    .addOption(receiveOption())
    .addHelpText(
      "after",
      examples(
        "bq erase --where 'data.customer=4711'",
        "bq erase mail exports --where 'data.customer=4711' --dry-run",
      ),
    )
    .action(async (names, options) => {
      checkCanAsk(session, options);
      const { where, yes, dryRun } = options;
      const { signal } = session.io;
      await refuseTermAsQueue(session, names);
      const outbox = await session.outbox();
      const { queues } = await session.queues(names);
      // The companion is never guessed, because a wrong one is empty and would look erased.
      const bq = await session.client();
      await confirmBrowse(session, bq, options.receive ?? yes);
      const plan = await withProgress(session, (showProgress) =>
        planErase(bq, {
          where,
          queues,
          outbox,
          signal,
          onProgress: ({ examined }) => showProgress(examined),
        }));
      signal.throwIfAborted();

      const proposal = {
        plan: explainMissingCompanion(session, bq, plan),
        where,
        queues,
        dryRun: dryRun ?? false,
        asks: !yes && !dryRun,
      };
      showErasurePlan(session, bq, proposal);
      if (dryRun) return reportDryRun(session, proposal);
      if (!yes) await confirm(session, "Erase this customer's data permanently?");
      const report = await applyWithProgress(session, plan);
      reportErasure(session, proposal, explainMissingCompanion(session, bq, report));
    });
}

/** Without quotes, a filter's later terms become queues, and its first matches other customers. */
async function refuseTermAsQueue(session: Session, names: readonly string[]): Promise<void> {
  const { queues: configured = [] } = await session.queues();
  const term = names.find((name) => FILTER_TERM.test(name) && !configured.includes(name));
  if (term === undefined) return;
  throw new UsageError(
    `Cannot erase: the queue '${term}' looks like a term of the filter. Put the whole filter in ` +
      "quotes. If it is a queue, add it to 'queues' in bq.config.ts.",
  );
}

function applyWithProgress(session: Session, plan: ErasurePlan): Promise<ErasureReport> {
  return withProgress(session, (showProgress) =>
    plan.apply({
      signal: session.io.signal,
      onProgress: ({ done, examined }) => {
        // A bar would stand still during the searches before and after the removals, so those
        // show the number of examined items instead.
        const isRemoving = done > 0 && done < plan.count;
        return isRemoving ? showProgress(done, plan.count) : showProgress(examined);
      },
    }));
}

/**
 * `planErase` cannot tell a forgotten companion from none, so it always reports a gap without one.
 * This removes that gap if the config rules a companion out, and otherwise names the settings.
 */
function explainMissingCompanion<Summary extends ErasureSummary>(
  { rulesOutCompanion }: Session,
  bq: BabelQueue,
  summary: Summary,
): Summary {
  if (hasCompanion(bq)) return summary;
  const gaps = summary.gaps.flatMap((gap) => {
    // Without a companion, the only gap at "the companion" is the one that says it is missing.
    if (gap.place !== "the companion") return [gap];
    return rulesOutCompanion ? [] : [{ ...gap, nextStep: NAME_THE_COMPANION }];
  });
  return { ...summary, gaps };
}
