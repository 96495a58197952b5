/**
 * Checks that the mutants in `tests/runtime/traits/` cover each trait that `runtime/` reads, and
 * that applying a mutant (`tests/simulation/with_fault.ts`) does not depend on formatting.
 *
 * A _mutant_ is a deliberate bug that a test must detect. A _trait_ is a field of a transport's
 * policy or capabilities.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { filesIn } from "../../tools/files.ts";
import { root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";
import { TRAIT_MUTANTS } from "../runtime/traits/mutants.ts";
import { MUTANTS } from "../simulation/mutants.ts";
import {
  type Mutant,
  placeOfFault,
  type Token,
  tokensOf,
  withFault,
} from "../simulation/with_fault.ts";

/** Matches the runtime's variable and type names for a policy or the capabilities. */
const TRAIT_OWNER = /^(#?policy|capabilities|SettlementPolicy|Capabilities)$/;

const read = (file: string): string => readFileSync(root + file, "utf8");

function formatted(code: string, ...options: string[]): string {
  const args = ["fmt", "--no-config", "--ext=ts", ...options, "-"];
  return execFileSync(Deno.execPath(), args, { input: code, encoding: "utf8" });
}

/** Finds each `policy.field`, and the first use of each name destructured from a policy. */
function findTraitReads(code: string): Token[] {
  const tokens = tokensOf(code);
  const textAt = (at: number): string => tokens[at]?.text ?? "";
  return tokens.flatMap((token, at) => {
    if (textAt(at - 1) === "." && TRAIT_OWNER.test(textAt(at - 2))) return [token];
    if (token.text !== "}" || !/^[=:]$/.test(textAt(at + 1))) return [];
    // The value or the type of the pattern, such as `this.#policy`, ends here.
    let last = at + 2;
    while (textAt(last + 1) === ".") last += 2;
    if (!TRAIT_OWNER.test(textAt(last))) return [];
    const first = tokens.findLastIndex(({ depth }, before) => before < at && depth === token.depth);
    const names = tokens.slice(first + 1, at).map(({ text }) => text).join("").split(",")
      .map((field) => /^(?:\w+:)?(\w+)/.exec(field)?.[1]);
    // A variable lives to the end of its block, and a parameter to the end of its function.
    const depth = token.depth - 1;
    const end = tokens.findIndex((one, after) =>
      after > at && one.text === "}" && one.depth === depth
    );
    const scope = tokens.slice(at, end);
    return names.flatMap((name) =>
      scope.find(({ text }, offset) => text === name && textAt(at + offset - 1) !== ".") ?? []
    );
  });
}

test("each read of a policy or a capability in the runtime has a mutant", () => {
  // `choices.ts` is a table, and its mutants show that the worker follows each of its results.
  const files = filesIn("runtime", ".ts").filter((file) => !file.endsWith("/choices.ts"));
  const uncovered = files.flatMap((file) => {
    const code = read(file);
    const places = TRAIT_MUTANTS.filter((mutant) => mutant.file === file)
      .map((mutant) => placeOfFault(mutant, code));
    return findTraitReads(code)
      .filter((token) => !places.some(({ from, to }) => from <= token.from && token.to <= to))
      .map(({ text, from }) => `${file}:${code.slice(0, from).split("\n").length} reads ${text}`);
  });
  assert.deepEqual(uncovered, [], `add to tests/runtime/traits/mutants/:\n${uncovered.join("\n")}`);
});

test("findTraitReads() finds fields, destructured names and parameters", () => {
  const code = `
    function a({ shutdown: kind }: SettlementPolicy) { return kind; }
    function b() {
      const { returnCounts, maxLookAhead = 0 } = this.#policy;
      const { retry } = policy.options;
      // policy.comment
      return returnCounts && maxLookAhead > retry && transport.capabilities.keys;
    }`;
  assert.deepEqual(
    findTraitReads(code).map(({ text }) => text),
    ["kind", "returnCounts", "maxLookAhead", "options", "keys"],
  );
});

test("each trait mutant's killedBy names a unit test file", () => {
  for (const file of new Set(TRAIT_MUTANTS.map(({ killedBy }) => killedBy))) {
    // `deno task mutants` copies no other tests.
    assert.match(file, /^tests\/(contract|runtime|simulation)\//);
    assert.match(read(file), /^ \* @level unit$/m, `${file} is not a unit test`);
  }
});

test("every mutant still applies after its source file is reformatted", () => {
  const all: Mutant[] = [...MUTANTS, ...TRAIT_MUTANTS];
  for (const [file, mutants] of Map.groupBy(all, ({ file }) => file)) {
    const code = read(file);
    const reformatted = formatted(code, "--line-width=40", "--use-tabs", "--single-quote");
    assert.notEqual(reformatted, code);
    const stripFormatting = (text: string): string => text.replace(/[\s,"'\\|{}]/g, "");
    const addedLength = (mutant: Mutant, text: string): number =>
      stripFormatting(withFault(mutant, text)).length - stripFormatting(text).length;
    for (const mutant of mutants) {
      assert.equal(
        addedLength(mutant, reformatted),
        addedLength(mutant, code),
        `'${mutant.name}' makes a different edit after ${file} is reformatted`,
      );
    }
  }
});
