/**
 * Writes the table that the site adds to `docs/contract/index.md`: for each rule of the contract the
 * source files and the tests that cite it. A rule that is cited and that the book does not explain
 * is an error. With `--check` nothing is written.
 *
 * @module
 */

import { filesIn } from "../files.ts";
import { report, root } from "../shell.ts";

const BOOK = "docs/contract/";
const SOURCES: readonly string[] = [
  "core",
  "runtime",
  "transports",
  "features",
  "gdpr",
  "internal",
  "otel",
  "outbox",
];

const problems: string[] = [];
const rules = definedRules();
const sources = SOURCES.flatMap((
  folder,
) => [...filesIn(folder, ".ts"), ...filesIn(folder, ".lua")]);
const code = citations(sources, commentsOf);
const tests = citations(filesIn("tests", ".ts"), (text) => text);
for (const [rule, files] of code) {
  if (!rules.has(rule)) {
    problems.push(`${files[0]} cites ${rule}, which ${BOOK} does not explain`);
  }
}

if (!Deno.args.includes("--check")) {
  Deno.mkdirSync(`${root}.out`, { recursive: true });
  Deno.writeTextFileSync(`${root}.out/rules.md`, index());
}
report(problems, `${rules.size} rules, ${code.size} cited by code, ${tests.size} by tests`);

/** The rules that the book explains, each with its file, in the book's order. */
function definedRules(): Map<string, string> {
  const found = new Map<string, string>();
  for (const path of filesIn("docs/contract", ".md")) {
    for (const [, rule] of read(path).matchAll(/^- \*\*([A-Z]\d+[a-z]?)\*\*.*\n +\S/gm)) {
      problems.push(`${path}: write ${rule} on one line, so that a search prints all of it`);
    }
    for (const [, rule = ""] of read(path).matchAll(/^(?:- |\| )\*\*([A-Z]\d+[a-z]?)\*\*/gm)) {
      const other = found.get(rule);
      if (other !== undefined) problems.push(`${path}: ${rule} stands in ${other} already`);
      found.set(rule, path.slice(BOOK.length));
    }
  }
  return found;
}

/** Which files cite each rule; `R10–R16` cites all of them. */
function citations(
  paths: readonly string[],
  part: (text: string) => string,
): Map<string, string[]> {
  const found = new Map<string, string[]>();
  for (const path of paths) {
    const cited = new Set<string>();
    for (
      const match of part(read(path)).matchAll(
        /\b([CGMRQKXSAP]|(?<=Contract: )T)(\d+)([a-z]?)(?:[–-]\1(\d+))?\b/g,
      )
    ) {
      const [, letter = "", first = "", suffix = "", last] = match;
      if (last === undefined) cited.add(letter + first + suffix);
      else range(letter, Number(first), Number(last)).forEach((rule) => cited.add(rule));
    }
    for (const rule of cited) found.set(rule, [...found.get(rule) ?? [], path]);
  }
  return found;
}

/** The rules of a range that exist; numbers have gaps. */
function range(letter: string, first: number, last: number): string[] {
  const all = Array.from({ length: Math.max(0, last - first + 1) }, (_, n) => letter + (first + n));
  return all.filter((rule) => rules.has(rule));
}

/** The comments of a source file: there the rules are cited. */
function commentsOf(source: string): string {
  return (source.match(/\/\*[^]*?\*\/|\/\/.*|^ *-- .*/gm) ?? []).join("\n");
}

function index(): string {
  const rows = [...rules].map(([rule, chapter]) =>
    `| [${rule}](${chapter}) | ${links(code.get(rule))} | ${links(tests.get(rule))} |`
  );
  return `
| Rule | Code | Tests |
| --- | --- | --- |
${rows.join("\n")}
`;
}

function links(paths: readonly string[] = []): string {
  return paths.map((path) => `[${path}](../../${path})`).join(", ");
}

function read(path: string): string {
  return Deno.readTextFileSync(root + path);
}
