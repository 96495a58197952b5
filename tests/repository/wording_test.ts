/**
 * Checks the words of every file: no retired word, a module comment, nothing about one machine.
 *
 * @module
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { filesIn } from "../../tools/files.ts";
import { test } from "../fixtures/harness.ts";

/** Patterns that tie a text to one machine, one registry mirror or the way it was written. */
const FOREIGN: readonly RegExp[] = [
  /(^|[\s"'`(])\/(work|home|root|Users)\/\w/,
  /\/tmp\/(?!\$|\{)\w/,
  /https?:\/\/registry\.|\.npmrc/,
  /\b(claude|anthropic|gpt|copilot|llm|sub-?agent|ai-generated)\b/i,
  /\b(colleague|this session|another session)\b/i,
];

const HOLD = "hold(s|ing)?";

/** Retired words by their replacement. They match in prose and inside names, in any case. */
const RETIRED_WORDS: Readonly<Record<string, string>> = {
  "client": "(the|an|with) app(?! (id|name|router))",
  "receive, return": "intake|bring(s|ing)?|brought",
  "active delivery": "in hand",
  "delivery manager": "desks?",
  "worker pool": "crews?|hir(e[sd]?|ing)",
  "validation, settlement": "judg(e[sd]?|ing)|verdicts?",
  // "Holds" stays legal for "contains" and "is true".
  "local delay, lease": `held|hold ms|${HOLD} back|(worker|relay|handler|peer)s? (itself )?${HOLD}`,
  "has a lease": `${HOLD} (an?|the|its|no) (lease|claim|lock|delivery|reservation)`,
  "block": `${HOLD} (\\w+ ){0,4}up(?! to)`,
  "deliver": "hand(s|ed|ing)? out",
  "redeliver, reconnect, return": "(go(es|ing|ne)?|went|com(es?|ing)|came) back",
  "emit, report, warn": "told",
  "close gracefully": "farewell|good-?bye|(hangs?|hung) up",
  "time-out": "patience",
  "event-loop yield": "breath(s|es?)?",
  "blocking wait, wake": "bells?|rung|knock(s|ed)?",
  "max concurrent receives": "lanes?",
  "token pool": "purse",
  "fixture": "labs?|scenes?",
  "fault": "fate[sd]?",
  "transport kit": "seams?",
  "ordering unit": "order units?",
  "platform": "runtimes|(each|every|which) runtime",
  "a plain word": "wont to|want of|anew|nobody|whoever|as good as",
};

/** Retired names of types and constants. As ordinary words most of them stay legal. */
const RETIRED_NAMES: readonly RegExp[] = [
  /\b(class|interface|type) (App|Held|Route|Link|Connector|Dialled|Watch|Turns|Ring|Letter|Epoch|Far|Bench|World|Stage|Runtime)\b/,
  /\bconst ((LARGEST|LONGEST|DEEPEST|MOST|SHORTEST|SMALLEST|LEAST)(_\w+)?|FIRST_\w*MS|\w*AGAIN_MS)\b/,
  // It differs from the kit's `backOffMs` by one capital. The wait of a message is `retryDelayMs`.
  /\bbackoffMs\b/,
];

/** Lines with a name that the contract, its conformance suite or the system fixes. */
const FIXED = /identity_?verdict|readonly verdict: "ok"|verdict: status|["'`]nobody["'`:]/i;

/** A doc comment that opens with a question word instead of its subject. */
const QUESTION = /\/\*\*\s+(\* )?(What|Whether|Who|How) .*/g;

const TEXT = /(\.(ts|js|md|jsonc?|ya?ml|lua|capnp|py|php|java|go)|run)$/;
const SELF = "tests/repository/wording_test.ts";
const FILES = filesIn("", "").filter((path) => TEXT.test(path) && path !== SELF);
const SOURCES = FILES.filter((path) => path.endsWith(".ts"));
const PATTERNS = Object.entries(RETIRED_WORDS).map(([better, words]) =>
  [better, new RegExp(`\\b(${words})\\b`, "i")] as const
);

function read(path: string): string {
  return readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");
}

/** Returns the problems of all lines. Line 0 of a file is its path. */
function findAll(
  paths: readonly string[],
  problemOf: (line: string, path: string) => string | undefined,
): string[] {
  return paths.flatMap((path) =>
    [path, ...read(path).split("\n")].flatMap((line, number) => {
      const problem = problemOf(line, path);
      return problem === undefined ? [] : [`${path}:${number}: ${problem}`];
    })
  );
}

/** Returns the first retired word or name of a line. */
function retiredIn(line: string): string | undefined {
  if (FIXED.test(line)) return undefined;
  const words = line.replace(/([a-z])([A-Z])/g, "$1 $2").replaceAll("_", " ");
  for (const [better, pattern] of PATTERNS) {
    const found = pattern.exec(words);
    if (found !== null) return `'${found[0]}', use: ${better}`;
  }
  return RETIRED_NAMES.map((pattern) => pattern.exec(line)?.[0]).find(Boolean);
}

test("no file names a machine's path, a registry or who wrote it", () => {
  const found = findAll(FILES, (line) => FOREIGN.some((one) => one.test(line)) ? line : undefined);
  assert.deepEqual(found, []);
});

test("a retired word is found in prose, in names and in paths", () => {
  const bad = ["Nobody reads", "askAnew()", "MAX_LANES", "a/patience_test.ts", "class Link {"];
  for (const line of [...bad, "backoffMs(retry)"]) assert.ok(retiredIn(line), line);
  const good = ["forgetOldest()", "a label", "an AMQP link", "identityVerdict(body).verdict"];
  for (const line of [...good, "backOffMs(1)"]) assert.equal(retiredIn(line), undefined, line);
});

test("hold, bring and go back are found, but not hold in the sense of contain", () => {
  const bad = [
    "the worker itself holds a message",
    "it holds back a batch",
    `kind: "held"`,
    "it holds no lease",
    "it holds its partition up",
    "a fetch brings records",
    "messages go back",
    "the message went back",
  ];
  for (const line of bad) assert.ok(retiredIn(line), line);
  const good = ["the record holds the body", "the rule holds", "it holds up to ten", "a threshold"];
  for (const line of good) assert.equal(retiredIn(line), undefined, line);
});

test("no line and no file name has a retired word", () => {
  const found = findAll(
    FILES.filter((path) => path !== "package-lock.json"),
    // The migration table has to show the old names.
    (line, path) => path === "CHANGELOG.md" && line.startsWith("|") ? undefined : retiredIn(line),
  );
  assert.deepEqual(found, []);
});

test("every TypeScript file opens with a module comment", () => {
  const opening = /^((#!|\/\/ deno-).*\n)?\/\*\*((?!\*\/)[^])*@module/;
  assert.deepEqual(SOURCES.filter((path) => !opening.test(read(path))), []);
});

test("no doc comment opens with What, Whether, Who or How", () => {
  const found = SOURCES.flatMap((path) =>
    [...read(path).matchAll(QUESTION)].map(([opening]) => `${path}: ${opening}`)
  );
  assert.deepEqual(found, []);
});
