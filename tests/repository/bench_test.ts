/**
 * Checks what `deno bench` prints, with and without permissions. It does not look at the figures.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { parseHeadlines, renderChart, renderImageLink } from "../../bench/chart/headlines.ts";
import { absentRedis } from "../fixtures/brokers/mod.ts";
import { child, test } from "../fixtures/harness.ts";

interface Row {
  readonly group: string;
  readonly name: string;
  readonly baseline: boolean;
  readonly results: readonly { readonly ok?: { readonly usedExplicitTimers: boolean } }[];
}

const AS_JSON: readonly string[] = ["bench", "--no-check", "--json", "--filter"];

function rowsOf(stdout: string): Row[] {
  return (JSON.parse(stdout) as { benches: Row[] }).benches;
}

test("deno bench needs no permission for a group with a baseline, and says how to add the reserve", async () => {
  // A Deno that is spawned by Deno's node:child_process can get permissions without a flag.
  const denied = ["env", "read", "write", "run", "net", "sys", "ffi"].map((name) =>
    `--deny-${name}`
  );
  const args = [...AS_JSON, "make + encode, text, 2 KB:", ...denied];
  const { code, stdout, stderr } = await child("deno", args);
  assert.equal(code, 0, stderr);
  const group = "make + encode, text / object, stringify, 2 KB";
  assert.deepEqual(
    rowsOf(stdout).map((row) => [row.group, row.baseline]),
    [[group, true], [group, false]],
  );
  assert.match(stderr, /reserve.*deno bench -A/);
});

test("deno bench -A measures the reserve of both layouts, and prints only JSON", async () => {
  const { code, stdout, stderr } = await child("deno", [...AS_JSON, "50 a call", "-A"]);
  assert.equal(code, 0, stderr);
  assert.deepEqual(rowsOf(stdout).map(({ name }) => name), [
    "reserve 1,000 messages, legacy, 50 a call",
    "reserve 1,000 messages, zset, 50 a call",
  ]);
  for (const { name, results } of rowsOf(stdout)) {
    assert.ok(results[0]?.ok?.usedExplicitTimers, `Deno did not wait for the end of: ${name}`);
  }
}, { ignore: await absentRedis() });

test("the codec's bench, run as a program, prints the documented rows", async () => {
  const { code, stdout } = await child("deno", ["run", "bench/codec/codec.bench.ts"]);
  assert.equal(code, 0);
  const page = readFileSync(
    new URL("../../docs/contributing/benchmarks.md", import.meta.url),
    "utf8",
  );
  const codec = page.slice(page.indexOf("\n## Codec\n"), page.indexOf("\n## The Lua reserve\n"));
  const titles = /\w[^|\n]* \/ [^|\n]* KB( [a-z.]+)*/g;
  assert.ok(stdout.match(titles));
  assert.deepEqual(stdout.match(titles), codec.match(titles));
});

test("the README and its chart have the figures of docs/benchmarks.md", () => {
  const read = (path: string) => readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");
  const headlines = parseHeadlines(read("docs/benchmarks.md"));
  assert.equal(read("docs/headlines.svg"), renderChart(headlines), "run 'deno task chart'");
  assert.ok(read("README.md").includes(renderImageLink(headlines)), "run 'deno task chart'");
});
