/**
 * Tests the errors and checks that all transports share (`transports/kit/rules.ts`), and the
 * helpers `firstOf()` and `withTimeout()` (`internal/util/timeouts.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, ConnectionError, PublishUncertainError } from "@bq/core";
import {
  failedOutcome,
  firstOf,
  NO_HEADERS,
  type PublishDelay,
  refuseDelays,
  uncertainOutcome,
  withTimeout,
} from "@bq/core/transport";
import { fakeClock } from "@bq/core/testing";
import { cannotOpen, notOpen } from "../../../transports/kit/rules.ts";
import { systemClock } from "@bq/core/codec";
import { test } from "../../fixtures/harness.ts";

const never = new Promise<string>(() => {});

test("cannotOpen() reports whether the transport is closed or already open", () => {
  const closed = cannotOpen("Redis", true);
  assert.equal(closed.code, "closed");
  assert.equal(closed.message, "Cannot open the Redis transport: it is closed");

  const alreadyOpen = cannotOpen("Redis", false);
  assert.equal(alreadyOpen.code, "invalid_option");
  assert.equal(alreadyOpen.message, "Cannot open the Redis transport: it is already open");
});

test("notOpen() reports whether the transport is closed or not open yet", () => {
  const closed = notOpen("count 'a'", "Kafka", true);
  assert.equal(closed.code, "closed");
  assert.equal(closed.message, "Cannot count 'a': the Kafka transport is closed");

  const notOpenYet = notOpen("count 'a'", "Kafka", false);
  assert.equal(notOpenYet.code, "closed");
  assert.equal(notOpenYet.message, "Cannot count 'a': the Kafka transport is not open yet");
});

interface DelayCase {
  readonly what: string;
  readonly capability: PublishDelay;
  readonly delaysMs: readonly number[];
}

/** Returns one message without a delay, followed by one for each delay. */
function messagesWith(delaysMs: readonly number[]): { delayMs?: number }[] {
  return [{}, ...delaysMs.map((delayMs) => ({ delayMs }))];
}

const SUPPORTED_DELAYS: readonly DelayCase[] = [
  { what: "a delay of 0 on a broker without delays", capability: { kind: "none" }, delaysMs: [0] },
  { what: "a huge delay if there is no maxMs", capability: { kind: "native" }, delaysMs: [1e12] },
  { what: "a delay of exactly maxMs", capability: { kind: "native", maxMs: 50 }, delaysMs: [50] },
];

for (const { what, capability, delaysMs } of SUPPORTED_DELAYS) {
  test(`refuseDelays() accepts ${what}`, () => {
    assert.doesNotThrow(() => refuseDelays("shop", messagesWith(delaysMs), capability));
  });
}

const COMPANION_ADVICE =
  "for this delay, use a BabelQueue with the option 'companion', here and in the workers: " +
  "`companion: redisCompanion(url)` or `companion: sqlCompanion(executor)`; otherwise";

const UNSUPPORTED_DELAYS: readonly (DelayCase & { readonly reason: string })[] = [
  {
    what: "the broker has no delays",
    capability: { kind: "none" },
    delaysMs: [0, 7, 9],
    reason: "the transport as configured cannot delay a message; the delay is 7 ms",
  },
  {
    what: "the transport gives its own reason",
    capability: { kind: "none", why: "set x" },
    delaysMs: [0, 7, 9],
    reason: "set x; the delay is 7 ms",
  },
  {
    what: "a delay exceeds maxMs",
    capability: { kind: "native", maxMs: 50 },
    delaysMs: [51],
    reason: "delay 51 ms exceeds the maximum of 50 ms",
  },
  {
    what: "a delay exceeds the longest tier",
    capability: { kind: "tiers", tiersMs: [10, 50] },
    delaysMs: [50, 51],
    reason: "delay 51 ms exceeds the maximum of 50 ms",
  },
  {
    what: "the list of tiers is empty",
    capability: { kind: "tiers", tiersMs: [] },
    delaysMs: [7],
    reason: "the transport as configured cannot delay a message; the delay is 7 ms",
  },
];

for (const { what, capability, delaysMs, reason } of UNSUPPORTED_DELAYS) {
  test(`refuseDelays() throws for the first unsupported delay if ${what}`, () => {
    assert.throws(() => refuseDelays("shop", messagesWith(delaysMs), capability), (error) => {
      assert.ok(error instanceof BabelQueueError, `the error is ${error}`);
      assert.equal(error.code, "unsupported");
      assert.equal(error.message, `Cannot publish to 'shop': ${COMPANION_ADVICE} ${reason}`);
      return true;
    });
  });
}

