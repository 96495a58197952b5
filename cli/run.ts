/**
 * Parses a command line, runs its command, and turns the outcome into an exit code.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import { Command, CommanderError, type CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples, positive } from "./terminal/arguments.ts";
import { addChecks } from "./commands/checks.ts";
import { addCompletion } from "./commands/completion.ts";
import { addDlqLook } from "./commands/dlq_look.ts";
import { addDlqWrite } from "./commands/dlq_write.ts";
import { addJobs } from "./commands/jobs.ts";
import { addLook } from "./commands/look.ts";
import { addPauses } from "./commands/pauses.ts";
import { addPublish } from "./commands/publish.ts";
import { addSchedules } from "./commands/schedules.ts";
import { addServe } from "./commands/serve.ts";
import { addTimers } from "./commands/timers.ts";
import { addTrace } from "./commands/trace.ts";
import { addTransfer } from "./commands/transfer.ts";
import { addWorkers } from "./commands/workers.ts";
import { Declined } from "./steps/consent.ts";
import { addContracts } from "./contracts/commands.ts";
import { codeOf, EXIT, exitCodeOf } from "./terminal/exit.ts";
import type { Io } from "./terminal/io.ts";
import { secretsOf } from "./text/secrets.ts";
import { FilterUsageError } from "./terminal/selection.ts";
import { checkShellSlips } from "./steps/shell_slips.ts";
import { Session } from "./setup/session.ts";
import { VERSION } from "./setup/version.ts";

const EXIT_CODES = `
Exit codes:
  0 done, 1 failed, 2 usage, 3 partly done, 4 broker or companion unreachable, 130 interrupted`;

/** `bq` where the help shows a command line. A line break may follow it. */
const COMMAND_IN_HELP = /\bbq(?=\s+[a-z])/g;
/** The library's refusals of a delay and of an imported timer. They know nothing of the command's flags. */
const NEEDS_COMPANION = /with the option 'companion'|name the companion of the workers/;

/**
 * Runs one command of `bq`.
 *
 * @param args The command line, without the program's name.
 * @param io Streams, environment, folder and the signal of Ctrl-C.
 * @returns The exit code. It does not reject.
 */
export async function run(args: readonly string[], io: Io): Promise<number> {
  const session = new Session(io);
  // A URL in the wrong place is quoted by the error that says so.
  for (const secret of args.filter((arg) => arg.includes("://")).flatMap(secretsOf)) {
    session.out.secrets.add(secret);
  }
  try {
    await programOf(session, args).parseAsync(args, { from: "user" });
    await session.out.flush();
    return session.exitCode;
  } catch (error) {
    return await report(error, session);
  } finally {
    await session.close();
  }
}

function programOf(session: Session, args: readonly string[]): CommandUnknownOpts {
  const { out, io, name } = session;
  const renamed = (help: string): string => help.replace(COMMAND_IN_HELP, name);
  const notes = (text: string): void =>
    text.trimEnd().split("\n").forEach((line) => out.note(line));
  const program = new Command(name)
    .description("Inspect BabelQueue queues and manage dead letters, on seven brokers.")
    .version(VERSION)
    .option("--url <url>", "the broker; or set BQ_URL, or write bq.config.ts")
    .option("--companion <url>", "the store of timers, workers and pauses; or set BQ_COMPANION")
    .option("--label <name[:colour]>", "a name for the broker in plans and pages; or set BQ_LABEL")
    .option("--config <file>", "the config file (default: ./bq.config.ts)")
    .option("--json", "print JSON; a list has one value per line")
    .option("--timeout <seconds>", "the connection timeout", positive, session.options.timeout)
    .exitOverride()
    .showHelpAfterError("Add --help to see options and examples.")
    .configureHelp({ showGlobalOptions: true })
    .configureOutput({
      writeOut: (text) => out.text(renamed(text).replace(/\n$/, "")),
      writeErr: (text) => notes(renamed(text)),
      // It quotes what it does not understand, which may be a URL of any form.
      outputError: (text): void =>
        notes(out.redact(withWholeName(text, program)).replace(/:\/\/[^\s']+/g, "://…")),
      getOutHelpWidth: () => io.stdout.columns || 100,
      getOutHasColors: () => false,
      getErrHasColors: () => false,
    })
    .addHelpText(
      "after",
      examples(
        "export BQ_URL=redis://127.0.0.1:6379",
        "bq stats",
        "bq dlq groups orders.dlq",
        "bq dlq redrive orders.dlq --where 'data.shop:7'",
      ) + `\n${EXIT_CODES}`,
    );
  program.hook("preAction", (_, command) => {
    checkShellSlips(session, command, args);
    session.options = program.opts();
    session.readsAsGroup =
      !["timers", "schedules", "jobs"].includes(command.parent?.name() ?? "") &&
      !["publish", "workers", "pause", "resume"].includes(
        command.name(),
      );
    out.json = program.opts().json ?? false;
  });
  addLook(program, session);
  addTrace(program, session);
  addPublish(program, session);
  const dlq = program.command("dlq")
    .description("group, list, show, redrive, drop and edit dead letters")
    .addHelpText("after", examples("bq dlq groups orders.dlq", "bq dlq redrive --help"));
  addDlqLook(dlq, session);
  addDlqWrite(dlq, session);
  addTransfer(program, session);
  addWorkers(program, session);
  addTimers(program, session);
  addSchedules(program, session);
  addJobs(program, session);
  addPauses(program, session);
  addContracts(program, session);
  addChecks(program, session);
  addServe(program, session);
  addCompletion(program, session);
  return program;
}

/** Commander suggests only the commands of one level, so it would answer `redrive` with `serve`. */
function withWholeName(error: string, program: CommandUnknownOpts): string {
  const [line, typed] = /^error: unknown command '(.*)'/.exec(error) ?? [];
  // Inside a group, the commands of another group would act on something else.
  if (typed !== program.args[0]) return error;
  const names = program.commands
    .filter(({ commands }) => commands.some((command) => command.name() === typed))
    .map((group) => `${group.name()} ${typed}`);
  return names.length === 0 ? error : `${line}\n(Did you mean ${names.join(" or ")}?)`;
}

async function report(error: unknown, { out, io }: Session): Promise<number> {
  await out.flush().catch(() => {});
  if (error instanceof CommanderError) return error.exitCode === 0 ? EXIT.done : EXIT.usage;
  if (io.signal.aborted && codeOf(error) !== "publish_uncertain") {
    out.note("Interrupted. Nothing was changed.");
    return EXIT.interrupted;
  }
  if (error instanceof Declined) out.note(error.message);
  else out.problem("error", messageOf(error));
  if (NEEDS_COMPANION.test(messageOf(error))) {
    out.note("To name the workers' companion, pass --companion or set BQ_COMPANION.");
  }
  if (error instanceof FilterUsageError) error.lines.forEach((line) => out.note("  ", line));
  return exitCodeOf(error);
}
