/**
 * Tests how `bq` handles arguments that a shell has mangled (`cli/steps/shell_mistakes.ts`), and
 * that its output is safe to paste into a shell or keep in a log (`cli/text/`).
 *
 * A _write command_ changes messages, timers or jobs. Exit code 2 is a usage error.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { parseFilter } from "@bq/core/operations";
import assert from "node:assert/strict";
import process from "node:process";
import { shellFilter, shellWord } from "../../cli/text/shell.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "./command.ts";
import { ORDER, orders, Shop } from "./shop.ts";

const DROP = "dlq drop orders.dlq";
const WRITE_COMMANDS = [
  DROP,
  "dlq redrive orders.dlq",
  "dlq edit orders.dlq --set a=1",
  "timers drop orders",
  "timers now orders",
  "jobs retry",
];

async function onWindows<Result>(work: () => Result): Promise<Awaited<Result>> {
  const real = Object.getOwnPropertyDescriptor(process, "platform")!;
  Object.defineProperty(process, "platform", { value: "win32", configurable: true });
  try {
    return await work();
  } finally {
    Object.defineProperty(process, "platform", real);
  }
}

async function assertUsageError(shop: Shop, line: string, error: RegExp): Promise<void> {
  const { code, stdout, stderr } = await shop.bq(line);
  const details = `'${line}' exited with ${code}: ${stdout}${stderr}`;
  assert.equal(code, 2, details);
  assert.match(stderr, error, details);
}

test("every write command rejects a filter that was cut off at an unquoted >", async () => {
  // The shell turns `-w age>30d` into `-w age`, and redirects the output to the file `30d`.
  const shop = await new Shop().fail(...orders(2));
  for (const command of WRITE_COMMANDS) {
    for (const mistake of ["-w age", "--where=attempts", "-wdue", "-w data.shop:1 -yw attempts"]) {
      await assertUsageError(
        shop,
        `${command} --yes ${mistake}`,
        /treated '>' as a redirect and dropped the rest/,
      );
    }
  }
});

test("a bare field name is a valid filter for a read-only command, or on a terminal", async () => {
  const shop = await new Shop().fail(...orders(2));
  assertExitCode(await shop.bq("dlq ls orders.dlq -w attempts"));
  assertExitCode(await shop.bq(`${DROP} --dry-run -w attempts`, { columns: 80 }));
});

test("a filter that is a negated bare field name only causes a warning", async () => {
  const shop = await new Shop().fail(...orders(2));
  assert.match(
    assertExitCode(await shop.bq(`${DROP} --dry-run -w -age`)).stderr,
    /warning: .*dropped the rest of the filter/,
  );
});

test("every write command rejects an option whose value was an empty shell variable", async () => {
  // With an empty variable, `-w $FILTER --dry-run` arrives as `-w --dry-run`.
  const shop = await new Shop().fail(...orders(2));
  const mistakes = ["-w --dry-run", "-w -n5", "-w --help", "--label --max=1", "-w error~''"];
  const otherCommands = [
    "pause orders",
    "resume orders",
    "jobs cancel a",
    "schedules remove a",
    "schedules run a",
    "import a",
    "publish a {}",
  ];
  const lines = [
    ...WRITE_COMMANDS.flatMap((command) =>
      mistakes.map((mistake) => `${command} --yes ${mistake}`)
    ),
    ...otherCommands.map((command) => `${command} --label --dry-run`),
    `${DROP} --yes --keep --json --dry-run`,
  ];
  for (const line of lines) await assertUsageError(shop, line, /Is a shell variable empty/);
  assert.equal((await shop.data("orders.dlq")).length, 2);
});

test("a filter that resembles a shell mistake is accepted, and shown in the plan", async () => {
  const shop = await new Shop().fail(...orders(2));
  for (const filter of ["-network", "-warning", "-yellow", '"attempts"', "error:*"]) {
    const { stdout } = assertExitCode(await shop.bq(`${DROP} --dry-run -w ${filter}`));
    assert.match(stdout, /drop 2 /);
    assert.ok(stdout.includes(`  filter: ${filter}\n`), `the plan omits ${filter}: ${stdout}`);
  }
  assertExitCode(await shop.bq(`${DROP} --dry-run --where=--yes`));
});

test("on Windows, a single-quoted term or assignment is rejected, unlike a phrase", async () => {
  const shop = await new Shop().fail(...orders(2));
  // This also loads the config, which needs the real platform's paths.
  assertExitCode(await shop.bq("dlq ls orders.dlq"));
  await onWindows(async () => {
    // cmd.exe passes single quotes on as part of the value.
    for (const mistake of ["-w 'data.shop:1'", "--where='-urn:a'", "-w 'id:1 b'", "--set 'a=1'"]) {
      await assertUsageError(shop, `dlq edit orders.dlq --yes ${mistake}`, /use double quotes/);
    }
    for (const phrase of ["'two words'", "'error: gone'", "'an error:5'", "'key:9' urn:*"]) {
      assertExitCode(await shop.bq(["dlq", "ls", "orders.dlq", "-w", phrase]));
    }
    assert.match((await shop.bq("dlq drop --help")).stdout, /--where "age>30d"/);
  });
});

test("on Windows, shellFilter() keeps the terms, and leaves nothing to expand", async () => {
  const error = JSON.stringify('can\'t find "$a" in `%PATH%` & “C:\\');
  const filter = `it's -data."a.b":1,2* header.x.y!=1 age>1h 30m error=${error}`;
  const word = await onWindows(() => shellFilter(filter));
  assert.match(word, /^"[^"“$`%!&]+"$/);
  assert.deepEqual(parseFilter(word.slice(1, -1)).terms, parseFilter(filter).terms);
});

test("on Windows, shellWord() double-quotes a space, and single-quotes a dollar sign", async () => {
  assert.equal(await onWindows(() => shellWord("a b")), '"a b"');
  assert.equal(await onWindows(() => shellWord("$a's")), "'$a''s'");
});

test("on Windows, an export to standard output is ASCII with the same values", async () => {
  const shop = await new Shop().fail({ name: "Zoë 🎈" });
  const plain = assertExitCode(await shop.bq("export orders.dlq"));
  const escaped = assertExitCode(await onWindows(() => shop.bq("export orders.dlq")));
  assert.match(escaped.stdout, /^[ -~]+\n$/);
  assert.deepEqual(valuesIn(escaped), valuesIn(plain));
});

test("only on Windows, an export to standard output recommends --out", async () => {
  const shop = await new Shop().fail({ name: "Zoë" });
  assert.match((await onWindows(() => shop.bq("export orders.dlq"))).stderr, /use --out/);
  assert.doesNotMatch((await shop.bq("export orders.dlq")).stderr, /--out/);
});

test("lists and plans omit passwords and stacks, unlike --reveal and export", async () => {
  const store = new MemoryStore();
  const options = { queue: "orders", deadLetter: { stack: true }, maxAttempts: 1, onEvent() {} };
  const client = new BabelQueue(memory({ store }), options);
  client.handle(ORDER, () => {
    throw new Error("not saved", { cause: new Error("mysql://app:hunter22@db is down") });
  });
  await client.publish(ORDER, {});
  await client.consume({ waitMs: 0 });
  const run = (line: string) =>
    runBq(line.split(" "), { cwd: folderWithConfig({ transport: memory({ store }) }) });

  // The stack frames contain this file's name, `shell_test`.
  for (const line of ["dlq ls orders.dlq", `${DROP} --dry-run`]) {
    const { stdout } = assertExitCode(await run(line));
    assert.match(stdout, /not saved.*\*\*\*@db is down/, `'${line}' printed: ${stdout}`);
    assert.doesNotMatch(stdout, /hunter22|shell_test/, `'${line}' printed: ${stdout}`);
  }
  for (
    const line of [
      "dlq ls orders.dlq --json --reveal",
      "dlq show orders.dlq --reveal",
      "export orders.dlq",
    ]
  ) {
    const { stdout } = assertExitCode(await run(line));
    assert.match(stdout, /shell_test[^]*hunter22/, `'${line}' printed: ${stdout}`);
  }
  await client.close();
});

for (const url of ["mysql://app:hunter@db", "mysql://app:hunter!two@db.example.com"]) {
  test(`dlq groups prints a group's causes, but no part of the password in ${url}`, async () => {
    const shop = await new Shop().fail({ fault: `${url} is down\n    Caused by: EPIPE` });
    const { stdout, stderr } = assertExitCode(await shop.bq("dlq groups orders.dlq"));
    assert.match(stderr, /EPIPE/);
    assert.doesNotMatch(stdout + stderr, /hunter/);
  });
}

test("a subcommand without its parent exits with 2, and suggests the full command", async () => {
  assert.match(
    assertExitCode(await runBq(["redrive", "a", "-y"]), 2).stderr,
    /Did you mean dlq redrive\?/,
  );
  assert.match(assertExitCode(await runBq(["drop"]), 2).stderr, /dlq drop or timers drop\?/);
});

test("a misspelt command is a usage error that suggests the nearest name", async () => {
  assert.match(assertExitCode(await runBq(["srve"]), 2).stderr, /Did you mean serve\?/);
});
