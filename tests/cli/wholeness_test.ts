/**
 * Tests that exit code 0 means that all was done, and that a file of `--keep` can always be imported.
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

/** Dead letters in memory, a client of the test, and the command. */
interface Desk {
  readonly own: BabelQueue;
  readonly file: string;
  /** Runs a command; `change` gets its transport first. */
  run(line: string, change?: (transport: Transport) => void): Promise<Ran>;
}

function testDesk(
  title: string,
  bodies: readonly string[],
  use: (desk: Desk) => Promise<void>,
): void {
  test(title, async () => {
    const store = new MemoryStore();
    const own = new BabelQueue(memory({ store }));
    let transport: Transport;
    const cwd = folderWithConfig({ transport: () => transport });
    const run: Desk["run"] = (line, change) => {
      transport = memory({ store });
      change?.(transport);
      return runBq(line.split(" "), { cwd });
    };
    await publishBodies(own, DLQ, bodies);
    await use({ own, run, file: join(cwd, "kept") }).finally(() => own.close());
  });
}

testDesk(
  "a writer exits with 3 and the count when others have taken a part of its plan",
  deadLetterBodies(250),
  async ({ own, run }) => {
    const ran = await run(`dlq redrive ${DLQ} --yes --json`, (transport) => {
      const peek = transport.peek!.bind(transport);
      let isFirst = true;
      transport.peek = async function* (queue, options) {
        yield* peek(queue, options);
        if (queue !== DLQ || !isFirst) return;
        isFirst = false;
        await (await planDrop(own, DLQ, { max: 20 })).apply();
      };
    });
    const [{ done, missing }] = valuesIn(assertExitCode(ran, 3));
    assert.deepEqual([done, missing], [230, 20]);
    assert.match(ran.stderr, /20 messages in the plan/);
  },
);

testDesk(
  "where looking receives, each command counts the messages that others hold",
  deadLetterBodies(5),
  async ({ own, run }) => {
    const receiving = new AbortController().signal;
    const held = await own.transport.subscribe(DLQ, { prefetch: 2, receiving, lost: () => {} });
    assert.equal((await held.receive(2, 0)).length, 2);
    const receives = (transport: Transport): void =>
      removeTransportFeatures({ transport } as BabelQueue, "peek", "remove");
    for (const command of ["export", "dlq ls", "dlq groups", "dlq drop --yes"]) {
      const { stderr } = assertExitCode(await run(`${command} ${DLQ} --receive`, receives), 3);
      assert.match(stderr, /is holding about 2 messages that could not be read/);
    }
    receives(own.transport);
    await assert.rejects(
      Array.fromAsync(exportMessages(own, DLQ, { receive: true })),
      /is holding about 2/,
    );
  },
);

testDesk(
  "a drop on a full disk leaves only whole lines of removed messages",
  deadLetterBodies(150),
  async ({ own, run, file }) => {
    const probe = await open(file, "w");
    const handles: FileHandle = Object.getPrototypeOf(probe);
    await probe.close();
    const write = handles.write as (...args: unknown[]) => Promise<unknown>;
    let calls = 0;
    Object.assign(handles, {
      write(this: FileHandle, bytes: Buffer, at: number, length: number): Promise<unknown> {
        if (++calls > 2) return Promise.reject(new Error("no space left on device"));
        return write.call(this, bytes, at, calls === 2 ? 1_000 : length, null);
      },
    });
    const drop = `dlq drop ${DLQ} --keep kept --yes`;
    const full = assertExitCode(
      await run(drop).finally(() => Object.assign(handles, { write })),
      3,
    );
    assert.doesNotMatch(full.stderr, /also contains/);
    assert.match(readFileSync(file, "utf8"), /^(.+\}\n){100}$/);
    assertExitCode(await run(drop));
    assertExitCode(await run("import kept --yes"));
    assert.equal((await idsOn(own, DLQ)).length, 150);
  },
);

