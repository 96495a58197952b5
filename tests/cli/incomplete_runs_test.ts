/**
 * Tests that commands report incomplete work (`cli/steps/report.ts`), and that a `--keep` file can
 * be imported even after an interrupted drop (`cli/files/export_file.ts`).
 *
 * `--keep` saves messages to a file before they are dropped. Exit code 0 means that everything was
 * done, 1 that the command failed, and 3 that it was partly done. A message's _native_ properties
 * are those specific to its broker.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { exportMessages, planDrop, planImport } from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync, writeFileSync } from "node:fs";
import type { FileHandle } from "node:fs/promises";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { fromJsonForm, toJsonForm } from "../../features/operations/model/native.ts";
import {
  deadLetterBodies,
  deadLetterBody,
  DLQ,
  idsOn,
  publishBodies,
  removeTransportFeatures,
  URN,
} from "../features/operations/records.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, type Ran, runBq, valuesIn } from "./command.ts";
import { crewTest } from "./crew.ts";

const NEWLINE = Buffer.of(10);

interface Setup {
  /** A client on the same in-memory broker as the commands. */
  readonly client: BabelQueue;
  /** The absolute path of the file that the commands call `kept`. */
  readonly keepPath: string;
  /** Runs a command with a new transport, which `patchTransport` may modify first. */
  run(line: string, patchTransport?: (transport: Transport) => void): Promise<Ran>;
}

/** Registers a test whose dead-letter queue starts with these bodies. */
function testWithDeadLetters(
  title: string,
  bodies: readonly string[],
  use: (setup: Setup) => Promise<void>,
): void {
  test(title, async () => {
    const store = new MemoryStore();
    const client = new BabelQueue(memory({ store }));
    let transport: Transport;
    const cwd = folderWithConfig({ transport: () => transport });
    const run: Setup["run"] = (line, patchTransport) => {
      transport = memory({ store });
      patchTransport?.(transport);
      return runBq(line.split(" "), { cwd });
    };
    await publishBodies(client, DLQ, bodies);
    await use({ client, run, keepPath: join(cwd, "kept") }).finally(() => client.close());
  });
}

testWithDeadLetters(
  "dlq redrive exits with 3 and counts the planned messages that another client has removed",
  deadLetterBodies(250),
  async ({ client, run }) => {
    // Another client drops 20 messages as soon as the command has browsed the queue for its plan.
    const ran = await run(`dlq redrive ${DLQ} --yes --json`, (transport) => {
      const peek = transport.peek!.bind(transport);
      let isFirst = true;
      transport.peek = async function* (queue, options) {
        yield* peek(queue, options);
        if (queue !== DLQ || !isFirst) return;
        isFirst = false;
        await (await planDrop(client, DLQ, { max: 20 })).apply();
      };
    });
    const [{ done, missing }] = valuesIn(assertExitCode(ran, 3));
    assert.deepEqual({ done, missing }, { done: 250 - 20, missing: 20 });
    assert.match(ran.stderr, /20 messages in the plan/);
  },
);

testWithDeadLetters(
  "if browsing receives messages, commands exit with 3 and count those held by another consumer",
  deadLetterBodies(5),
  async ({ client, run }) => {
    const receiving = new AbortController().signal;
    const otherConsumer = await client.transport.subscribe(DLQ, {
      prefetch: 2,
      receiving,
      lost: () => {},
    });
    assert.equal((await otherConsumer.receive(2, 0)).length, 2);
    const disablePeekAndRemove = (transport: Transport): void =>
      removeTransportFeatures({ transport } as BabelQueue, "peek", "remove");
    for (const command of ["export", "dlq ls", "dlq groups", "dlq drop --yes"]) {
      const { code, stderr } = await run(`${command} ${DLQ} --receive`, disablePeekAndRemove);
      const details = `'${command}' exited with ${code}: ${stderr}`;
      assert.equal(code, 3, details);
      assert.match(stderr, /is holding about 2 messages that could not be read/, details);
    }

    // `exportMessages()` reports the same problem by rejecting.
    disablePeekAndRemove(client.transport);
    await assert.rejects(
      Array.fromAsync(exportMessages(client, DLQ, { receive: true })),
      /is holding about 2/,
    );
  },
);

testWithDeadLetters(
  "if the disk fills up, the --keep file has only complete lines for the dropped messages",
  deadLetterBodies(150),
  async ({ client, run, keepPath }) => {
    const probe = await open(keepPath, "w");
    const handlePrototype: FileHandle = Object.getPrototypeOf(probe);
    await probe.close();
    const write = handlePrototype.write as (...args: unknown[]) => Promise<unknown>;
    // The first write saves a batch of 100 messages. The disk is full 1,000 bytes into the second.
    let calls = 0;
    Object.assign(handlePrototype, {
      write(this: FileHandle, bytes: Buffer, offset: number, length: number): Promise<unknown> {
        calls++;
        if (calls > 2) return Promise.reject(new Error("no space left on device"));
        return write.call(this, bytes, offset, calls === 2 ? 1_000 : length, null);
      },
    });
    const drop = `dlq drop ${DLQ} --keep kept --yes`;
    const full = assertExitCode(
      await run(drop).finally(() => Object.assign(handlePrototype, { write })),
      3,
    );
    assert.doesNotMatch(full.stderr, /also contains/);
    assert.match(readFileSync(keepPath, "utf8"), /^(.+\}\n){100}$/);

    // With space again, a second drop appends the other 50, and an import restores all of them.
    assertExitCode(await run(drop));
    assertExitCode(await run("import kept --yes"));
    assert.equal((await idsOn(client, DLQ)).length, 150);
  },
);

