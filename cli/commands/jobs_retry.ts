/**
 * The command `jobs retry`.
 *
 * @module
 */

import { findJob, planRetryJobs } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import type { Session } from "../setup/session.ts";
import { mayPlan } from "../steps/consent.ts";
import { dryRunOption, rateOption, write, yesOption } from "../steps/writer.ts";
import { examples } from "../terminal/arguments.ts";
import { EXIT, UsageError } from "../terminal/exit.ts";
import { maxOption, receiveOption, whereOption } from "../terminal/selection.ts";

const GUESSED =
  "No companion was named, so bq has looked for records on the broker's own server. If the workers keep " +
  "them elsewhere, pass --companion: without it, a retry by id can repeat a job that is done.";

/** Adds the command to `jobs`. */
export function addJobsRetry(jobs: CommandUnknownOpts, session: Session): void {
  jobs.command("retry")
    .description("run failed jobs again, with their failed parts")
    .argument("[id]", "the id of one job")
    .option("--urn <urn>", "the failed jobs with this URN, such as 'exports:*'")
    .option("--queue <queue>", "the failed jobs of this work queue")
    .addOption(whereOption())
    .addOption(maxOption("the maximum number of jobs; a parent with its parts counts as one"))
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
      checkSelection({ "the id": id, "--urn": urn, "--queue": queue, "--where": where });
      if (id !== undefined && (where ?? max) !== undefined) {
        throw new UsageError("Cannot retry jobs: an id names one job, so omit --where and --max");
      }
      let knowsQueues = true;
      // Unlike the other commands for jobs, it reads the broker.
      session.readsAsGroup = true;
      await write(session, options, {
        action: "retry",
        async client() {
          await session.companionClient("retry jobs");
          return await session.client();
        },
        async plan(bq) {
          const allowed = await session.queues();
          knowsQueues = (queue ?? allowed.queues ?? bq.transport.queues) !== undefined;
          const plan = await planRetryJobs(bq, {
            id,
            urn,
            queue,
            where,
            max,
            ...allowed,
            ...await mayPlan(session, bq, options.receive ?? options.yes),
          });
          if (!session.guessesCompanion) return plan;
          const lacksRecord = id === undefined
            ? "noRecord" in plan.skipped
            : await findJob(bq, id, { signal: session.io.signal }) === undefined;
          return lacksRecord ? { ...plan, warnings: [...plan.warnings, GUESSED] } : plan;
        },
        onNoMatch(plan) {
          // For an id, and where the broker lists no queues, the warnings of the plan have said why.
          if (id !== undefined) session.exitCode = EXIT.failed;
          else if (knowsQueues) {
            const list = `${session.name} jobs list --state failed`;
            session.out.note(
              `No dead letter matches in '${plan.queue}'. To see the failed jobs: ${list}`,
            );
          }
        },
      });
    });
}

/** An unset variable of a script must not select more jobs. */
function checkSelection(selection: Readonly<Record<string, string | undefined>>): void {
  if (Object.values(selection).every((value) => value === undefined)) {
    throw new UsageError("Cannot retry jobs: give an id, --urn, --queue or --where");
  }
  for (const [name, value] of Object.entries(selection)) {
    if (value?.trim() === "") throw new UsageError(`Cannot retry jobs: ${name} is empty`);
  }
}
