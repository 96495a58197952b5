/**
 * Runs the examples that need no broker, and the README's first program, on every platform.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { root } from "../../tools/shell.ts";
import { shell } from "../fixtures/brokers/shell.ts";
import { child, type Platform, platformPath, requireOrSkip, test } from "../fixtures/harness.ts";

const folder = new URL("../../examples/", import.meta.url);
const examples = existsSync(folder)
  // Examples that need a broker run in tests/transports/<broker>/examples_test.ts.
  ? readdirSync(folder).filter((name) =>
    /^(?!_|redis_|rabbitmq_|artemis_|kafka_|pulsar_|sqs_|service_bus_|postgres_).*\.ts$/.test(name)
  ).sort()
  : [];

const START: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "--no-prompt"],
  bun: ["run"],
  node22: [],
  node24: [],
};

/** The Deno permissions of each example; the default is none. */
const NEEDS: Readonly<Record<string, readonly string[]>> = {
  // The SDK of OpenTelemetry reads its settings from the environment.
  "tracing.ts": ["--allow-env", "--allow-sys=hostname"],
};

test("there are examples", () => assert.notDeepEqual(examples, []));

test("the demo shows messages handled, retried, dead-lettered and looked at", async () => {
  const { stdout } = await child("deno", ["run", "--no-prompt", "examples/demo.ts"]);
  for (
    const line of [
      "Publishing three messages",
      "  handled: order 1042, attempt 1",
      "  retried: attempt 1 of urn:babel:orders:paid failed",
      "  handled: payment of order 1042, attempt 2",
      "  dead-lettered to 'orders.dlq': urn:babel:orders:shipped (failed)",
      "Looking at 'orders.dlq'",
    ]
  ) assert.ok(stdout.split("\n").includes(line), `${line}\n${stdout}`);
  const record = JSON.parse(stdout.slice(stdout.indexOf("\n{\n"), stdout.lastIndexOf("}") + 1));
  assert.deepEqual([record.attempts, record.dead_letter.reason], [3, "failed"]);
});

for (const platform of Object.keys(START) as Platform[]) {
  const ignore = requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'");
  for (const example of examples) {
    test(`examples/${example} runs on ${platform} and ends by itself`, async () => {
      const needs = platform === "deno" ? NEEDS[example] ?? [] : [];
      const ended = await child(platform, [...START[platform], ...needs, `examples/${example}`]);
      assert.equal(ended.timedOut, false, "it did not end by itself");
      assert.equal(ended.code, 0, ended.stdout + ended.stderr);
      assert.notEqual(ended.stdout, "", "it printed nothing");
    }, { ignore });
  }
}

for (const platform of ["deno", "bun"] as const) {
  test(`the test of the shop passes on ${platform}`, async () => {
    const flags = platform === "deno" ? ["--no-check", "--no-prompt"] : ["--timeout", "60000"];
    const args = ["test", ...flags, "./examples/shop/shop_test.ts"];
    const { code, stdout, stderr } = await child(platform, args, { timeoutMs: 90_000 });
    assert.equal(code, 0, stdout + stderr);
    assert.match(stdout + stderr, /\b1 pass/);
  }, { ignore: requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'") });
}

test("the example of tracing shows one tree: the retry and the mail below the publish", async () => {
  const args = ["run", "--no-prompt", ...NEEDS["tracing.ts"]!, "examples/tracing.ts"];
  const { stdout } = await child("deno", args);
  assert.deepEqual(stdout.split("\n").filter((line) => /^ +\S/.test(line)), [
    "  process orders (error: the ledger is busy)",
    "    settle orders",
    "  process orders",
    "    send orders",
    "      process orders",
    "        settle orders",
    "    settle orders",
  ]);
});

/** The commands that the README gives for its first program. */
const HELLO_COMMANDS: readonly { readonly platform: Platform; readonly command: string }[] = [
  { platform: "node22", command: "node hello.ts" },
  { platform: "bun", command: "bun hello.ts" },
  { platform: "deno", command: "deno run hello.ts" },
];

/** Copies the checkout `$1` to `$2`, without installed packages, and saves the program `$3`. */
const COPY_WITH_HELLO = `
set -e
mkdir "$2"
tar -cf - -C "$1" --exclude=node_modules --exclude=.git --exclude=.out . | tar -xf - -C "$2"
printf %s "$3" > "$2/hello.ts"
`;

for (const { platform, command } of HELLO_COMMANDS) {
  test(`the README's first program runs with '${command}' in a clone with no install`, async () => {
    const readme = readFileSync(`${root}README.md`, "utf8");
    assert.ok(readme.includes(`\`${command}\``), `the README does not give '${command}'`);
    const [, program = ""] = /^```ts\n([^]*?)^```$/m.exec(readme)!;

    // A copy below `.out/` would find the checkout's `node_modules`. Deno lets tests write only to
    // `.out/`, so the shell creates and removes the copy, as it does for the brokers' folders.
    const created = await shell('mktemp -d "${TMPDIR:-/tmp}/bq-hello.XXXXXX"');
    assert.equal(created.code, 0, created.stderr);
    const scratch = created.stdout.trim();
    try {
      const cwd = `${scratch}/bq`;
      const copied = await shell(COPY_WITH_HELLO, root, cwd, program);
      assert.equal(copied.code, 0, copied.stderr);
      assert.equal(existsSync(`${cwd}/node_modules`), false);

      const { code, stdout, stderr } = await child(platform, command.split(" ").slice(1), { cwd });
      assert.deepEqual({ code, stdout }, { code: 0, stdout: "order 1042\n" }, stdout + stderr);
    } finally {
      await shell('rm -rf "$1"', scratch);
    }
  }, { ignore: requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'") });
}
