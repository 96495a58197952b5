/**
 * Tests what `bq` displays: masked and truncated data (`cli/text/secrets.ts`,
 * `cli/terminal/messages.ts`), its own name in help and completions (`cli/commands/completion.ts`),
 * and the rates of `stats --watch` (`cli/commands/stats_watch.ts`).
 *
 * `babelqueue` is the program's second name. Exit code 2 is a usage error.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions, memory, MemoryStore } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import { toBase64Text } from "@bq/core/transport";
import { RateMeter } from "../../cli/commands/stats_watch.ts";
import { MASK, maskEncrypted } from "../../cli/text/secrets.ts";
import { bytes, text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { Chance } from "../simulation/chance.ts";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "./command.ts";

const URN = "urn:babel:files:stored";

/** Dead-letters a message with this JSON as its data. Returns a folder with the broker's config. */
async function folderWithDeadLetter(
  data: string,
  options: BabelQueueOptions = {},
): Promise<string> {
  const store = new MemoryStore();
  const worker = new BabelQueue(memory({ store }), {
    maxAttempts: 1,
    deadLetter: true,
    onEvent() {},
    ...options,
  });
  worker.handle(URN, () => Promise.reject(new Error("no")));
  const meta = '{"id":"a","queue":"default","lang":"go","schema_version":1,"created_at":1}';
  await worker.publishRaw(
    "default",
    bytes(`{"job":"${URN}","trace_id":"t","data":${data},"meta":${meta},"attempts":0}`),
  );
  await worker.consume({ waitMs: 0 });
  await worker.close();
  return folderWithConfig({ transport: () => memory({ store }) });
}

test("maskEncrypted() keeps a path or a class name that is also valid base64", () => {
  const plain = [
    "exports/2031/February/NorthWarehouse/770",
    "AbstractSingletonProxyFactoryBeanManager",
  ];
  assert.deepEqual(maskEncrypted({ plain }), { plain });
});

test("maskEncrypted() masks each of 20,000 random ciphertexts", () => {
  const chance = new Chance(1);
  const randomCiphertext = () =>
    toBase64Text(Uint8Array.from({ length: 30 }, () => chance.next() * 256));
  const masked = maskEncrypted({ all: Array.from({ length: 20_000 }, randomCiphertext) });
  assert.deepEqual([...new Set(masked.all as string[])], [MASK]);
});

test("dlq edit changes a field that looks encrypted only with --not-encrypted", async () => {
  const cwd = await folderWithDeadLetter('{"key":"q8Zr1LmW0aTx7KbN3vYc5HdJ9sUe2GfP6oRi4XwB"}');
  const edit = ["dlq", "edit", "default.dlq", "--set", "key=k", "--yes"];
  const refused = await runBq(edit, { cwd });
  assert.notEqual(refused.code, 0);
  assert.match(refused.stdout + refused.stderr, /--not-encrypted/);
  assertExitCode(await runBq([...edit, "--not-encrypted"], { cwd }));
  const [edited] = valuesIn(await runBq(["peek", "default", "--json"], { cwd }));
  assert.deepEqual(edited.data, { key: "k" });
});

test("on a terminal, dlq show truncates data without --full, and rounds no number", async () => {
  const numbers = '"rate":0.12345678901234567890123,"ids":[9007199254740993]';
  const cwd = await folderWithDeadLetter(`{${numbers},"file":"${"a b".repeat(100_000)}"}`);
  const show = async (...flags: string[]) =>
    assertExitCode(await runBq(["dlq", "show", "default.dlq", ...flags], { cwd, columns: 80 }));
  const { stdout, stderr } = await show();
  // The data is truncated to 20,000 characters. The rest is a margin for the other fields.
  assert.ok(stdout.length < 21_000, `printed ${stdout.length} characters`);
  assert.match(stdout, /"rate": 0\.12345678901234567890123,/);
  assert.match(stderr, /pass --full to see everything/);

  const full = await show("--full");
  assert.ok(full.stdout.length > 300_000, `--full printed ${full.stdout.length} characters`);
  const json = await show("--json");
  assert.ok(json.stdout.includes(numbers), `--json starts with ${json.stdout.slice(0, 1_000)}`);
});

