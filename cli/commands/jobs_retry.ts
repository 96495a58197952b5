/**
 * The command `jobs retry`, which runs failed jobs again by redriving their dead letters.
 *
 * Job records are kept in the _companion_, a store alongside the broker. If the user has configured
 * none and the broker's own server can host one, `bq` _guesses_ that it is there. This file builds
 * a _plan_, a preview of the retry. `write` shows the plan, asks for confirmation and applies it.
 *
 * @module
 */

import { findJob, planRetryJobs } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import type { Session } from "../setup/session.ts";
import { confirmBrowseForPlan } from "../steps/consent.ts";
import { dryRunOption, rateOption, write, yesOption } from "../steps/writer.ts";
import { examples } from "../terminal/arguments.ts";
import { EXIT, UsageError } from "../terminal/exit.ts";
import { maxOption, receiveOption, whereOption } from "../terminal/selection.ts";

const GUESS_WARNING =
  "No companion store was specified, so bq looked for job records on the broker's own server. If " +
  "the workers store their records elsewhere, bq cannot see whether a job has already completed, " +
  "so a retry by id may run it again. In that case, pass --companion to specify the workers' " +
  "store.";

export function addJobsRetry(jobs: CommandUnknownOpts, session: Session): void {
  jobs.command("retry")
    .description("run failed jobs again, with their failed parts")
    .argument("[id]", "the id of one job")
    .option("--urn <urn>", "only failed jobs with this URN, such as 'exports:*'")
    .option("--queue <queue>", "only failed jobs from this work queue")
    .addOption(whereOption())
    .addOption(maxOption("the maximum number of jobs; a parent and its parts count as one"))
    .addOption(rateOption())
    .addOption(dryRunOption())
    .addOption(yesOption())
    .addOption(receiveOption())
    .addHelpText(
      "after",
      examples(
        "bq jobs retry export-4711",
        "bq jobs retry --urn 'exports:*' --dry-run",
        "bq jobs retry --queue exports --where 'error~timeout' --max 5",
        "bq jobs retry --queue exports --rate 50 --yes",
      ),
    )
    .action(async (id, options) => {
      const { urn, queue, where, max } = options;
      requireSelector({ "the id": id, "--urn": urn, "--queue": queue, "--where": where });
      if (id !== undefined && (where ?? max) !== undefined) {
        throw new UsageError(
          "Cannot retry jobs: a job id cannot be combined with --where or --max",
        );
      }
      // False if no queue was named or configured, and the broker cannot list its queues.
      let knowsQueues = true;
      // Unlike the other job commands, this one reads queues, so the consumer group matters.
      session.readsAsGroup = true;
      await write(session, options, {
        action: "retry",
        async client() {
          // The first call throws if there is no companion. The second connects to the broker.
          await session.companionClient("retry jobs");
          return await session.client();
        },
        async plan(bq) {
          const queueScope = await session.queues();
          knowsQueues = (queue ?? queueScope.queues ?? bq.transport.queues) !== undefined;
          const plan = await planRetryJobs(bq, {
            id,
            urn,
            queue,
            where,
            max,
            ...queueScope,
            ...await confirmBrowseForPlan(session, bq, options.receive ?? options.yes),
          });
          if (!session.guessesCompanion) return plan;
          // A missing record may mean that the guess is wrong, and the record is in another store.
          const hasNoRecord = id === undefined
            ? "noRecord" in plan.skipped
            : await findJob(bq, id, { signal: session.io.signal }) === undefined;
          return hasNoRecord ? { ...plan, warnings: [...plan.warnings, GUESS_WARNING] } : plan;
        },
        onNoMatch(plan) {
          // With an id, or with no known queues, the plan's warnings have already given the reason.
          if (id !== undefined) session.exitCode = EXIT.failed;
          else if (knowsQueues) {
            const listCommand = `${session.name} jobs list --state failed`;
            session.out.note(
              `No matching dead letters in '${plan.queue}'. To list failed jobs: ${listCommand}`,
            );
          }
        },
      });
    });
}

/** Rejects a missing or empty selector, so that an unset shell variable cannot select more jobs. */
function requireSelector(selectors: Readonly<Record<string, string | undefined>>): void {
  if (Object.values(selectors).every((value) => value === undefined)) {
    throw new UsageError("Cannot retry jobs: pass a job id, --urn, --queue or --where");
  }
  for (const [name, value] of Object.entries(selectors)) {
    if (value?.trim() === "") throw new UsageError(`Cannot retry jobs: ${name} is empty`);
  }
}
