/**
 * Shell completion. `completion` prints a script for the user's shell, and that script calls the
 * hidden command `complete` to get suggestions.
 *
 * @module
 */

import tab from "@bomb.sh/tab/commander";
import { type Command, type CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import type { Session } from "../setup/session.ts";

/** Registers both commands. Call it last: only commands that already exist are suggested. */
export function addCompletion(program: CommandUnknownOpts, { io, name }: Session): void {
  // The `tab` library adds both commands. Their actions are replaced below to write to `io.stdout`.
  const completer = tab(program as unknown as Parameters<typeof tab>[0], {
    completionCommandName: "completion",
  });
  const findCommand = (name: string): unknown =>
    program.commands.find((command) => command.name() === name);
  (findCommand("completion") as Command<[string]>)
    .description("print a shell completion script")
    .addOption(
      new Option("--name <name>", "the command name to complete")
        .choices(["bq", "babelqueue"]).default(name),
    )
    .addHelpText(
      "after",
      examples(
        "source <(bq completion bash)",
        "bq completion fish | source",
        "source <(babelqueue completion zsh --name babelqueue)",
      ),
    )
    .action((shell, { name: binName }) =>
      void io.stdout.write(captureConsoleLog(() => completer.setup(binName, binName, shell)))
    );
  (findCommand("complete") as Command<[string[]]>)
    .action((words) => void io.stdout.write(captureConsoleLog(() => completer.parse(words))));
}

/**
 * Returns what `call` prints with `console.log`, the only output that `tab` supports. The calls to
 * `tab` are synchronous, so no unrelated output is captured.
 */
function captureConsoleLog(call: () => void): string {
  const { log } = console;
  let text = "";
  console.log = (...parts: unknown[]): void => void (text += `${parts.join(" ")}\n`);
  try {
    call();
  } finally {
    console.log = log;
  }
  return text;
}
