/**
 * The command `completion`, and the hidden one that the shell calls.
 *
 * @module
 */

import tab from "@bomb.sh/tab/commander";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples } from "../arguments.ts";

/** Adds the commands. They know the commands that were added before. */
export function addCompletion(program: CommandUnknownOpts): void {
  tab(program as unknown as Parameters<typeof tab>[0], { completionCommandName: "completion" });
  program.commands.find((command) => command.name() === "completion")!
    .description("print the script that completes commands in a shell")
    .addHelpText(
      "after",
      examples("source <(bq completion bash)", "bq completion fish | source"),
    );
}
