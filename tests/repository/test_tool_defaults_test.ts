/**
 * Tests the documented defaults of `memory()` and of the test tools.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { BabelQueue, memory } from "@bq/core";
import type { PeekOptions, QueueSize, SizeOptions } from "@bq/core/transport";
import { drain, fakeClock, inject, recorder } from "@bq/core/testing";
import { bytes } from "../fixtures/bytes.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { documentedDefaults } from "./documented.ts";
import { ScriptedTransport } from "../runtime/scripted.ts";
import { memoryFixture, QUEUE } from "../transports/memory/fixture.ts";

const URN = "urn:babel:orders:created";

const FILES = [
  "transports/kit/transport.ts",
  "transports/memory/options.ts",
  "features/testing/drain.ts",
  "features/testing/inject.ts",
  "features/testing/recorder.ts",
];
const documented = new Map(
  FILES.flatMap((file) => [...documentedDefaults(file)]).filter(([, value]) => value !== null),
);

/** A check of each documented default, for memory and for the tools of tests. */
const BEHAVIOUR: Readonly<Record<string, readonly [string, () => Promise<void>]>> = {
  "PeekOptions.max": ["100", async () => {
    const { put, transport } = await memoryFixture();
    await put(Array.from({ length: 150 }, (_, n) => `message ${n}`));
    const look = async (options?: PeekOptions): Promise<number> =>
      (await Array.fromAsync(transport.peek(QUEUE, options))).length;
    assert.deepEqual([await look(), await look({}), await look({ max: 150 })], [100, 100, 150]);
    const bq = new BabelQueue(memory());
    for (let n = 0; n < 101; n++) await bq.publishRaw(QUEUE, bytes("message"));
    assert.equal((await Array.fromAsync(bq.peek(QUEUE))).length, 100);
    await bq.close();
  }],
  "PeekOptions.after": ["the start of the queue", async () => {
    const { put, transport } = await memoryFixture();
    await put(["first", "second"]);
    const [first, ...rest] = await Array.fromAsync(transport.peek(QUEUE));
    assert.deepEqual(first?.body, bytes("first"));
    assert.deepEqual(await Array.fromAsync(transport.peek(QUEUE, { after: first!.cursor! })), rest);
  }],
  "SizeOptions.cheap": ["false", async () => {
    const size = (_queue: string, options?: SizeOptions): Promise<QueueSize> =>
      Promise.resolve({ ready: options?.cheap ? 25 : 300, delayed: 0, inFlight: 0 });
    const bq = new BabelQueue(Object.assign(memory(), { size }));
    assert.equal((await bq.size(QUEUE)).ready, 300);
    assert.equal((await bq.size(QUEUE, { cheap: true })).ready, 25);
    await bq.close();
  }],
  "SizeOptions.gaps": ["false", async () => {
    const empty = { ready: 0, delayed: 0, inFlight: 0 };
    const size = (_queue: string, options?: SizeOptions): Promise<QueueSize> =>
      Promise.resolve(options?.gaps ? { ...empty, missing: true } : empty);
    const bq = new BabelQueue(Object.assign(memory(), { size }));
    assert.deepEqual(await bq.size(QUEUE), empty);
    assert.equal((await bq.size(QUEUE, { gaps: true })).missing, true);
    await bq.close();
  }],
  "MemoryOptions.leaseMs": ["30000", async () => {
    const { put, subscribe, transport, clock } = await memoryFixture();
    await put(["local"]);
    const [delivery] = await (await subscribe()).receive(1, 0);
    assert.equal(delivery?.leaseUntilMs, clock.now() + 30_000);
    await clock.advance(29_999);
    assert.equal((await transport.size(QUEUE)).inFlight, 1);
    await clock.advance(1);
    assert.equal((await transport.size(QUEUE)).ready, 1);
  }],
  "MemoryOptions.store": ["new MemoryStore()", async () => {
    const [one, other] = [await memoryFixture(), await memoryFixture()];
    await one.put(["message"]);
    const sizes = [await one.transport.size(QUEUE), await other.transport.size(QUEUE)];
    assert.deepEqual(sizes.map(({ ready }) => ready), [1, 0]);
  }],
  "MemoryOptions.like": ["undefined", () => {
    assert.deepEqual(memory().capabilities.publishDelay, { kind: "native" });
    return Promise.resolve();
  }],
  "DrainOptions.queue": [
    "the client's queue, and those that the definitions of its handlers name",
    async () => {
      const transport = new ScriptedTransport();
      const bq = new BabelQueue(transport, { queue: "mail" });
      await drain(bq);
      assert.equal(transport.receives[0]?.queue, "mail");
      await bq.close();
    },
  ],
  "DrainOptions.maxMessages": ["undefined", async () => {
    const bq = new BabelQueue(memory(), { deadLetter: true });
    bq.handle(URN, () => {});
    for (let n = 0; n < 250; n++) await bq.publish(URN, {});
    assert.equal((await drain(bq)).handled, 250);
    await bq.close();
  }],
  "DrainOptions.untilEmpty": ["false", async () => {
    const bq = new BabelQueue(memory(), { deadLetter: true, concurrency: 2 });
    bq.handle(URN, async ({ isFirst }, ctx) => {
      await eventually(() => bq.health().queues[0]!.state === "stopping");
      if (isFirst) await ctx.publish(URN, {});
    });
    await bq.publish(URN, { isFirst: true });
    assert.equal((await drain(bq)).handled, 1);
    await bq.close();
  }],
  "InjectOptions.headers": ["undefined", injectsTheBodyAlone],
  "InjectOptions.delayMs": ["0", injectsTheBodyAlone],
  "InjectOptions.key": ["undefined", injectsTheBodyAlone],
  "WaitForOptions.timeoutMs": ["30000", async () => {
    const waits: unknown[] = [];
    const original = globalThis.setTimeout;
    globalThis.setTimeout = ((run: () => void, ms?: number) => {
      waits.push(ms);
      return original(run, 0);
    }) as typeof setTimeout;
    try {
      await assert.rejects(recorder().waitFor("handled"), /timed out after 30000 ms/);
    } finally {
      globalThis.setTimeout = original;
    }
    assert.deepEqual(waits, [30_000]);
  }],
};

async function injectsTheBodyAlone(): Promise<void> {
  const transport = new ScriptedTransport();
  const bq = new BabelQueue(transport);
  await inject(bq, QUEUE, "message");
  assert.deepEqual(Object.keys(transport.published[0]!.messages[0]!), ["body"]);
  await bq.close();
}

test("every default of memory() and of the tools for tests is documented and tested", () => {
  assert.deepEqual([...documented.keys()].sort(), Object.keys(BEHAVIOUR).sort());
});

for (const [name, [value, check]] of Object.entries(BEHAVIOUR)) {
  test(`the default of ${name} is ${value}`, async () => {
    assert.equal(documented.get(name), value);
    await check();
  });
}

test("fakeClock() starts where its documentation says", () => {
  const source = readFileSync(
    new URL("../../features/testing/fake_clock.ts", import.meta.url),
    "utf8",
  );
  const [, start] = /@param startMs .*`@default \{([0-9]+)\}`/.exec(source)!;
  const clock = fakeClock();
  assert.deepEqual([clock.now(), clock.elapsed()], [1_760_000_000_000, 0]);
  assert.equal(Number(start), clock.now());
  assert.equal(fakeClock(7).now(), 7);
});
