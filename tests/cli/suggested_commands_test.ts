/**
 * Tests that every `bq` command line in a message, a help text or the manual uses commands and
 * options that exist. The test learns which exist from the output of `--help` (`cli/run.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, runBq } from "./command.ts";

/** The subcommands and options that a command's help lists. */
interface Grammar {
  readonly commands: ReadonlyMap<string, Grammar>;
  /** True for an option that takes a value. */
  readonly options: ReadonlyMap<string, boolean>;
}

const ROOT = resolve(import.meta.dirname!, "../..");
const FOLDERS = ["cli", "core", "docs", "examples", "features", "runtime", "transports"];

/** Matches `bq` where a command can start, and captures the rest of the line or code span. */
const LITERAL_COMMAND_LINE = /(?:^ *|[`"'>]|(?:[|$:&]|npx|bunx|task) )bq (?=([a-z-][^`\n]*))/gm;
/** The same for messages that insert the name under which the program was started. */
const INTERPOLATED_COMMAND_LINE =
  /(?:\$\{(?:session\.name|command|programName)\}|(?:'| {2})\$\{name\}) (?=([a-z-][^`\n]*))/g;

async function grammarOf(path: readonly string[]): Promise<Grammar> {
  const { stdout } = assertExitCode(await runBq([...path, "--help"]));
  const commands = new Map<string, Grammar>();
  const list = /^Commands:\n(.*?)(\n\n|$(?!\n))/ms.exec(stdout)?.[1] ?? "";
  for (const entry of list.match(/(?<=^ {2})(?!help)[a-z|-]+/gm) ?? []) {
    const names = entry.split("|");
    const grammar = await grammarOf([...path, names[0]!]);
    for (const name of names) commands.set(name, grammar);
  }
  const flags = stdout.matchAll(/^ {2}(?:-\w, )?(--[a-z-]+)( <)?/gm);
  const options = new Map(Array.from(flags, ([, flag, value]) => [flag!, value !== undefined]));
  return { commands, options };
}

/** Returns the first unknown command or option. Ignores arguments, which advice often omits. */
function unknownWordOf(line: string, grammar: Grammar): string | undefined {
  const plain = line.replace(/\$\{.*?\}|(?<= )(?:'[^']*'|"[^"]*"|<[\w -]+>)/g, "VALUE");
  const words = plain.split(/['"<>|#;&]|[,.](?: |$)/)[0]!.trim().split(/ +/).values();
  for (const word of words) {
    if (word.startsWith("--")) {
      if (!grammar.options.has(word.split("=")[0]!)) return word;
      if (grammar.options.get(word)) words.next();
    } else if (grammar.commands.size > 0) {
      if (!/^[a-z]/.test(word)) return undefined;
      if (!grammar.commands.has(word)) return word;
      grammar = grammar.commands.get(word)!;
    }
  }
  return undefined;
}

function filesIn(folder: string): string[] {
  return readdirSync(join(ROOT, folder), { withFileTypes: true }).flatMap((entry) => {
    const path = `${folder}/${entry.name}`;
    if (entry.name === "node_modules" || entry.name.startsWith(".")) return [];
    if (entry.isDirectory()) return filesIn(path);
    return /\.(ts|md)$/.test(path) ? [path] : [];
  });
}

test("every bq command line in the source and docs uses commands and options that exist", async () => {
  const grammar = await grammarOf([]);

  // First show that a misspelled command and an unknown option are detected.
  assert.equal(unknownWordOf("dlq lst <queue>", grammar), "lst");
  assert.equal(unknownWordOf("--url x jobs list --urn 'a b' --status done", grammar), "--status");

  const advice = ["README.md", ...FOLDERS.flatMap(filesIn)].flatMap((file) => {
    const text = readFileSync(join(ROOT, file), "utf8");
    const patterns = file.startsWith("cli/")
      ? [LITERAL_COMMAND_LINE, INTERPOLATED_COMMAND_LINE]
      : [LITERAL_COMMAND_LINE];
    return patterns.flatMap((pattern) =>
      Array.from(text.matchAll(pattern), ([, line]) => ({ file, line: line! }))
    );
  });
  // This bound only guards against patterns that no longer match.
  assert.ok(advice.length > 200, `only ${advice.length} command lines were found`);
  assert.deepEqual(advice.filter(({ line }) => unknownWordOf(line, grammar) !== undefined), []);
});
