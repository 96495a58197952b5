/**
 * What the command shows of a message and of a queue, and what it keeps back.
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

/** Dead-letters one message with this text as its data, and returns the folder of a config for its queues. */
async function deadLetterOf(data: string, options: BabelQueueOptions = {}): Promise<string> {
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

test("a path or a name is not taken for a ciphertext, and every ciphertext is", () => {
  const plain = [
    "exports/2031/February/NorthWarehouse/770",
    "AbstractSingletonProxyFactoryBeanManager",
  ];
  assert.deepEqual(maskEncrypted({ plain }), { plain });
  const chance = new Chance(1);
  const random = () => toBase64Text(Uint8Array.from({ length: 30 }, () => chance.next() * 256));
  const { all } = maskEncrypted({ all: Array.from({ length: 20_000 }, random) });
  assert.deepEqual([...new Set(all as string[])], [MASK]);
});

test("a text that only looks like a ciphertext is edited with --not-encrypted", async () => {
  const cwd = await deadLetterOf('{"key":"q8Zr1LmW0aTx7KbN3vYc5HdJ9sUe2GfP6oRi4XwB"}');
  const edit = ["dlq", "edit", "default.dlq", "--set", "key=k", "--yes"];
  const refused = await runBq(edit, { cwd });
  assert.notEqual(refused.code, 0);
  assert.match(refused.stdout + refused.stderr, /--not-encrypted/);
  assertExitCode(await runBq([...edit, "--not-encrypted"], { cwd }));
  assert.deepEqual(valuesIn(await runBq(["peek", "default", "--json"], { cwd }))[0].data, {
    key: "k",
  });
});

test("dlq show cuts very long data on a terminal unless asked, and rounds no number", async () => {
  const numbers = '"rate":0.12345678901234567890123,"ids":[9007199254740993]';
  const cwd = await deadLetterOf(`{${numbers},"file":"${"a b".repeat(100_000)}"}`);
  const show = async (...more: string[]) =>
    assertExitCode(await runBq(["dlq", "show", "default.dlq", ...more], { cwd, columns: 80 }));
  const { stdout, stderr } = await show();
  assert.ok(stdout.length < 21_000);
  assert.match(stdout, /"rate": 0\.12345678901234567890123,/);
  assert.match(stderr, /pass --full to see everything/);
  assert.ok((await show("--full")).stdout.length > 300_000);
  assert.ok((await show("--json")).stdout.includes(numbers));
});

test("a record has the stack trace by an option, without personal data", async () => {
  for (const stack of [true, false]) {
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
      throw new Error(`no box\n    at ${mail}`);
    });
    await worker.publish(URN, { mail: "ada@example.com" });
    await worker.consume({ waitMs: 0 });
    const [record] = await Array.fromAsync(worker.peek("default.dlq"));
    await worker.close();
    const { error } = JSON.parse(text(record!.body)).dead_letter;
    assert.equal(/\n +at .*sendMail /.test(error), stack, error);
    assert.doesNotMatch(error, /ada@/);
  }
});

test("completion prints to the streams of run()", async () => {
  for (let round = 0; round < 2; round++) {
    assert.match(assertExitCode(await runBq(["completion", "zsh"])).stdout, /compdef/);
    const { stdout } = assertExitCode(await runBq(["complete", "--", "dlq", "re"]));
    assert.equal(stdout.match(/^redrive\t/gm)?.length, 1);
  }
});

test("completion serves the name babelqueue, and then never calls bq", async () => {
  for (const shell of ["bash", "zsh", "fish", "powershell"]) {
    const { stdout } = assertExitCode(await runBq(["completion", shell, "--name", "babelqueue"]));
    assert.match(stdout, /\bbabelqueue complete\b/);
    assert.doesNotMatch(stdout, /\bbq\b/);
  }
  const { stderr } = assertExitCode(await runBq(["completion", "bash", "--name", "other"]), 2);
  assert.match(stderr, /bq, babelqueue/);
});

test("under the name babelqueue, no help shows a command line of bq", async () => {
  const helpOf = async (path: string[]): Promise<string[]> => {
    const { stdout } = assertExitCode(await runBq([...path, "--help"], { name: "babelqueue" }));
    assert.ok(stdout.startsWith(["Usage: babelqueue", ...path].join(" ")), stdout);
    const listed = stdout.split("\nCommands:\n")[1]?.split("\n\n")[0] ?? "";
    const helps = [stdout];
    for (const [, command] of listed.matchAll(/^ {2}(?!help\b)([a-z]+)/gm)) {
      helps.push(...await helpOf([...path, command!]));
    }
    return helps;
  };
  const all = (await helpOf([])).join("");
  assert.match(all, /^ {2}babelqueue dlq drop orders\.dlq /m);
  assert.match(all, /\| babelqueue check --json/);
  assert.match(all, /\bbq\.config\.ts\b/);
  assert.deepEqual(all.match(/.*\bbq\s.*/g), null);
  assert.match(assertExitCode(await runBq(["--help"])).stdout, /^Usage: bq [^]*^ {2}bq stats$/m);
});

test("a hint names the command as it was started, and leaves the user's text alone", async () => {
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
  const given = {
    cwd: folderWithConfig({ transport: () => memory({ store }) }),
    name: "babelqueue",
  } as const;
  const groups = assertExitCode(await runBq(["dlq", "groups", "default.dlq"], given));
  assert.match(groups.stdout, /bq load has failed/);
  assert.match(
    assertExitCode(await runBq(["bq stats"], given), 2).stderr,
    /unknown command 'bq stats'/,
  );
  assert.match(groups.stderr, /^ {2}babelqueue dlq ls default\.dlq --where /m);
  const hints = [
    { command: ["ls"], hint: /Run 'babelqueue stats' to list/ },
    { command: ["redrive", "--yes"], hint: /'babelqueue stats' lists/ },
  ];
  for (const { command, hint } of hints) {
    const { stderr } = await runBq(["dlq", ...command, "other.dlq"], given);
    assert.match(stderr, hint);
  }
});

test("rates are the mean of half a minute, and tell when a queue is empty", () => {
  const meter = new RateMeter();
  const at = (seconds: number, ready: number | null, deadLetters = 0) =>
    Object.values(meter.add({ queue: "q", ready, deadLetters }, seconds * 1_000));
  assert.deepEqual(at(0, 100), [null, null, null]);
  assert.deepEqual(at(10, 1_100, 5), [100, 0.5, null]);
  assert.deepEqual(at(20, null, 5), [null, 0.25, null]);
  assert.deepEqual(at(40, 800, 5), [-10, 0, 80_000]);
  assert.deepEqual(at(400, 0, 5).at(-1), 0);
});

test("stats --watch prints a round after another, and Ctrl-C ends it with 0", async () => {
  const stop = new AbortController();
  const transport = memory();
  const size = transport.size;
  let rounds = 0;
  transport.size = async (queue) => {
    if (queue === "q" && ++rounds === 3) stop.abort();
    return { ...await size(queue), ready: queue === "q" ? 100 - 10 * rounds : 0 };
  };
  const cwd = folderWithConfig({ transport: () => transport });
  const args = ["stats", "q", "--watch", "--every", "0.01", "--json"];
  const [first, second, ...more] = valuesIn(
    assertExitCode(await runBq(args, { cwd, signal: stop.signal })),
  );
  assert.deepEqual([first.readyPerSecond, second.ready, more], [null, 80, []]);
  assert.ok(second.readyPerSecond < 0 && second.emptyInMs > 0);
  assert.equal((await runBq(["stats", "--every", "1"], { cwd })).code, 2);
});