testDesk(
  "a drop says how many messages of its --keep file it has not removed",
  deadLetterBodies(9),
  async ({ own, run, file }) => {
    const drop = (more: string, remove: (transport: Transport) => Promise<unknown>): Promise<Ran> =>
      run(`dlq drop ${DLQ} --yes --max 3${more}`, (transport) => {
        const inner = transport.remove!.bind(transport);
        transport.remove = (...args) => remove(transport).then(() => inner(...args));
      });
    const takeOne = async (): Promise<unknown> =>
      await (await planDrop(own, DLQ, { max: 1 })).apply();
    assert.doesNotMatch(assertExitCode(await drop("", takeOne), 3).stderr, /import/);
    const taken = assertExitCode(await drop(" --keep kept", takeOne), 3);
    assert.match(taken.stderr, /'kept' also contains 1 message that this run did not remove/);
    const failed = assertExitCode(
      await drop(" --keep kept", () => Promise.reject(new Error("no"))),
      1,
    );
    assert.match(failed.stderr, /'kept' also contains 3 messages/);
    assert.match(readFileSync(file, "utf8"), /^(.+\n){6}$/);
    assert.doesNotMatch(
      assertExitCode(await run(`dlq drop ${DLQ} --yes --keep kept`)).stderr,
      /also contains/,
    );
  },
);

testDesk(
  "the plan of an import says that delayed messages become ready",
  [],
  async ({ own, run }) => {
    const notes = async (): Promise<string> => {
      const lines = await Array.fromAsync(exportMessages(own, "orders"));
      return (await planImport(own, () => lines)).notes.join();
    };
    assertExitCode(await run(`publish ${URN} {} --queue orders`));
    assert.doesNotMatch(await notes(), /delayed/);
    await own.publish(URN, {}, { queue: "orders", delayMs: 3_600_000 });
    assert.match(await notes(), /delayed when exported become ready immediately/);
  },
);

crewTest("an export warns of the timers that it lacks", async (crew) => {
  assert.doesNotMatch(assertExitCode(await crew.bq("export orders")).stderr, /omits/);
  await crew.timer(7);
  assert.match(
    assertExitCode(await crew.bq("export orders")).stderr,
    /warning: .*are waiting in the companion \(currently 1 for 'orders'\)/,
  );
});

testDesk(
  "a drop takes back the half line of a killed run",
  deadLetterBodies(3),
  async ({ own, run, file }) => {
    const [line] = await Array.fromAsync(exportMessages(own, DLQ));
    writeFileSync(file, line!.slice(0, 90));
    assertExitCode(await run(`dlq drop ${DLQ} --keep kept --yes`));
    assertExitCode(await run("import kept --yes"));
    assert.deepEqual(await idsOn(own, DLQ), ["m0", "m1", "m2"]);
  },
);

testDesk("an import passes over half a line that is repeated, and counts one at the end", [
  deadLetterBody("é😀"),
], async ({ own, run, file }) => {
  const line = Buffer.from((await Array.fromAsync(exportMessages(own, DLQ)))[0]!);
  const cuts = Array.from({ length: line.length - 2 }, (_, at) => line.subarray(0, at + 2));
  writeFileSync(
    file,
    Buffer.concat(cuts.flatMap((cut) => [cut, Buffer.of(10), line, Buffer.of(10)])),
  );
  assert.equal(
    valuesIn(assertExitCode(await run("import kept --yes --json")))[0].done,
    cuts.length,
  );
  writeFileSync(file, Buffer.concat([line, Buffer.of(10), line.subarray(0, 70)]));
  const [{ done, skipped }] = valuesIn(assertExitCode(await run("import kept --yes --json"), 3));
  assert.deepEqual([done, skipped], [1, { cut: 1 }]);
});

testDesk(
  "an import says when it leaves out the native form of a line",
  [deadLetterBody("a")],
  async ({ own }) => {
    const peek = own.transport.peek!.bind(own.transport);
    own.transport.peek = async function* (queue, options) {
      for await (const one of peek(queue, options)) {
        yield {
          ...one,
          original: { native: () => ({ priority: 9 }) },
        };
      }
    };
    const [line] = await Array.fromAsync(exportMessages(own, DLQ));
    const notesOf = async (text: string): Promise<string> =>
      (await planImport(own, () => [text])).notes.join();
    assert.doesNotMatch(await notesOf(line!), /native|broker-specific/i);
    assert.match(
      await notesOf(line!.replace('"headers":{}', '"headers":{"a":"b"}')),
      /Lines that were edited/,
    );
    assert.match(
      await notesOf(line!.replace('"transport":"memory"', '"transport":"sqs"')),
      /from 'sqs' are not imported/,
    );
  },
);

test("the JSON form of native properties keeps every type", () => {
  const value = {
    $bytes: "a",
    list: [Uint8Array.of(255), new Date(7), 2n ** 63n, NaN, null, { $$: 1.5 }],
  };
  assert.deepEqual(fromJsonForm(JSON.parse(JSON.stringify(toJsonForm(value)))), value);
});
