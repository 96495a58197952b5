/**
 * Tests which jobs each test command selects (`tools/test/selection.ts`), and the URLs with which a
 * user supplies a running broker (`tools/test/named_brokers.ts`).
 *
 * A _job_ is one test process. The _quick_ run (`npm test`) and `--rest` together make up the
 * _short_ run.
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
  assert.doesNotMatch(script, /^step .*(deno|task|npm) test(?! --no-run$)/m);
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

test("the quick run covers each platform, and needs only Redis and the conformance suite", () => {
  const { jobs } = select([]);
  assert.deepEqual(
    new Set(jobs.flatMap(({ target: file }) => requiredServers(file, true))),
    new Set(["redis", "conformance"]),
  );
  assert.deepEqual(
    new Set(jobs.map(({ runner }) => runner.platform)),
    new Set(["deno", "bun", "node"]),
  );
  assert.ok(
    jobs.some(({ target: file }) => file === "tests/platforms/workerd_test.ts"),
    "the quick run is missing the workerd test",
  );
});

test("setting a broker's URL adds its suite to the quick run, and nothing else", () => {
  const added = jobsOf([], ["redis", "rabbitmq"]).filter((job) => !jobsOf([]).includes(job));
  assert.deepEqual(added, ["deno tests/transports/rabbitmq/suite_test.ts"]);
});

test("setting the Redis URL moves a file that starts its own Redis from the quick run to --rest", () => {
  const job = "deno tests/features/companion/store_redis_test.ts";
  assert.ok(jobsOf([]).includes(job), `the quick run is missing '${job}'`);
  assert.ok(jobsOf(["--rest"], ["redis"]).includes(job), `--rest is missing '${job}'`);
});

const INVALID_ARGUMENTS = [
  {
    what: "an unknown argument",
    args: ["--shrot"],
    error: /'--shrot': choose from --quick, --rest/,
  },
  { what: "two run flags", args: ["--quick", "--all"], error: /choose one/ },
  { what: "arguments that match no file", args: ["--quick", "oldest"], error: /no test file fits/ },
];

for (const { what, args, error } of INVALID_ARGUMENTS) {
  test(`select() throws for ${what}`, () => {
    assert.throws(() => select(args), error);
  });
}

const VALID_URLS = [
  { broker: "redis", url: "redis://localhost/0", normalized: "redis://127.0.0.1:6379" },
  {
    broker: "rabbitmq",
    url: "amqp://me:pw@localhost:1/v",
    normalized: "amqp://me:pw@127.0.0.1:1/v",
  },
  { broker: "sqs", url: "http://localhost:4566", normalized: "http://127.0.0.1:4566" },
];

for (const { broker, url, normalized } of VALID_URLS) {
  test(`normalizeBrokerUrl() converts ${url} to ${normalized}`, () => {
    assert.equal(normalizeBrokerUrl(broker, url), normalized);
  });
}

const INVALID_REDIS_URLS = [
  { what: "no scheme", url: "localhost:6379", error: /must be a URL/ },
  { what: "a remote host", url: "redis://cache.invalid", error: /on this machine/ },
  { what: "TLS", url: "rediss://localhost", error: /begin with redis:/ },
  { what: "a database other than 0", url: "redis://localhost/3", error: /database 0/ },
  {
    what: "a password, and does not print it",
    url: "redis://:secret@localhost",
    error: /^(?!.*secret).*without a password/,
  },
];

for (const { what, url, error } of INVALID_REDIS_URLS) {
  test(`normalizeBrokerUrl() rejects a Redis URL with ${what}`, () => {
    assert.throws(() => normalizeBrokerUrl("redis", url), error);
  });
}

for (const args of [["--", "tests"], ["--short", "--", "tests"], ["deno", "--", "tests"]]) {
  test(`selecting a folder with '${args.join(" ")}' omits the tests that use a cloud account`, () => {
    const jobs = jobsOf(args);
    assert.ok(
      jobs.includes("deno tests/repository/selection_test.ts"),
      `this file is not among the ${jobs.length} selected jobs`,
    );
    assert.deepEqual(jobs.filter((job) => job.includes("tests/live/")), []);
  });
}
