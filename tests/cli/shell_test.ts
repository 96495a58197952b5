/**
 * Tests command lines that a shell has changed, and the output that a shell or its log gets.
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
const WRITERS = [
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

async function refuses(shop: Shop, line: string, why: RegExp): Promise<void> {
  assert.match(assertExitCode(await shop.bq(line), 2).stderr, why, line);
}

test("every writer refuses a filter that a redirection has cut", async () => {
  const shop = await new Shop().fail(...orders(2));
  for (const writer of WRITERS) {
    for (const slip of ["-w age", "--where=attempts", "-wdue", "-w data.shop:1 -yw attempts"]) {
      await refuses(
        shop,
        `${writer} --yes ${slip}`,
        /treated '>' as a redirect and dropped the rest/,
      );
    }
  }
  assertExitCode(await shop.bq("dlq ls orders.dlq -w attempts"));
  assertExitCode(await shop.bq(`${DROP} --dry-run -w attempts`, { columns: 80 }));
  assert.match(
    assertExitCode(await shop.bq(`${DROP} --dry-run -w -age`)).stderr,
    /warning: .*dropped the rest of the filter/,
  );
});

test("every writer refuses what an empty variable leaves", async () => {
  const shop = await new Shop().fail(...orders(2));
  const slips = ["-w --dry-run", "-w -n5", "-w --help", "--label --max=1", "-w error~''"];
  const others = [
    "pause orders",
    "jobs cancel a",
    "schedules remove a",
    "import a",
    "publish a {}",
  ];
  const lines = [
    ...WRITERS.flatMap((writer) => slips.map((slip) => `${writer} --yes ${slip}`)),
    ...others.map((other) => `${other} --label --dry-run`),
    `${DROP} --yes --keep --json --dry-run`,
  ];
  for (const line of lines) await refuses(shop, line, /Is a shell variable empty/);
  assert.equal((await shop.data("orders.dlq")).length, 2);
});

test("a filter that only resembles a slip works, and the plan shows it", async () => {
  const shop = await new Shop().fail(...orders(2));
  for (const filter of ["-network", "-warning", "-yellow", '"attempts"', "error:*"]) {
    const { stdout } = assertExitCode(await shop.bq(`${DROP} --dry-run -w ${filter}`));
    assert.match(stdout, /drop 2 /);
    assert.ok(stdout.includes(`  filter: ${filter}\n`));
  }
  assertExitCode(await shop.bq(`${DROP} --dry-run --where=--yes`));
});

test("on Windows, a term or an assignment in single quotes is refused", async () => {
  const shop = await new Shop().fail(...orders(2));
  // This also loads the config, which needs the real platform's paths.
  assertExitCode(await shop.bq("dlq ls orders.dlq"));
  await onWindows(async () => {
    for (const slip of ["-w 'data.shop:1'", "--where='-urn:a'", "-w 'id:1 b'", "--set 'a=1'"]) {
      await refuses(shop, `dlq edit orders.dlq --yes ${slip}`, /use double quotes/);
    }
    for (const phrase of ["'two words'", "'error: gone'", "'an error:5'", "'key:9' urn:*"]) {
      assertExitCode(await shop.bq(["dlq", "ls", "orders.dlq", "-w", phrase]));
    }
    assert.match((await shop.bq("dlq drop --help")).stdout, /--where "age>30d"/);
  });
});

test("on Windows, a hint keeps its meaning and has nothing that a shell expands", async () => {
  const error = JSON.stringify('can\'t find "$a" in `%PATH%` & “C:\\');
  const filter = `it's -data."a.b":1,2* header.x.y!=1 age>1h 30m error=${error}`;
  const word = await onWindows(() => shellFilter(filter));
  assert.match(word, /^"[^"“$`%!&]+"$/);
  assert.deepEqual(parseFilter(word.slice(1, -1)).terms, parseFilter(filter).terms);
  assert.deepEqual(await onWindows(() => ["a b", "$a's"].map(shellWord)), ['"a b"', "'$a''s'"]);
});

test("on Windows, an export to standard output is ASCII with the same values", async () => {
  const shop = await new Shop().fail({ name: "Zoë 🎈" });
  const plain = assertExitCode(await shop.bq("export orders.dlq"));
  const escaped = assertExitCode(await onWindows(() => shop.bq("export orders.dlq")));
  assert.match(escaped.stdout, /^[ -~]+\n$/);
  assert.deepEqual(valuesIn(escaped), valuesIn(plain));
});

test("lists and plans omit passwords and frames, but exact output has both", async () => {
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
  for (const line of ["dlq ls orders.dlq", `${DROP} --dry-run`]) {
    const { stdout } = assertExitCode(await run(line));
    assert.match(stdout, /not saved.*\*\*\*@db is down/);
    assert.doesNotMatch(stdout, /hunter22|shell_test/);
  }
  for (const line of ["dlq ls orders.dlq --json", "dlq show orders.dlq", "export orders.dlq"]) {
    assert.match(assertExitCode(await run(line)).stdout, /shell_test[^]*hunter22/);
  }
  await client.close();
});

test("dlq groups prints a group's causes, and no part of a password", async () => {
  for (const url of ["mysql://app:hunter@db", "mysql://app:hunter!two@db.example.com"]) {
    const shop = await new Shop().fail({ fault: `${url} is down\n    Caused by: EPIPE` });
    const { stdout, stderr } = assertExitCode(await shop.bq("dlq groups orders.dlq"));
    assert.match(stderr, /EPIPE/);
    assert.doesNotMatch(stdout + stderr, /hunter/);
  }
});

test("a command without its group is answered with the whole name", async () => {
  assert.match(
    assertExitCode(await runBq(["redrive", "a", "-y"]), 2).stderr,
    /Did you mean dlq redrive\?/,
  );
  assert.match(assertExitCode(await runBq(["drop"]), 2).stderr, /dlq drop or timers drop\?/);
  assert.match(assertExitCode(await runBq(["srve"]), 2).stderr, /Did you mean serve\?/);
});