test("failedOutcome() keeps the cause, and quotes its message by default", () => {
  const cause = new ConnectionError("gone");
  const failed = failedOutcome("publish to 'a'", cause);
  assert.ok(failed.status === "failed", `the status is ${failed.status}`);
  assert.ok(failed.error instanceof BabelQueueError, `the error is ${failed.error}`);
  assert.equal(failed.error.code, "publish_failed");
  assert.equal(failed.error.message, "Cannot publish to 'a': gone");
  assert.equal(failed.error.cause, cause);
});

test("uncertainOutcome() keeps the cause, but quotes an explicit reason instead of its message", () => {
  const cause = new ConnectionError("gone");
  const uncertain = uncertainOutcome("publish to 'a'", cause, "it is late");
  assert.ok(uncertain.status === "uncertain", `the status is ${uncertain.status}`);
  assert.ok(uncertain.error instanceof PublishUncertainError, `the error is ${uncertain.error}`);
  assert.equal(uncertain.error.message, "Cannot confirm a publish to 'a': it is late");
  assert.equal(uncertain.error.cause, cause);
});

test("the shared NO_HEADERS object is frozen and has no prototype", () => {
  assert.equal(Object.getPrototypeOf(NO_HEADERS), null);
  assert.ok(Object.isFrozen(NO_HEADERS), "NO_HEADERS is not frozen");
});

test("firstOf() settles like its promise if no signal aborts", async () => {
  const aborting = new AbortController();
  assert.equal(await firstOf(Promise.resolve("a"), aborting.signal, () => "b"), "a");
  assert.equal(await firstOf(Promise.resolve("a"), undefined, () => "b"), "a");
  await assert.rejects(firstOf(Promise.reject(new Error("c")), aborting.signal), /c/);
});

test("once its signal aborts, firstOf() returns the fallback's result, or rejects without a fallback", async () => {
  const aborting = new AbortController();
  const waiting = firstOf(never, aborting.signal, (reason) => reason);
  const reason = new Error("stop");
  aborting.abort(reason);
  assert.equal(await waiting, reason);
  assert.equal(await firstOf(never, aborting.signal, () => "b"), "b");
  await assert.rejects(firstOf(never, aborting.signal), reason);
});

test("a promise that rejects after firstOf() has returned causes no unhandled rejection", async () => {
  const late = Promise.withResolvers<string>();
  assert.equal(await firstOf(late.promise, AbortSignal.abort(), () => "b"), "b");
  late.reject(new Error("too late"));
  await systemClock.sleep(0);
});

test("withTimeout() aborts the work at the timeout, or as soon as the caller's signal aborts", async () => {
  const clock = fakeClock();
  const abortedAt = (workSignal: AbortSignal): Promise<string> =>
    firstOf(never, workSignal, () => `at ${clock.elapsed() - startMs}`);
  const startMs = clock.elapsed();
  const late = withTimeout(100, clock, undefined, abortedAt);
  await clock.advance(99);
  await clock.advance(1);
  assert.equal(await late, "at 100");

  // The clock stays at 100 ms, so only the caller's signal can abort the next two calls.
  const caller = new AbortController();
  const abortedByCaller = withTimeout(100, clock, caller.signal, abortedAt);
  caller.abort();
  assert.equal(await abortedByCaller, "at 100");
  assert.equal(await withTimeout(100, clock, caller.signal, abortedAt), "at 100");
});

test("withTimeout() cancels its timer when the work finishes, and never aborts finished work", async () => {
  const clock = fakeClock();
  const caller = new AbortController();
  let signal: AbortSignal | undefined;
  const work = (workSignal: AbortSignal): Promise<string> => {
    signal = workSignal;
    return Promise.resolve("done");
  };
  assert.equal(await withTimeout(100, clock, caller.signal, work), "done");
  assert.equal(clock.pending, 0);
  caller.abort();
  await clock.advance(200);
  assert.equal(signal?.aborted, false);
});

test("withTimeout() rejects with the work's error", async () => {
  const clock = fakeClock();
  await assert.rejects(
    withTimeout(100, clock, undefined, () => Promise.reject(new Error("no"))),
    /no/,
  );
});
