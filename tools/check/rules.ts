/**
 * `deno task rules`: indexes the citations of the BabelQueue contract, whose numbered rules (such
 * as C45) are written down in the rule book, `docs/contract/`.
 *
 * It writes `.out/rules.md`, a table of the source files and tests that cite each rule, which the
 * site adds to `docs/contract/index.md`. It fails if a source file cites a rule that is not in the
 * book. With `--check`, it writes nothing.
 *
 * @module
 */

import { filesIn } from "../files.ts";
import { report, root } from "../shell.ts";

const RULE_BOOK_FOLDER = "docs/contract/";
const SOURCE_FOLDERS: readonly string[] = [
  "cli",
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
const rules = readRuleBook();
const sourcePaths = SOURCE_FOLDERS.flatMap((
  folder,
) => [...filesIn(folder, ".ts"), ...filesIn(folder, ".lua")]);
const citedByCode = findCitations(sourcePaths, extractComments);
const citedByTests = findCitations(filesIn("tests", ".ts"), (text) => text);
for (const [rule, files] of citedByCode) {
  if (!rules.has(rule)) {
    problems.push(`${files[0]} cites ${rule}, which ${RULE_BOOK_FOLDER} does not explain`);
  }
}

if (!Deno.args.includes("--check")) {
  Deno.mkdirSync(`${root}.out`, { recursive: true });
  Deno.writeTextFileSync(`${root}.out/rules.md`, renderTable());
}
report(
  problems,
  `${rules.size} rules, ${citedByCode.size} cited by code, ${citedByTests.size} by tests`,
);

/**
 * Maps each rule to the chapter (file) that defines it, in the book's order. A definition is a list
 * item or table row that starts with the rule's number in bold. Records a problem if a rule is
 * defined twice or spans several lines.
 */
function readRuleBook(): Map<string, string> {
  const chapterByRule = new Map<string, string>();
  for (const path of filesIn("docs/contract", ".md")) {
    for (const [, rule] of read(path).matchAll(/^- \*\*([A-Z]\d+[a-z]?)\*\*.*\n +\S/gm)) {
      problems.push(`${path}: write ${rule} on one line, so that a search prints all of it`);
    }
    for (const [, rule = ""] of read(path).matchAll(/^(?:- |\| )\*\*([A-Z]\d+[a-z]?)\*\*/gm)) {
      const chapter = chapterByRule.get(rule);
      if (chapter !== undefined) problems.push(`${path}: ${rule} stands in ${chapter} already`);
      chapterByRule.set(rule, path.slice(RULE_BOOK_FOLDER.length));
    }
  }
  return chapterByRule;
}

/**
 * Maps each cited rule to the files that cite it. A citation is a series letter, a number and an
 * optional suffix letter. A range such as `R10–R16` cites every rule in it. The T series
 * (conformance testing) counts only directly after "Contract: ".
 */
function findCitations(
  paths: readonly string[],
  selectText: (text: string) => string,
): Map<string, string[]> {
  const filesByRule = new Map<string, string[]>();
  for (const path of paths) {
    const cited = new Set<string>();
    for (
      const match of selectText(read(path)).matchAll(
        /\b([CGMRQKXSAP]|(?<=Contract: )T)(\d{1,3})([a-z]?)(?:[–-]\1(\d+))?\b/g,
      )
    ) {
      const [, letter = "", first = "", suffix = "", last] = match;
      if (last === undefined) cited.add(letter + first + suffix);
      else rulesInRange(letter, Number(first), Number(last)).forEach((rule) => cited.add(rule));
    }
    for (const rule of cited) filesByRule.set(rule, [...filesByRule.get(rule) ?? [], path]);
  }
  return filesByRule;
}

/** Returns the rules in a range. The numbering has gaps, so only defined rules are included. */
function rulesInRange(letter: string, first: number, last: number): string[] {
  const ids = Array.from({ length: Math.max(0, last - first + 1) }, (_, n) => letter + (first + n));
  return ids.filter((rule) => rules.has(rule));
}

/** Returns the comments of a TypeScript or Lua file, which is where source files cite rules. */
function extractComments(source: string): string {
  return (source.match(/\/\*[^]*?\*\/|\/\/.*|^ *-- .*/gm) ?? []).join("\n");
}

function renderTable(): string {
  const rows = [...rules].map(([rule, chapter]) =>
    `| [${rule}](${chapter}) | ${renderLinks(citedByCode.get(rule))} | ${
      renderLinks(citedByTests.get(rule))
    } |`
  );
  return `
| Rule | Code | Tests |
| --- | --- | --- |
${rows.join("\n")}
`;
}

function renderLinks(paths: readonly string[] = []): string {
  return paths.map((path) => `[${path}](../../${path})`).join(", ");
}

function read(path: string): string {
  return Deno.readTextFileSync(root + path);
}
