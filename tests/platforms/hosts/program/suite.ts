/**
 * A user's tests of `signups.ts`. Each file in `../runners/` registers them with one test runner.
 *
 * The variable `FAKE_TIMERS` says when the runner's fake timers are installed: `never`, or `before`
 * or `after` the library is imported. Each value needs its own process, because of that import.
 *
 * With `WITHOUT_RUNNER=1`, the tests run in order as a plain script, which exits only when no timer
 * or handle is left.
 *
 * @module
 */

import assert from "node:assert/strict";
import process from "node:process";

/** The parts of a test runner that the tests use. */
export interface Runner {
  test(title: string, run: () => Promise<void>): void;
  useFakeTimers(): void;
  useRealTimers(): void;
  /** Advances the fake timers. Omitted if they do not move `performance.now`. */
  advanceTimers?(ms: number): unknown;
}

const MINUTE_MS = 60_000;
const ALL_DONE = "100 welcomed, 1 retried, 1 reminded";

async function importLibrary() {
  return { ...await import("./signups.ts"), ...await import("@bq/core/testing") };
}

type Library = Awaited<ReturnType<typeof importLibrary>>;

let previousTest = Promise.resolve();

/** Runs a test after the previous one. A failure is an unhandled rejection. */
function runInOrder(_title: string, run: () => Promise<void>): void {
  previousTest = previousTest.then(run);
}

/** Registers the tests that apply to a runner. Each prints `passed: <title>` at its end. */
export function registerTests(runner: Runner): void {
  const fakeTimers = process.env["FAKE_TIMERS"]!;
  const register = process.env["WITHOUT_RUNNER"] === "1" ? runInOrder : runner.test;

  function test(title: string, run: (library: Library) => Promise<void>): void {
    register(title, async () => {
      if (fakeTimers === "before") runner.useFakeTimers();
      const library = await importLibrary();
      if (fakeTimers === "after") runner.useFakeTimers();
      try {
        await run(library);
      } finally {
        // The library keeps the timers that it was imported with, so these stay for later tests.
        if (fakeTimers === "after") runner.useRealTimers();
      }
      console.log(`passed: ${title}`);
    });
  }

  test("publish", async ({ Signups }) => {
    const signups = new Signups(MINUTE_MS);
    assert.equal(await signups.publish(), 101);
    await signups.bq.close();
  });

  if (fakeTimers === "never") {
    test("real time", async ({ Signups }) => {
      const signups = new Signups(50);
      await signups.publish();
      // The deliveries are 100 signups, one retry and one reminder.
      await signups.bq.consume({ maxMessages: 102, waitMs: MINUTE_MS });
      assert.equal(signups.summary(), ALL_DONE);
      await signups.bq.close();
    });
  }
  // Under fake timers, `drain` hangs without a `MessageChannel`, which Jest's jsdom hides.
  if (fakeTimers !== "never" && typeof MessageChannel === "undefined") return;

  test("fakeClock", async (library) => {
    const clock = library.fakeClock();
    await assertWaitsForTime(library, new library.Signups(MINUTE_MS, clock), clock.advance);
  });

  const { advanceTimers } = runner;
  if (fakeTimers !== "never" && advanceTimers !== undefined) {
    test("advanced timers", (library) =>
      assertWaitsForTime(library, new library.Signups(MINUTE_MS), advanceTimers));
  }
}

/** Asserts that the retry and the reminder run only after the time has advanced. */
async function assertWaitsForTime(
  { drain }: Library,
  signups: InstanceType<Library["Signups"]>,
  advance: (ms: number) => unknown,
): Promise<void> {
  await signups.publish();
  await assert.rejects(drain(signups.bq), /The mail server is busy/);
  assert.equal(signups.summary(), "99 welcomed, 1 retried, 0 reminded");

  // The second minute is a margin for the backoff's jitter.
  await advance(2 * MINUTE_MS);
  await drain(signups.bq);
  assert.equal(signups.summary(), ALL_DONE);
  await signups.bq.close();
}
