/**
 * Checks `docs/reference/cli.md`, and the examples in the help of `bq`, against the commands'
 * definitions. No example is run.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { isWindows } from "../../cli/text/shell.ts";
import {
  captureExamples,
  defineProgram,
  fullNameOf,
  listCommands,
  REFERENCE_PAGE,
  repeatsUsage,
  withCurrentCommands,
} from "../../tools/docs/cli_commands.ts";
import { test } from "../fixtures/harness.ts";

/** Returns the flags that a shell line passes to `bq`. */
function flagsIn(example: string): string[] {
  const withoutQuotedText = example.replace(/'[^']*'|"[^"]*"/g, "");
  const calls = withoutQuotedText.match(/\b(?:bq|babelqueue) [^|;&)]*/g) ?? [];
  return calls.join(" ").match(/(?<= )--?[a-z][\w-]*/gi) ?? [];
}

test(
  "the CLI reference matches the commands' definitions",
  () => {
    const page = readFileSync(REFERENCE_PAGE, "utf8");
    assert.ok(page === withCurrentCommands(page), "the page is outdated: run 'deno task doc:cli'");
  },
  // On Windows, help prints its examples with different quotes.
  { ignore: isWindows() },
);

test("flagsIn() finds long and short flags, but ignores quoted text and other programs", () => {
  assert.deepEqual(flagsIn("zcat -f a | bq import - -w 'a -b' --max=1 | jq -r"), ["-w", "--max"]);
});

test("repeatsUsage() is true only for an example without options or shell syntax", () => {
  assert.equal(repeatsUsage("bq stats"), true);
  assert.equal(repeatsUsage("bq dlq groups orders.dlq"), true);
  assert.equal(repeatsUsage("bq export orders.dlq --out night.ndjson"), false);
  assert.equal(repeatsUsage("source <(bq completion bash)"), false);
});

const program = defineProgram();

for (const command of listCommands(program)) {
  const name = fullNameOf(command);

  test(`bq ${name} has an example`, () => {
    const [example = ""] = captureExamples(command);
    assert.match(example, new RegExp(`\\bbq ${name}\\b`));
  });

  test(`the examples of bq ${name} use only flags that it accepts`, () => {
    const options = [...program.options, ...command.options];
    const knownFlags = options.flatMap((option) => [option.short, option.long]);
    const usedFlags = captureExamples(command).flatMap(flagsIn);
    assert.deepEqual(usedFlags.filter((flag) => !knownFlags.includes(flag)), []);
  });
}
