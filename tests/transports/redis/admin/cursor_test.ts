/**
 * Tests where `peek()` continues after a cursor if the queue has changed since
 * (`transports/redis/admin/cursor.ts`). Each body is a number, which is its first position.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { latinText } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

function range(first: number, last: number): number[] {
  return Array.from({ length: last - first + 1 }, (_, index) => first + index);
}

/** Replaces the contents of the queue. */
async function fill(fixture: Fixture, state: string, numbers: readonly number[]): Promise<void> {
  const bodies = numbers.map(String);
  await fixture.writeKeys({
    ready: state === "ready" ? bodies : [],
    delayed: state === "delayed" ? bodies.map((member, score) => ({ member, score })) : [],
    reserved: [],
    notify: 0,
  });
}

async function peek(fixture: Fixture, max: number, after?: string) {
  const options = { max, ...(after !== undefined && { after }) };
  const messages = await Array.fromAsync(fixture.transport.peek(fixture.queue, options));
  return {
    numbers: messages.map(({ body }) => Number(latinText(body))),
    cursor: messages.at(-1)?.cursor,
  };
}

function fixtureTest(name: string, run: (fixture: Fixture) => Promise<void>): void {
  test(name, async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    await run(fixture).finally(() => fixture.close());
  }, { ignore });
}

// The queue first holds 1 to 120, and the cursor is that of 50.
const CHANGES = [
  { what: "nothing changes", now: range(1, 120), next: 51 },
  { what: "20 earlier messages leave", now: range(21, 120), next: 51 },
  { what: "the cursor's message leaves", now: [...range(1, 45), ...range(51, 120)], next: 51 },
  { what: "the next message leaves", now: [...range(9, 50), ...range(52, 120)], next: 52 },
  { what: "both leave", now: [...range(3, 48), ...range(53, 120)], next: 3 },
  { what: "workers pass the cursor", now: range(61, 120), next: 61 },
  { what: "the queue becomes shorter than the index", now: range(48, 53), next: 51 },
  { what: "30 messages arrive at the head", now: range(-29, 120), next: 51 },
  { what: "the queue empties", now: [], next: undefined },
];

for (const state of ["ready", "delayed"]) {
  for (const { what, now, next } of CHANGES) {
    fixtureTest(`a cursor skips no ${state} message if ${what}`, async (fixture) => {
      await fill(fixture, state, range(1, 120));
      const { cursor } = await peek(fixture, 50);
      await fill(fixture, state, now);
      const expected = next === undefined ? [] : now.slice(now.indexOf(next));
      assert.deepEqual((await peek(fixture, 1_000, cursor)).numbers, expected);
    });
  }
}

fixtureTest("paging through identical messages reads each once", async (fixture) => {
  await fill(fixture, "ready", Array(25).fill(7));
  const pageSizes: number[] = [];
  let after: string | undefined;
  for (let page = 0; page < 4; page++) {
    const { numbers, cursor } = await peek(fixture, 10, after);
    pageSizes.push(numbers.length);
    after = cursor;
  }
  assert.deepEqual(pageSizes, [10, 10, 5, 0]);
});

fixtureTest("a later copy of the cursor's message is not mistaken for it", async (fixture) => {
  await fill(fixture, "ready", [1, 2, 3, 4, 3, 5]);
  const { cursor } = await peek(fixture, 3);
  await fill(fixture, "ready", [3, 4, 3, 5]);
  assert.deepEqual((await peek(fixture, 10, cursor)).numbers, [4, 3, 5]);
});

fixtureTest("the last message's cursor continues with later arrivals", async (fixture) => {
  await fill(fixture, "ready", range(1, 5));
  const { cursor } = await peek(fixture, 10);
  await fill(fixture, "ready", range(3, 7));
  assert.deepEqual((await peek(fixture, 10, cursor)).numbers, [6, 7]);
});

fixtureTest("a cursor without fingerprints continues at its index", async (fixture) => {
  await fill(fixture, "ready", range(1, 12));
  assert.deepEqual((await peek(fixture, 10, "0_9")).numbers, [11, 12]);
});

fixtureTest("a cursor with a huge index restarts at the head", async (fixture) => {
  await fill(fixture, "ready", range(1, 3));
  assert.deepEqual((await peek(fixture, 10, "0_999999999999999_1_2")).numbers, [1, 2, 3]);
});
