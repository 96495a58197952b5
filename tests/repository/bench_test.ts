/**
 * Tests what the benchmarks in `bench/` print, with and without permissions, but not the measured
 * figures. Also checks that the README's chart is up to date.
 *
 * The _reserve_ benchmark measures the Lua script that receives messages from Redis.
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

const JSON_BENCH_ARGS: readonly string[] = ["bench", "--no-check", "--json", "--filter"];

function parseRows(stdout: string): Row[] {
  return (JSON.parse(stdout) as { benches: Row[] }).benches;
}

test("without permissions, deno bench runs a group with its baseline, and explains how to add the reserve benchmark", async () => {
  // A Deno that is spawned by Deno's node:child_process can get permissions without a flag.
  const denied = ["env", "read", "write", "run", "net", "sys", "ffi"].map((name) =>
    `--deny-${name}`
  );
  const args = [...JSON_BENCH_ARGS, "make + encode, text, 2 KB:", ...denied];
  const { code, stdout, stderr } = await child("deno", args);
  assert.equal(code, 0, stderr);
  const group = "make + encode, text / object, stringify, 2 KB";
  assert.deepEqual(
    parseRows(stdout).map((row) => ({ group: row.group, baseline: row.baseline })),
    [{ group, baseline: true }, { group, baseline: false }],
  );
  assert.match(stderr, /reserve.*deno bench -A/);
});

test(
  "deno bench -A measures the reserve script on both Redis layouts, and prints only JSON",
  async () => {
    const { code, stdout, stderr } = await child("deno", [...JSON_BENCH_ARGS, "50 a call", "-A"]);
    assert.equal(code, 0, stderr);
    assert.deepEqual(parseRows(stdout).map(({ name }) => name), [
      "reserve 1,000 messages, legacy, 50 a call",
      "reserve 1,000 messages, zset, 50 a call",
    ]);
    for (const { name, results } of parseRows(stdout)) {
      assert.ok(results[0]?.ok?.usedExplicitTimers, `Deno did not wait for the end of: ${name}`);
    }
  },
  { ignore: await absentRedis() },
);

test("the codec benchmark, run as a program, prints the documented rows", async () => {
  const { code, stdout } = await child("deno", ["run", "bench/codec/codec.bench.ts"]);
  assert.equal(code, 0);
  const page = readFileSync(
    new URL("../../bench/README.md", import.meta.url),
    "utf8",
  );
  const codec = page.slice(page.indexOf("\n## Codec\n"), page.indexOf("\n## Realistic orders\n"));
  const titles = /\w[^|\n]* \/ [^|\n]* KB( [a-z.]+)*/g;
  assert.ok(stdout.match(titles), `the output has no row titles:\n${stdout}`);
  assert.deepEqual(stdout.match(titles), codec.match(titles));
});

test("the README and its chart have the figures of docs/benchmarks.md", () => {
  const read = (path: string) => readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");
  const headlines = parseHeadlines(read("docs/benchmarks.md"));
  assert.equal(read("docs/headlines.svg"), renderChart(headlines), "run 'deno task chart'");
  assert.ok(read("README.md").includes(renderImageLink(headlines)), "run 'deno task chart'");
});
