/**
 * Tests that each `@default` tag matches the actual behaviour in `transports/memory/options.ts`,
 * `transports/kit/transport.ts` and the test tools (`features/testing/`).
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { BabelQueue, defineMessage, memory } from "@bq/core";
import type { PeekOptions, QueueSize, SizeOptions } from "@bq/core/transport";
import { drain, fakeClock, inject, recorder } from "@bq/core/testing";
import { z } from "zod";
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

interface DefaultCheck {
  /** The text of the option's `@default` tag. */
  readonly value: string;
  /** Omits the option, and asserts the documented behaviour. */
  readonly check: () => Promise<void>;
}

const DEFAULT_CHECKS: Readonly<Record<string, DefaultCheck>> = {
  "PeekOptions.max": {
    value: "100",
    check: async () => {
      const { put, transport } = await memoryFixture();
      await put(Array.from({ length: 150 }, (_, n) => `message ${n}`));
      const countPeeked = async (options?: PeekOptions): Promise<number> =>
        (await Array.fromAsync(transport.peek(QUEUE, options))).length;
      assert.equal(await countPeeked(), 100);
      assert.equal(await countPeeked({}), 100);
      assert.equal(await countPeeked({ max: 150 }), 150);

      // The client's `peek` has the same default.
      const bq = new BabelQueue(memory());
      for (let n = 0; n < 101; n++) await bq.publishRaw(QUEUE, bytes("message"));
      assert.equal((await Array.fromAsync(bq.peek(QUEUE))).length, 100);
      await bq.close();
    },
  },
  "PeekOptions.after": {
    value: "the start of the queue",
    check: async () => {
      const { put, transport } = await memoryFixture();
      await put(["first", "second"]);
      const [first, ...rest] = await Array.fromAsync(transport.peek(QUEUE));
      assert.deepEqual(first?.body, bytes("first"));
      assert.deepEqual(
        await Array.fromAsync(transport.peek(QUEUE, { after: first!.cursor! })),
        rest,
      );
    },
  },
  "SizeOptions.cheap": {
    value: "false",
    check: async () => {
      const size = (_queue: string, options?: SizeOptions): Promise<QueueSize> =>
        Promise.resolve({ ready: options?.cheap ? 25 : 300, delayed: 0, inFlight: 0 });
      const bq = new BabelQueue(Object.assign(memory(), { size }));
      assert.equal((await bq.size(QUEUE)).ready, 300);
      assert.equal((await bq.size(QUEUE, { cheap: true })).ready, 25);
      await bq.close();
    },
  },
  "SizeOptions.gaps": {
    value: "false",
    check: async () => {
      const empty = { ready: 0, delayed: 0, inFlight: 0 };
      const size = (_queue: string, options?: SizeOptions): Promise<QueueSize> =>
        Promise.resolve(options?.gaps ? { ...empty, missing: true } : empty);
      const bq = new BabelQueue(Object.assign(memory(), { size }));
      assert.deepEqual(await bq.size(QUEUE), empty);
      assert.equal((await bq.size(QUEUE, { gaps: true })).missing, true);
      await bq.close();
    },
  },
  "MemoryOptions.leaseMs": {
    value: "30000",
    check: async () => {
      const { put, subscribe, transport, clock } = await memoryFixture();
      await put(["local"]);
      const [delivery] = await (await subscribe()).receive(1, 0);
      assert.equal(delivery?.leaseUntilMs, clock.now() + 30_000);
      await clock.advance(29_999);
      assert.equal((await transport.size(QUEUE)).inFlight, 1);
      await clock.advance(1);
      assert.equal((await transport.size(QUEUE)).ready, 1);
    },
  },
  "MemoryOptions.store": {
    value: "new MemoryStore()",
    check: async () => {
      const first = await memoryFixture();
      const second = await memoryFixture();
      await first.put(["message"]);
      assert.equal((await first.transport.size(QUEUE)).ready, 1);
      assert.equal((await second.transport.size(QUEUE)).ready, 0);
    },
  },
  "MemoryOptions.like": {
    value: "undefined",
    check: () => {
      assert.deepEqual(memory().capabilities.publishDelay, { kind: "native" });
      return Promise.resolve();
    },
  },
  "DrainOptions.queue": {
    value: "the client's queue, and those that the definitions of its handlers name",
    check: async () => {
      const transport = new ScriptedTransport();
      const bq = new BabelQueue(transport, { queue: "mail" });
      await drain(bq);
      assert.equal(transport.receives[0]?.queue, "mail");

      bq.handle(defineMessage(URN, z.object({}), { queue: "orders" }), () => {});
      await drain(bq);
      const drainedQueues = new Set(transport.receives.map(({ queue }) => queue));
      assert.deepEqual(drainedQueues, new Set(["mail", "orders"]));
      await bq.close();
    },
  },
  "DrainOptions.maxMessages": {
    value: "undefined",
    check: async () => {
      const bq = new BabelQueue(memory(), { deadLetter: true });
      bq.handle(URN, () => {});
      for (let n = 0; n < 250; n++) await bq.publish(URN, {});
      assert.equal((await drain(bq)).handled, 250);
      await bq.close();
    },
  },
  "DrainOptions.untilEmpty": {
    value: "false",
    check: async () => {
      const bq = new BabelQueue(memory(), { deadLetter: true, concurrency: 2 });
      bq.handle(URN, async ({ isFirst }, ctx) => {
        // Publish the second message only after `drain` has stopped receiving.
        await eventually(() => bq.health().queues[0]!.state === "stopping");
        if (isFirst) await ctx.publish(URN, {});
      });
      await bq.publish(URN, { isFirst: true });
      assert.equal((await drain(bq)).handled, 1);
      await bq.close();
    },
  },
  "InjectOptions.headers": { value: "undefined", check: assertInjectsOnlyBody },
  "InjectOptions.delayMs": { value: "0", check: assertInjectsOnlyBody },
  "InjectOptions.key": { value: "undefined", check: assertInjectsOnlyBody },
  "WaitForOptions.timeoutMs": {
    value: "30000",
    check: async () => {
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
    },
  },
};

async function assertInjectsOnlyBody(): Promise<void> {
  const transport = new ScriptedTransport();
  const bq = new BabelQueue(transport);
  await inject(bq, QUEUE, "message");
  assert.deepEqual(Object.keys(transport.published[0]!.messages[0]!), ["body"]);
  await bq.close();
}

test("DEFAULT_CHECKS covers exactly the documented defaults of memory() and the test tools", () => {
  assert.deepEqual([...documented.keys()].sort(), Object.keys(DEFAULT_CHECKS).sort());
});

for (const [name, { value, check }] of Object.entries(DEFAULT_CHECKS)) {
  test(`the default of ${name} is ${value}`, async () => {
    assert.equal(documented.get(name), value);
    await check();
  });
}

test("fakeClock() starts at its documented default time", () => {
  const source = readFileSync(
    new URL("../../features/testing/fake_clock.ts", import.meta.url),
    "utf8",
  );
  const [, start] = /@param startMs .*`@default \{([0-9]+)\}`/.exec(source)!;
  const clock = fakeClock();
  assert.equal(clock.now(), 1_760_000_000_000);
  assert.equal(clock.elapsed(), 0);
  assert.equal(Number(start), clock.now());
});

test("fakeClock(startMs) starts at the given time", () => {
  assert.equal(fakeClock(7).now(), 7);
});
