/**
 * Tests which jobs each test command runs, and the URLs with which a user adds a broker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { normalizeBrokerUrl } from "../../tools/test/named_brokers.ts";
import { TEST_FILES, unitFilesOf } from "../../tools/test/runners.ts";
import { select } from "../../tools/test/selection.ts";
import { requiredServers } from "../../tools/test/servers.ts";
import { root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

const jobsOf = (args: string[], brokers: string[] = []) =>
  select(args, brokers).jobs.map(({ runner, target: file }) => `${runner.name} ${file}`).sort();

test("the two test commands of .ci/run have each job of the short run exactly once", () => {
  const script = readFileSync(`${root}.ci/run`, "utf8");
  const commands = [...script.matchAll(/^tests +npm test --silent(?: -- (.*))?$/gm)]
    .map(([, args]) => args?.split(" ") ?? []);
  assert.deepEqual(commands, [[], ["--rest"]]);
  assert.doesNotMatch(script, /^step .*(deno|task|npm) test/m);
  for (const brokers of [[], ["redis", "kafka"]]) {
    assert.deepEqual(commands.flatMap((args) => jobsOf(args, brokers)).sort(), jobsOf(["--short"]));
  }
});

test("the short run has every file up to its level, and each unit test once on Deno", () => {
  const { jobs } = select(["--short"]);
  const filesAt = (...levels: string[]) =>
    [...TEST_FILES].filter(([, { level }]) => levels.includes(level)).map(([file]) => file).sort();
  assert.deepEqual(jobs.flatMap(({ target: file }) => unitFilesOf(file)).sort(), filesAt("unit"));
  const run = new Set(jobs.map(({ target: file }) => file));
  assert.deepEqual(filesAt("quick", "short").filter((file) => !run.has(file)), []);
});

test("the quick run meets each platform, and needs only Redis and the conformance suite", () => {
  const { jobs } = select([]);
  assert.deepEqual(
    new Set(jobs.flatMap(({ target: file }) => requiredServers(file, true))),
    new Set(["redis", "conformance"]),
  );
  assert.deepEqual(
    new Set(jobs.map(({ runner }) => runner.platform)),
    new Set(["deno", "bun", "node22"]),
  );
  assert.ok(jobs.some(({ target: file }) => file === "tests/platforms/workerd_test.ts"));
});

test("the URL of a broker adds its suite to the quick run, and nothing else", () => {
  const added = jobsOf([], ["redis", "rabbitmq"]).filter((job) => !jobsOf([]).includes(job));
  assert.deepEqual(added, ["deno tests/transports/rabbitmq/suite_test.ts"]);
});

test("with the URL of a Redis, the files that must start their own belong to the rest", () => {
  const job = "deno tests/features/companion/store_redis_test.ts";
  assert.ok(jobsOf([]).includes(job));
  assert.ok(jobsOf(["--rest"], ["redis"]).includes(job));
});

test("an unknown argument, two runs at once and a choice without files are refused", () => {
  assert.throws(() => select(["--shrot"]), /'--shrot': choose from --quick, --rest/);
  assert.throws(() => select(["--quick", "--all"]), /choose one/);
  assert.throws(() => select(["--quick", "node24"]), /no test file fits/);
});

test("a broker's URL may say localhost and omit its port", () => {
  assert.equal(normalizeBrokerUrl("redis", "redis://localhost/0"), "redis://127.0.0.1:6379");
  assert.equal(
    normalizeBrokerUrl("rabbitmq", "amqp://me:pw@localhost:1/v"),
    "amqp://me:pw@127.0.0.1:1/v",
  );
  assert.equal(normalizeBrokerUrl("sqs", "http://localhost:4566"), "http://127.0.0.1:4566");
});

test("a URL that the tests cannot follow is refused, and its password is not printed", () => {
  const refusals = {
    "localhost:6379": /must be a URL/,
    "redis://cache.invalid": /on this machine/,
    "rediss://localhost": /begin with redis:/,
    "redis://localhost/3": /database 0/,
    "redis://:secret@localhost": /^(?!.*secret).*without a password/,
  };
  for (const [url, why] of Object.entries(refusals)) {
    assert.throws(() => normalizeBrokerUrl("redis", url), why);
  }
});

test("a folder does not select the tests that use a cloud account", () => {
  for (const args of [["--", "tests"], ["--short", "--", "tests"], ["deno", "--", "tests"]]) {
    const jobs = jobsOf(args);
    assert.ok(jobs.includes("deno tests/repository/selection_test.ts"));
    assert.deepEqual(jobs.filter((job) => job.includes("tests/live/")), []);
  }
});
