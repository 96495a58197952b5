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

/** A parameter is explained once, under "Shared parameters", if this many commands have it. */
const MIN_SHARING_COMMANDS = 2;

/** An argument or an option of a command. */
interface Parameter {
  readonly name: string;
  /** Its item in a Markdown list. A list is used because the formatter would realign a table. */
  readonly item: string;
}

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
  const commands = listCommands(program);
  const sharedItems = findSharedItems(commands);
  const blocks = [
    START_MARKER,
    "### Global options",
    listOptions(program).map(({ item }) => item).join("\n"),
    "### Shared parameters",
    sharedItems.join("\n"),
    ...commands.flatMap((command) => renderCommand(command, sharedItems)),
  ];
  return `${page.slice(0, start)}${blocks.join("\n\n")}\n\n${page.slice(end)}`;
}

/**
 * Returns the items of the parameters that several commands describe in the same words. If one has
 * several such wordings, as `--max` does, only the most frequent is shared.
 */
function findSharedItems(commands: readonly CommandUnknownOpts[]): string[] {
  const parameters = commands.flatMap(listParameters);
  return [...Map.groupBy(parameters, ({ name }) => name).values()].flatMap((uses) => {
    const wordings = [...Map.groupBy(uses, ({ item }) => item)];
    const [item, sameUses] = wordings.toSorted(([, a], [, b]) => b.length - a.length)[0]!;
    return sameUses.length >= MIN_SHARING_COMMANDS ? [item] : [];
  });
}

function renderCommand(command: CommandUnknownOpts, sharedItems: readonly string[]): string[] {
  const name = fullNameOf(command);
  const description = command.description().replace(/^./, (letter) => letter.toUpperCase());
  const aliases = command.aliases().map((alias) => ` Alias: \`${alias}\`.`).join("");
  const { own = [], shared = [] } = Object.groupBy(
    listParameters(command),
    ({ item }) => sharedItems.includes(item) ? "shared" : "own",
  );
  const items = own.map(({ item }) => item);
  if (shared.length > 0) {
    const names = shared.map(({ name }) => `\`${name}\``).join(", ");
    items.push(`- [Shared](#shared-parameters): ${names}`);
  }
  const [example = ""] = captureExamples(command);
  return [
    `### \`${name}\``,
    `\`bq ${name} ${command.usage()}\``,
    `${toMarkdown(description)}.${aliases}`,
    items.join("\n"),
    repeatsUsage(example) ? "" : ["```sh", example, "```"].join("\n"),
  ].filter((block) => block !== "");
}

/** Returns true if an example only fills in the usage line, with no option and no shell syntax. */
export function repeatsUsage(example: string): boolean {
  return /^bq( \w[\w./-]*)+$/.test(example);
}

function listParameters(command: CommandUnknownOpts): Parameter[] {
  return [...listArguments(command), ...listOptions(command)];
}

function listArguments(command: CommandUnknownOpts): Parameter[] {
  const help = command.createHelp();
  return help.visibleArguments(command).map((argument) => ({
    name: argument.name(),
    item: renderItem(argument.name(), help.argumentDescription(argument)),
  }));
}

function listOptions(command: CommandUnknownOpts): Parameter[] {
  const help = command.createHelp();
  return command.options.filter((option) => !option.hidden).map((option) => ({
    name: option.long ?? option.flags,
    item: renderItem(option.flags, help.optionDescription(option)),
  }));
}

function renderItem(term: string, text: string): string {
  return `- \`${term}\`: ${toMarkdown(text)}`;
}

/** Turns flags, quoted text, URLs, and words that Markdown or Vue would interpret into inline code. */
function toMarkdown(text: string): string {
  const code = /(?<!\w)'([^']+)'|--[a-z-]+|https?:\S+|[^\s(]*[<>{}*_~@][^\s,;)]*/g;
  return text.replace(code, (match, quotedText?: string) => `\`${quotedText ?? match}\``);
}