for (const stack of [true, false]) {
  const outcome = stack ? "a stack trace" : "no stack trace";
  test(`deadLetter.stack: ${stack} records ${outcome}, and no personal data`, async () => {
    const worker = new BabelQueue(memory(), {
      maxAttempts: 1,
      deadLetter: { stack },
      onEvent() {},
    });
    const schemas = mapProvider({
      [URN]: { properties: { mail: { type: "string", "x-gdpr-sensitive": "contact" } } },
    });
    worker.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32).fill(1)) }));
    worker.handle(URN, function sendMail({ mail }) {
      // The email address is placed so that it looks like a stack frame.
      throw new Error(`no box\n    at ${mail}`);
    });
    await worker.publish(URN, { mail: "ada@example.com" });
    await worker.consume({ waitMs: 0 });
    const [record] = await Array.fromAsync(worker.peek("default.dlq"));
    await worker.close();
    const { error } = JSON.parse(text(record!.body)).dead_letter;
    assert.equal(/\n +at .*sendMail /.test(error), stack, error);
    assert.doesNotMatch(error, /ada@/);
  });
}

test("completion and complete print to run()'s stdout, with no duplicates on a rerun", async () => {
  for (let round = 0; round < 2; round++) {
    assert.match(assertExitCode(await runBq(["completion", "zsh"])).stdout, /compdef/);
    const { stdout } = assertExitCode(await runBq(["complete", "--", "dlq", "re"]));
    assert.equal(stdout.match(/^redrive\t/gm)?.length, 1, `round ${round} printed: ${stdout}`);
  }
});

for (const shell of ["bash", "zsh", "fish", "powershell"]) {
  test(`the ${shell} completion script for --name babelqueue calls that name, not bq`, async () => {
    const { stdout } = assertExitCode(await runBq(["completion", shell, "--name", "babelqueue"]));
    assert.match(stdout, /\bbabelqueue complete\b/);
    assert.doesNotMatch(stdout, /\bbq\b/);
  });
}

test("completion rejects an unknown --name, and lists the valid names", async () => {
  const { stderr } = assertExitCode(await runBq(["completion", "bash", "--name", "other"]), 2);
  assert.match(stderr, /bq, babelqueue/);
});

test("when started as babelqueue, every help text uses that name instead of bq", async () => {
  const collectHelp = async (path: string[]): Promise<string[]> => {
    const { stdout } = assertExitCode(await runBq([...path, "--help"], { name: "babelqueue" }));
    assert.ok(stdout.startsWith(["Usage: babelqueue", ...path].join(" ")), stdout);
    const listed = stdout.split("\nCommands:\n")[1]?.split("\n\n")[0] ?? "";
    const helps = [stdout];
    for (const [, command] of listed.matchAll(/^ {2}(?!help\b)([a-z]+)/gm)) {
      helps.push(...await collectHelp([...path, command!]));
    }
    return helps;
  };
  const allHelp = (await collectHelp([])).join("");
  assert.match(allHelp, /^ {2}babelqueue dlq drop orders\.dlq /m);
  assert.match(allHelp, /\| babelqueue check --json/);
  assert.match(allHelp, /\bbq\.config\.ts\b/);
  assert.deepEqual(allHelp.match(/.*\bbq\s.*/g), null);
});

test("by default, the help uses the name bq", async () => {
  assert.match(assertExitCode(await runBq(["--help"])).stdout, /^Usage: bq [^]*^ {2}bq stats$/m);
});

