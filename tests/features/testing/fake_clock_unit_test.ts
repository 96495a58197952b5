/**
 * Tests `fakeClock()` (`features/testing/fake_clock.ts`). `clock.pending` is the number of sleeps
 * that have not resolved yet.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { systemClock } from "@bq/core/codec";
import { test } from "../../fixtures/harness.ts";

test("a sleep ignores real time, and resolves when advance() reaches its due time", async () => {
  const clock = fakeClock(1_000);
  assert.equal(clock.now(), 1_000);
  let hasResolved = false;
  const sleeping = clock.sleep(10).then(() => hasResolved = true);
  // A real timer of 10 ms would fire before this one.
  await systemClock.sleep(20);
  assert.equal(hasResolved, false);
  assert.equal(clock.pending, 1);
  await clock.advance(9);
  assert.equal(hasResolved, false);
  await clock.advance(1);
  assert.equal(hasResolved, true);
  await sleeping;
  assert.equal(clock.now(), 1_010);
  assert.equal(clock.pending, 0);
});

test("advance() resolves sleeps in order, each with the clock at its due time", async () => {
  const clock = fakeClock(0);
  const wakeUps: { name: string; atMs: number }[] = [];
  const sleep = (name: string, ms: number): Promise<unknown> =>
    clock.sleep(ms).then(() => wakeUps.push({ name, atMs: clock.now() }));
  void sleep("c", 30);
  void sleep("a", 10);
  void sleep("b", 20);
  void sleep("b2", 20);
  await clock.advance(100);
  assert.deepEqual(wakeUps, [
    { name: "a", atMs: 10 },
    { name: "b", atMs: 20 },
    { name: "b2", atMs: 20 },
    { name: "c", atMs: 30 },
  ]);
  assert.equal(clock.now(), 100);
});

test("advance() runs the code after a sleep, including new sleeps, before a later sleep", async () => {
  const clock = fakeClock(0);
  const wakeUps: { name: string; atMs: number }[] = [];
  const loop = (async () => {
    for (let turn = 1; turn <= 3; turn++) {
      await clock.sleep(10);
      for (let microtask = 0; microtask < 100; microtask++) await Promise.resolve();
      wakeUps.push({ name: `turn ${turn}`, atMs: clock.now() });
    }
  })();
  void clock.sleep(25).then(() => wakeUps.push({ name: "between", atMs: clock.now() }));
  await clock.advance(30);
  await loop;
  assert.deepEqual(wakeUps, [
    { name: "turn 1", atMs: 10 },
    { name: "turn 2", atMs: 20 },
    { name: "between", atMs: 25 },
    { name: "turn 3", atMs: 30 },
  ]);
});

test("advance() runs pending microtasks before it moves the time", async () => {
  const clock = fakeClock(0);
  const wokeAtMs = (async () => {
    for (let microtask = 0; microtask < 100; microtask++) await Promise.resolve();
    await clock.sleep(5);
    return clock.now();
  })();
  await clock.advance(5);
  assert.equal(await wokeAtMs, 5);
});

test("sleep(0) resolves asynchronously, without advance()", async () => {
  const clock = fakeClock(0);
  let isSynchronous = true;
  const resolvedSynchronously = clock.sleep(0).then(() => isSynchronous);
  isSynchronous = false;
  assert.equal(await resolvedSynchronously, false);
  assert.equal(clock.pending, 0);
  assert.equal(clock.now(), 0);
});

for (const durationMs of [-5, NaN]) {
  test(`sleep(${durationMs}) resolves without advance()`, async () => {
    const clock = fakeClock(0);
    await clock.sleep(durationMs);
    assert.equal(clock.pending, 0);
    assert.equal(clock.now(), 0);
  });
}

test("sleep() resolves without advance() if its signal aborts before or during it", async () => {
  const clock = fakeClock(0);
  await clock.sleep(10, AbortSignal.abort());

  const abort = new AbortController();
  const sleeping = clock.sleep(10, abort.signal);
  assert.equal(clock.pending, 1);
  abort.abort();
  await sleeping;
  assert.equal(clock.pending, 0);
  assert.equal(clock.now(), 0);
});

test("advance() rejects a negative or infinite duration, and accepts 0", async () => {
  const clock = fakeClock();
  await assert.rejects(clock.advance(-1), RangeError);
  await assert.rejects(clock.advance(Infinity), /Cannot advance the clock by Infinity ms/);
  await clock.advance(0);
});

test("advance() resolves a sleep that starts after a series of sleep(0) calls", async () => {
  const clock = fakeClock(0);
  const wokeAtMs = (async () => {
    for (let turn = 0; turn < 50; turn++) {
      await clock.sleep(0);
      // Slow turns, as on a busy machine: a real timer of 0 fires before the last of them.
      for (const startMs = performance.now(); performance.now() - startMs < 0.2;);
    }
    await clock.sleep(100);
    return clock.now();
  })();
  await clock.advance(1_000);
  assert.equal(clock.pending, 0);
  assert.equal(await wokeAtMs, 100);
});
