/**
 * Parses a command line, runs its command, and turns the outcome into an exit code.
 *
 * Each `add…` function registers some commands with Commander, the argument parser. The commands
 * share a `Session`, which holds the config, the client, the output and the exit code of this run.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import { Command, CommanderError, type CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples, positive } from "./terminal/arguments.ts";
import { addChecks } from "./commands/checks.ts";
import { addCompletion } from "./commands/completion.ts";
import { addDlqRead } from "./commands/dlq_look.ts";
import { addDlqWrite } from "./commands/dlq_write.ts";
import { addErase } from "./commands/erase.ts";
import { addJobs } from "./commands/jobs.ts";
import { addPeek } from "./commands/peek.ts";
import { addStats } from "./commands/stats.ts";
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
import { checkShellMistakes } from "./steps/shell_mistakes.ts";
import { Session } from "./setup/session.ts";
import { VERSION } from "./setup/version.ts";

const EXIT_CODES_HELP = `
Exit codes:
  0 done, 1 failed, 2 usage, 3 partly done, 4 broker or companion unreachable, 130 interrupted`;

/** Matches `bq` where help text uses it as the start of a command, even across a line break. */
const COMMAND_IN_HELP = /\bbq(?=\s+[a-z])/g;
/**
 * Matches the library's errors for a delay or an imported timer that needs a companion (the store
 * that keeps delayed messages). Those errors do not mention the CLI's flags, so a hint is added.
 */
const MISSING_COMPANION_ERROR = /with the option 'companion'|name the companion of the workers/;

/**
 * Runs one `bq` command.
 *
 * @param args The command-line arguments, without the program's name.
 * @param io The streams, environment and working directory, and a signal that Ctrl-C aborts.
 * @returns The exit code. The promise never rejects.
 */
export async function run(args: readonly string[], io: Io): Promise<number> {
  const session = new Session(io);
  // A usage error may quote a misplaced URL, so register the secrets of all URLs for redaction.
  for (const secret of args.filter((arg) => arg.includes("://")).flatMap(secretsOf)) {
    session.out.secrets.add(secret);
  }
  try {
    await createProgram(session, args).parseAsync(args, { from: "user" });
    await session.out.flush();
    return session.exitCode;
  } catch (error) {
    return await reportError(error, session);
  } finally {
    await session.close();
  }
}

/** Defines every command. The CLI reference is also generated from the result. */
export function createProgram(session: Session, args: readonly string[]): CommandUnknownOpts {
  const { out, io, name } = session;
  const withProgramName = (help: string): string => help.replace(COMMAND_IN_HELP, name);
  const printNotes = (text: string): void =>
    text.trimEnd().split("\n").forEach((line) => out.note(line));
  const program = new Command(name)
    .description("Inspect BabelQueue queues and manage dead letters, on seven brokers.")
    .version(VERSION)
    .option("--url <url>", "the broker's URL; or use BQ_URL or bq.config.ts")
    .option(
      "--companion <url>",
      "the store for timers, worker status and pauses; or set BQ_COMPANION",
    )
    .option(
      "--label <name[:colour]>",
      "the broker's name in plans and the inspector; or set BQ_LABEL",
    )
    .option("--config <file>", "the config file (default: ./bq.config.ts)")
    .option("--json", "print JSON (one value per line for lists)")
    .option("--timeout <seconds>", "the connection timeout", positive, session.options.timeout)
    .exitOverride() // Throw a `CommanderError` instead of exiting the process.
    .showHelpAfterError("Add --help to see options and examples.")
    .configureHelp({ showGlobalOptions: true })
    .configureOutput({
      writeOut: (text) => out.text(withProgramName(text).replace(/\n$/, "")),
      writeErr: (text) => printNotes(withProgramName(text)),
      // Commander quotes any argument that it does not understand. That may be a URL in any format,
      // so hide everything after the scheme.
      outputError: (text): void =>
        printNotes(out.redact(suggestSubcommand(text, program)).replace(/:\/\/[^\s']+/g, "://…")),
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
      ) + `\n${EXIT_CODES_HELP}`,
    );
  program.hook("preAction", (_, command) => {
    checkShellMistakes(session, command, args); // Detects option values that the shell has mangled.
    session.options = program.opts();
    // On Kafka and Pulsar, what a command sees of a queue depends on the consumer group or
    // subscription, so the session warns if the URL names none. The commands listed here browse no
    // queue, and skip that warning. `jobs retry` is the exception, and turns it back on.
    session.readsAsGroup =
      !["timers", "schedules", "jobs"].includes(command.parent?.name() ?? "") &&
      !["publish", "workers", "pause", "resume"].includes(
        command.name(),
      );
    out.json = program.opts().json ?? false;
  });
  addStats(program, session);
  addPeek(program, session);
  addTrace(program, session);
  addPublish(program, session);
  const dlq = program.command("dlq")
    .description("group, list, show, redrive, drop and edit dead letters")
    .addHelpText("after", examples("bq dlq groups orders.dlq", "bq dlq redrive --help"));
  addDlqRead(dlq, session);
  addDlqWrite(dlq, session);
  addTransfer(program, session);
  addWorkers(program, session);
  addTimers(program, session);
  addSchedules(program, session);
  addJobs(program, session);
  addErase(program, session);
  addPauses(program, session);
  addContracts(program, session);
  addChecks(program, session);
  addServe(program, session);
  addCompletion(program, session);
  return program;
}

/**
 * Improves Commander's "unknown command" error if the user left out a group such as `dlq`.
 * Commander suggests only commands of the same level, so for `redrive` it would suggest `serve`.
 */
function suggestSubcommand(errorText: string, program: CommandUnknownOpts): string {
  const [firstLine, typedName] = /^error: unknown command '(.*)'/.exec(errorText) ?? [];
  // Suggest only for an unknown top-level command. If the user has already named a group, another
  // group's command of the same name would act on something else.
  if (typedName !== program.args[0]) return errorText;
  const matches = program.commands
    .filter(({ commands }) => commands.some((command) => command.name() === typedName))
    .map((group) => `${group.name()} ${typedName}`);
  return matches.length === 0 ? errorText : `${firstLine}\n(Did you mean ${matches.join(" or ")}?)`;
}

/** Prints the error that a command threw, and returns the exit code for it. */
async function reportError(error: unknown, session: Session): Promise<number> {
  const { out, io } = session;
  await out.flush().catch(() => {});
  // Commander has already printed its message. It also throws after `--help` and `--version`.
  if (error instanceof CommanderError) return error.exitCode === 0 ? EXIT.done : EXIT.usage;
  // `publish_uncertain` means that a message may have been sent, so "nothing changed" may be false.
  if (io.signal.aborted && codeOf(error) !== "publish_uncertain") {
    out.note(`Interrupted. ${session.reassurance("Nothing was changed.")}`);
    return EXIT.interrupted;
  }
  if (error instanceof Declined) out.note(error.message);
  else out.problem("error", messageOf(error));
  if (MISSING_COMPANION_ERROR.test(messageOf(error))) {
    out.note("To specify the workers' companion store, pass --companion or set BQ_COMPANION.");
  }
  if (error instanceof FilterUsageError) error.lines.forEach((line) => out.note("  ", line));
  return exitCodeOf(error);
}