test("when started as babelqueue, hints use that name, but 'bq' in user text is kept", async () => {
  const store = new MemoryStore();
  const worker = new BabelQueue(memory({ store }), {
    maxAttempts: 1,
    deadLetter: true,
    onEvent() {},
  });
  worker.handle(URN, () => Promise.reject(new Error("bq load has failed")));
  await worker.publish(URN, {});
  await worker.consume({ waitMs: 0 });
  await worker.close();
  const asBabelqueue = {
    cwd: folderWithConfig({ transport: () => memory({ store }) }),
    name: "babelqueue",
  } as const;
  const groups = assertExitCode(await runBq(["dlq", "groups", "default.dlq"], asBabelqueue));
  assert.match(groups.stdout, /bq load has failed/);
  assert.match(
    assertExitCode(await runBq(["bq stats"], asBabelqueue), 2).stderr,
    /unknown command 'bq stats'/,
  );
  assert.match(groups.stderr, /^ {2}babelqueue dlq ls default\.dlq --where /m);
  const hints = [
    { command: ["ls"], hint: /Run 'babelqueue stats' to list/ },
    { command: ["redrive", "--yes"], hint: /'babelqueue stats' lists/ },
  ];
  for (const { command, hint } of hints) {
    const { stderr } = await runBq(["dlq", ...command, "other.dlq"], asBabelqueue);
    assert.match(stderr, hint);
  }
});

test("RateMeter averages over 30 s, and estimates when the queue will be empty", () => {
  const meter = new RateMeter();
  const addAtSecond = (second: number, counts: { ready: number | null; deadLetters: number }) =>
    meter.add({ queue: "q", ...counts }, second * 1_000);

  const first = addAtSecond(0, { ready: 100, deadLetters: 0 });
  assert.deepEqual(first, { readyPerSecond: null, deadPerSecond: null, emptyInMs: null });

  const growing = addAtSecond(10, { ready: 1_100, deadLetters: 5 });
  assert.deepEqual(growing, { readyPerSecond: 100, deadPerSecond: 0.5, emptyInMs: null });

  const unknown = addAtSecond(20, { ready: null, deadLetters: 5 });
  assert.deepEqual(unknown, { readyPerSecond: null, deadPerSecond: 0.25, emptyInMs: null });

  // The window now starts at 10 s. The queue shrank by 300 in 30 s, so 800 more take 80 s.
  const draining = addAtSecond(40, { ready: 800, deadLetters: 5 });
  assert.deepEqual(draining, { readyPerSecond: -10, deadPerSecond: 0, emptyInMs: 80_000 });

  const empty = addAtSecond(400, { ready: 0, deadLetters: 5 });
  assert.equal(empty.emptyInMs, 0);
});

test("stats --watch prints rates from its second round, and exits with 0 on Ctrl-C", async () => {
  const stop = new AbortController();
  const transport = memory();
  const size = transport.size;
  let rounds = 0;
  // The queue has 90 messages in round 1, and 80 in round 2. Ctrl-C interrupts round 3.
  transport.size = async (queue) => {
    if (queue === "q") {
      rounds++;
      if (rounds === 3) stop.abort();
    }
    return { ...await size(queue), ready: queue === "q" ? 100 - 10 * rounds : 0 };
  };
  const cwd = folderWithConfig({ transport: () => transport });
  const args = ["stats", "q", "--watch", "--every", "0.01", "--json"];
  const [first, second, ...laterRounds] = valuesIn(
    assertExitCode(await runBq(args, { cwd, signal: stop.signal })),
  );
  assert.equal(first.readyPerSecond, null);
  assert.equal(second.ready, 80);
  assert.deepEqual(laterRounds, []);
  assert.ok(second.readyPerSecond < 0, `readyPerSecond is ${second.readyPerSecond}`);
  assert.ok(second.emptyInMs > 0, `emptyInMs is ${second.emptyInMs}`);
});

test("stats --every without --watch is a usage error", async () => {
  const cwd = folderWithConfig({ transport: () => memory() });
  assert.equal((await runBq(["stats", "--every", "1"], { cwd })).code, 2);
});