testWithDeadLetters(
  "dlq drop reports how many messages it saved to the --keep file but did not remove",
  deadLetterBodies(9),
  async ({ client, run, keepPath }) => {
    const dropThree = (flags: string, beforeRemove: () => Promise<unknown>): Promise<Ran> =>
      run(`dlq drop ${DLQ} --yes --max 3${flags}`, (transport) => {
        const remove = transport.remove!.bind(transport);
        transport.remove = (...args) => beforeRemove().then(() => remove(...args));
      });
    const takeOne = async (): Promise<unknown> =>
      await (await planDrop(client, DLQ, { max: 1 })).apply();

    // Another client takes one of the three messages, first without and then with --keep.
    assert.doesNotMatch(assertExitCode(await dropThree("", takeOne), 3).stderr, /import/);
    const taken = assertExitCode(await dropThree(" --keep kept", takeOne), 3);
    assert.match(taken.stderr, /'kept' also contains 1 message that this run did not remove/);

    // The removal fails. The file now has three lines from each of the two runs with --keep.
    const failed = await dropThree(" --keep kept", () => Promise.reject(new Error("no")));
    assert.match(assertExitCode(failed, 1).stderr, /'kept' also contains 3 messages/);
    assert.match(readFileSync(keepPath, "utf8"), /^(.+\n){6}$/);

    // A complete run does not report the lines of earlier runs.
    const complete = assertExitCode(await run(`dlq drop ${DLQ} --yes --keep kept`));
    assert.doesNotMatch(complete.stderr, /also contains/);
  },
);

testWithDeadLetters(
  "if an export has delayed messages, planImport() notes that they become ready immediately",
  [],
  async ({ client, run }) => {
    const importNotes = async (): Promise<string> => {
      const lines = await Array.fromAsync(exportMessages(client, "orders"));
      return (await planImport(client, () => lines)).notes.join();
    };
    assertExitCode(await run(`publish ${URN} {} --queue orders`));
    assert.doesNotMatch(await importNotes(), /delayed/);
    await client.publish(URN, {}, { queue: "orders", delayMs: 3_600_000 });
    assert.match(await importNotes(), /delayed when exported become ready immediately/);
  },
);

crewTest("export warns that it omits timers, only if the queue has any", async (crew) => {
  assert.doesNotMatch(assertExitCode(await crew.bq("export orders")).stderr, /omits/);
  await crew.timer(7);
  assert.match(
    assertExitCode(await crew.bq("export orders")).stderr,
    /warning: .*are waiting in the companion \(currently 1 for 'orders'\)/,
  );
});

testWithDeadLetters(
  "dlq drop removes the partial line that a killed run left in the --keep file",
  deadLetterBodies(3),
  async ({ client, run, keepPath }) => {
    const [line] = await Array.fromAsync(exportMessages(client, DLQ));
    writeFileSync(keepPath, line!.slice(0, 90));
    assertExitCode(await run(`dlq drop ${DLQ} --keep kept --yes`));
    assertExitCode(await run("import kept --yes"));
    assert.deepEqual(await idsOn(client, DLQ), ["m0", "m1", "m2"]);
  },
);

testWithDeadLetters(
  "import ignores a partial line that is then repeated in full, but reports one at the end",
  [deadLetterBody("é😀")],
  async ({ client, run, keepPath }) => {
    const line = Buffer.from((await Array.fromAsync(exportMessages(client, DLQ)))[0]!);

    // Truncate the line at every length from two bytes, including inside multi-byte characters.
    const prefixes = Array.from(
      { length: line.length - 2 },
      (_, index) => line.subarray(0, index + 2),
    );
    writeFileSync(
      keepPath,
      Buffer.concat(prefixes.flatMap((prefix) => [prefix, NEWLINE, line, NEWLINE])),
    );
    const [report] = valuesIn(assertExitCode(await run("import kept --yes --json")));
    assert.equal(report.done, prefixes.length);

    // No complete copy follows a partial line at the end of the file.
    writeFileSync(keepPath, Buffer.concat([line, NEWLINE, line.subarray(0, 70)]));
    const [{ done, skipped }] = valuesIn(assertExitCode(await run("import kept --yes --json"), 3));
    assert.deepEqual({ done, skipped }, { done: 1, skipped: { cut: 1 } });
  },
);

testWithDeadLetters(
  "planImport() notes that it omits native properties if a line is edited or from another broker",
  [deadLetterBody("a")],
  async ({ client }) => {
    const peek = client.transport.peek!.bind(client.transport);
    client.transport.peek = async function* (queue, options) {
      for await (const message of peek(queue, options)) {
        yield {
          ...message,
          original: { native: () => ({ priority: 9 }) },
        };
      }
    };
    const [line] = await Array.fromAsync(exportMessages(client, DLQ));
    const importNotes = async (text: string): Promise<string> =>
      (await planImport(client, () => [text])).notes.join();
    assert.doesNotMatch(await importNotes(line!), /native|broker-specific/i);
    assert.match(
      await importNotes(line!.replace('"headers":{}', '"headers":{"a":"b"}')),
      /Lines that were edited/,
    );
    assert.match(
      await importNotes(line!.replace('"transport":"memory"', '"transport":"sqs"')),
      /from 'sqs' are not imported/,
    );
  },
);

test("toJsonForm() and fromJsonForm() round-trip bytes, dates, bigints, NaN and $ keys", () => {
  const value = {
    $bytes: "a",
    list: [Uint8Array.of(255), new Date(7), 2n ** 63n, NaN, null, { $$: 1.5 }],
  };
  assert.deepEqual(fromJsonForm(JSON.parse(JSON.stringify(toJsonForm(value)))), value);
});
