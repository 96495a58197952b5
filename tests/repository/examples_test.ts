/**
 * Runs the programs in `examples/` that need no broker, and the README's first program, on every
 * platform.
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

const RUN_ARGS: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "--no-prompt"],
  bun: ["run"],
  node: [],
};

/** The Deno permissions of each example; the default is none. */
const DENO_PERMISSIONS: Readonly<Record<string, readonly string[]>> = {
  // The OpenTelemetry SDK reads its settings from the environment.
  "tracing.ts": ["--allow-env", "--allow-sys=hostname"],
};

test("examples/ has programs that need no broker", () => assert.notDeepEqual(examples, []));

test("the demo shows messages handled, retried, dead-lettered and inspected", async () => {
  const { stdout } = await child("deno", ["run", "--no-prompt", "examples/demo.ts"]);
  const expectedLines = [
    "Publishing three messages",
    "  handled: order 1042, attempt 1",
    "  retried: attempt 1 of urn:babel:orders:paid failed",
    "  handled: payment of order 1042, attempt 2",
    "  dead-lettered to 'orders.dlq': urn:babel:orders:shipped (failed)",
    "Looking at 'orders.dlq'",
  ];
  for (const line of expectedLines) {
    assert.ok(stdout.split("\n").includes(line), `'${line}' is missing from:\n${stdout}`);
  }
  const record = JSON.parse(stdout.slice(stdout.indexOf("\n{\n"), stdout.lastIndexOf("}") + 1));
  assert.equal(record.attempts, 3);
  assert.equal(record.dead_letter.reason, "failed");
});

for (const platform of Object.keys(RUN_ARGS) as Platform[]) {
  const ignore = requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'");
  for (const example of examples) {
    test(`examples/${example} runs on ${platform} and exits by itself`, async () => {
      const permissions = platform === "deno" ? DENO_PERMISSIONS[example] ?? [] : [];
      const result = await child(platform, [
        ...RUN_ARGS[platform],
        ...permissions,
        `examples/${example}`,
      ]);
      assert.equal(result.timedOut, false, "the example did not exit by itself");
      assert.equal(result.code, 0, result.stdout + result.stderr);
      assert.notEqual(result.stdout, "", "the example printed nothing");
    }, { ignore });
  }
}

for (const platform of ["deno", "bun"] as const) {
  test(`examples/shop/shop_test.ts passes on ${platform}`, async () => {
    const flags = platform === "deno" ? ["--no-check", "--no-prompt"] : ["--timeout", "60000"];
    const args = ["test", ...flags, "./examples/shop/shop_test.ts"];
    const { code, stdout, stderr } = await child(platform, args, { timeoutMs: 90_000 });
    assert.equal(code, 0, stdout + stderr);
    assert.match(stdout + stderr, /\b1 pass/);
  }, { ignore: requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'") });
}

test("the tracing example prints one span tree, with the retry and the mail nested under the publish", async () => {
  const args = ["run", "--no-prompt", ...DENO_PERMISSIONS["tracing.ts"]!, "examples/tracing.ts"];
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
  { platform: "node", command: "node hello.ts" },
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
