/**
 * Tests that every command line in a message, a help text or a page of the manual has a known command and options.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, runBq } from "./command.ts";

/** What the help of a command lists. */
interface Grammar {
  readonly commands: ReadonlyMap<string, Grammar>;
  /** True for an option that takes a value. */
  readonly options: ReadonlyMap<string, boolean>;
}

const ROOT = resolve(import.meta.dirname!, "../..");
const FOLDERS = ["cli", "core", "docs", "examples", "features", "runtime", "transports"];

/** `bq` where a command line can start, and what follows it up to the end of the line or of a code span. */
const WRITTEN = /(?:^ *|[`"'>]|(?:[|$:&]|npx|bunx|task) )bq (?=([a-z-][^`\n]*))/gm;
/** The same for messages that insert the name under which the program was started. */
const INSERTED =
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

/** Returns the first word that `bq` would refuse. Advice often leaves out arguments, so those are not checked. */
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

test("every advised command line has a command and options that exist", async () => {
  const grammar = await grammarOf([]);
  assert.equal(unknownWordOf("dlq lst <queue>", grammar), "lst");
  assert.equal(unknownWordOf("--url x jobs list --urn 'a b' --status done", grammar), "--status");

  const advice = ["README.md", ...FOLDERS.flatMap(filesIn)].flatMap((file) => {
    const text = readFileSync(join(ROOT, file), "utf8");
    const patterns = file.startsWith("cli/") ? [WRITTEN, INSERTED] : [WRITTEN];
    return patterns.flatMap((pattern) =>
      Array.from(text.matchAll(pattern), ([, line]) => ({ file, line: line! }))
    );
  });
  assert.ok(advice.length > 200, `only ${advice.length} command lines were found`);
  assert.deepEqual(advice.filter(({ line }) => unknownWordOf(line, grammar) !== undefined), []);
});
