/**
 * Checks that `deno bench` works without a flag. It does not look at the figures.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { chartOf, headlinesOf, imageOf } from "../../bench/chart/headlines.ts";
import { child, test } from "../fixtures/harness.ts";

test("deno bench needs no permission, prints the documented rows and names the other benches", async () => {
  // The filter skips only Deno's own table, which takes most of the time.
  const { code, stdout } = await child("deno", ["bench", "--no-check", "--filter", "no table"]);
  assert.equal(code, 0);
  assert.match(stdout, /with brokers: deno bench -A bench\/$/m);
  const page = readFileSync(
    new URL("../../docs/contributing/benchmarks.md", import.meta.url),
    "utf8",
  );
  const codec = page.slice(page.indexOf("\n## Codec\n"), page.indexOf("\n## Redis\n"));
  const titles = /\w[^|\n]* \/ [^|\n]* KB( [a-z.]+)*/g;
  assert.ok(stdout.match(titles));
  assert.deepEqual(stdout.match(titles), codec.match(titles));
});

test("the README and its chart have the figures of docs/benchmarks.md", () => {
  const read = (path: string) => readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");
  const headlines = headlinesOf(read("docs/benchmarks.md"));
  assert.equal(read("docs/headlines.svg"), chartOf(headlines), "run 'deno task chart'");
  assert.ok(read("README.md").includes(imageOf(headlines)), "run 'deno task chart'");
});
