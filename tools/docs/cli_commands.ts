/**
 * Renders the list of commands in `docs/reference/cli.md` from the commands' definitions.
 * `cli_reference.ts` writes the result, and a repository test checks that the page is current.
 *
 * @module
 */

import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { Readable } from "node:stream";
import { createProgram } from "../../cli/run.ts";
import { Session } from "../../cli/setup/session.ts";

export const REFERENCE_PAGE: URL = new URL("../../docs/reference/cli.md", import.meta.url);

// The markers are unused link definitions, because the site would display an HTML comment as text.
const START_MARKER = '[generated-start]: # "Edit the commands in cli/, then run deno task doc:cli"';
const END_MARKER = "[generated-end]: #";

/** Returns the definition of `bq`, without reading a config or connecting to a broker. */
export function defineProgram(): CommandUnknownOpts {
  const discard = { write: () => true, on: () => {} };
  const session = new Session({
    stdin: Readable.from([]),
    stdout: discard,
    stderr: discard,
    env: {},
    cwd: ".",
    signal: new AbortController().signal,
  });
  return createProgram(session, []);
}

/** Returns the commands that help lists, with each group replaced by its subcommands. */
export function listCommands(group: CommandUnknownOpts): CommandUnknownOpts[] {
  return group.createHelp().visibleCommands(group)
    .filter((command) => command.name() !== "help")
    .flatMap((command) => command.commands.length === 0 ? [command] : listCommands(command));
}

/** Returns a command's name with its group, such as `dlq redrive`. */
export function fullNameOf(command: CommandUnknownOpts): string {
  const { parent } = command;
  return parent?.parent ? `${fullNameOf(parent)} ${command.name()}` : command.name();
}

/** Commander exposes added help text only by printing it, so this redirects the output. */
export function captureExamples(command: CommandUnknownOpts): string[] {
  const chunks: string[] = [];
  command.configureOutput({ writeOut: (text) => chunks.push(text) });
  command.outputHelp();
  const [, examples = ""] = /\nExamples:\n((?: {2}.+\n)+)/.exec(chunks.join("")) ?? [];
  return examples.match(/\S.*/g) ?? [];
}

/** Returns `page` with the text between its markers regenerated. */
export function withCurrentCommands(page: string): string {
  const start = page.indexOf(START_MARKER);
  const end = page.indexOf(END_MARKER);
  if (start < 0 || end < start) {
    throw new Error(`The page must contain '${START_MARKER}', followed by '${END_MARKER}'`);
  }
  const program = defineProgram();
  const blocks = [
    START_MARKER,
    "### Global options",
    renderParameters(program),
    ...listCommands(program).flatMap(renderCommand),
  ];
  return `${page.slice(0, start)}${blocks.join("\n\n")}\n\n${page.slice(end)}`;
}

function renderCommand(command: CommandUnknownOpts): string[] {
  const name = fullNameOf(command);
  const description = command.description().replace(/^./, (letter) => letter.toUpperCase());
  const aliases = command.aliases().map((alias) => ` Alias: \`${alias}\`.`).join("");
  const [example = ""] = captureExamples(command);
  return [
    `### \`${name}\``,
    `\`bq ${name} ${command.usage()}\``,
    `${toMarkdown(description)}.${aliases}`,
    renderParameters(command),
    ["```sh", example, "```"].join("\n"),
  ].filter((block) => block !== "");
}

/** Renders the arguments and flags as a list, because the formatter would realign a table. */
function renderParameters(command: CommandUnknownOpts): string {
  const help = command.createHelp();
  const item = (term: string, text: string): string => `- \`${term}\`: ${toMarkdown(text)}`;
  const argumentItems = help.visibleArguments(command)
    .map((argument) => item(argument.name(), help.argumentDescription(argument)));
  const optionItems = command.options.filter((option) => !option.hidden)
    .map((option) => item(option.flags, help.optionDescription(option)));
  return [...argumentItems, ...optionItems].join("\n");
}

/** Turns flags, quoted text, URLs, and words that Markdown or Vue would interpret into inline code. */
function toMarkdown(text: string): string {
  const code = /(?<!\w)'([^']+)'|--[a-z-]+|https?:\S+|[^\s(]*[<>{}*_~@][^\s,;)]*/g;
  return text.replace(code, (match, quotedText?: string) => `\`${quotedText ?? match}\``);
}
