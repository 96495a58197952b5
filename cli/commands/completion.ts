/**
 * The command `completion`, and the hidden one that the shell calls.
 *
 * @module
 */

import tab from "@bomb.sh/tab/commander";
import { type Command, type CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import type { Session } from "../setup/session.ts";

/** Adds the commands. They know the commands that were added before. */
export function addCompletion(program: CommandUnknownOpts, { io, name }: Session): void {
  const root = tab(program as unknown as Parameters<typeof tab>[0], {
    completionCommandName: "completion",
  });
  const named = (name: string): unknown =>
    program.commands.find((command) => command.name() === name);
  (named("completion") as Command<[string]>)
    .description("print a shell completion script")
    .addOption(
      new Option("--name <name>", "the name that you type to start this command")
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
    .action((shell, { name: typed }) =>
      void io.stdout.write(printedBy(() => root.setup(typed, typed, shell)))
    );
  (named("complete") as Command<[string[]]>)
    .action((words) => void io.stdout.write(printedBy(() => root.parse(words))));
}

/** The library can only print with `console.log`. Its calls are synchronous, so no other output is caught. */
function printedBy(call: () => void): string {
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
