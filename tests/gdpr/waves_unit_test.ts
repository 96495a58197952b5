/**
 * Tests `Waves` (`gdpr/waves.ts`), which makes cipher calls that start together settle together.
 *
 * A _wave_ is such a group of calls. It accepts new calls until one of its calls finishes.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { Waves } from "../../gdpr/waves.ts";
import { test } from "../fixtures/harness.ts";

test("a wave settles its calls in order once all have finished, independently of later calls", async () => {
  const waves = new Waves();
  const slow = Promise.withResolvers<string>();
  const settled: string[] = [];
  const quick = Promise.resolve("quick");
  const joined = [slow.promise, quick].map(async (call) => settled.push(await waves.join(call)));
  await quick;

  // The first wave is now closed, so a later call does not wait for the slow call.
  settled.push(await waves.join(Promise.resolve("later")));

  // Nor does the first wave wait for a later call that never finishes.
  void waves.join(new Promise(() => {}));
  slow.resolve("slow");
  await Promise.all(joined);
  assert.deepEqual(settled, ["later", "slow", "quick"]);
});

test("a call that rejects does not fail the other call in its wave", async () => {
  const waves = new Waves();
  const reason = new Error("another key");
  assert.deepEqual(
    await Promise.allSettled([waves.join(Promise.reject(reason)), waves.join(Promise.resolve(7))]),
    [{ status: "rejected", reason }, { status: "fulfilled", value: 7 }],
  );
});

test("50 calls settle before a pause, and a later wave waits behind the rest", async () => {
  const waves = new Waves();
  const settled: number[] = [];
  const join = async (number: number) => settled.push(await waves.join(Promise.resolve(number)));
  const numbers = Array.from({ length: 120 }, (_, number) => number);

  const firstWave = numbers.map(join);
  await firstWave[49];
  const laterWave = join(120);
  // The pause must outlast the 8 microtasks in which a group reaches Redis. 20 leaves a margin.
  for (let count = 0; count < 20; count++) await Promise.resolve();
  assert.equal(settled.length, 50);

  await Promise.all([...firstWave, laterWave]);
  assert.deepEqual(settled, [...numbers, 120]);
});

// A timer or a `MessageChannel` needs a turn of the event loop, and a host may fake or forbid both.
test("a large wave settles without a turn of the event loop", async () => {
  const waves = new Waves();
  const settled: number[] = [];
  const numbers = Array.from({ length: 120 }, (_, number) => number);

  for (const number of numbers) {
    void waves.join(Promise.resolve(number)).then((result) => settled.push(result));
  }
  // Run only microtasks. Three groups need two pauses of 100, and the rest is a margin.
  for (let count = 0; count < 1_000; count++) await Promise.resolve();

  assert.deepEqual(settled, numbers);
});

test("a large wave settles while a test runner fakes only setImmediate", async () => {
  const real = Reflect.get(globalThis, "setImmediate");
  Reflect.set(globalThis, "setImmediate", () => 0);
  try {
    const waves = new Waves();
    const numbers = Array.from({ length: 120 }, (_, number) => number);

    const results = await Promise.all(numbers.map((number) => waves.join(Promise.resolve(number))));

    assert.deepEqual(results, numbers);
  } finally {
    Reflect.set(globalThis, "setImmediate", real);
  }
});
