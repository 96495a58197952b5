/**
 * Tests the shared rules and timeouts of the transport kit.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, ConnectionError, PublishUncertainError } from "@bq/core";
import {
  cannotOpen,
  failedOutcome,
  firstOf,
  NO_HEADERS,
  notOpen,
  type PublishDelay,
  refuseDelays,
  uncertainOutcome,
  withTimeout,
} from "@bq/core/transport";
import { fakeClock } from "@bq/core/testing";
import { systemClock } from "@bq/core/codec";
import { test } from "../../fixtures/harness.ts";

const never = new Promise<string>(() => {});

test("a transport says whether it is closed, open already or not open yet", () => {
  assert.deepEqual(
    [cannotOpen("Redis", true), cannotOpen("Redis", false)].map(({ code, message }) => [
      code,
      message,
    ]),
    [
      ["closed", "Cannot open the Redis transport: it is closed"],
      ["invalid_option", "Cannot open the Redis transport: it is already open"],
    ],
  );
  assert.deepEqual(
    [notOpen("count 'a'", "Kafka", true), notOpen("count 'a'", "Kafka", false)].map((
      { code, message },
    ) => [code, message]),
    [
      ["closed", "Cannot count 'a': the Kafka transport is closed"],
      ["closed", "Cannot count 'a': the Kafka transport is not open yet"],
    ],
  );
});

test("a delay is refused from the first one on that the broker cannot make", () => {
  const refused = (delay: PublishDelay, ...delaysMs: readonly number[]): string => {
    try {
      refuseDelays("shop", [{}, ...delaysMs.map((delayMs) => ({ delayMs }))], delay);
    } catch (error) {
      assert.ok(error instanceof BabelQueueError);
      assert.equal(error.code, "unsupported");
      return error.message;
    }
    return "";
  };
  assert.equal(refused({ kind: "none" }, 0), "");
  const cure =
    "for this delay, use a BabelQueue with the option 'companion', here and in the workers: " +
    "`companion: redisCompanion(url)` or `companion: sqlCompanion(executor)`; otherwise";
  const none = (why: string): string =>
    `Cannot publish to 'shop': ${cure} ${why}; the delay is 7 ms`;
  const plain = "the transport as configured cannot delay a message";
  assert.equal(refused({ kind: "none" }, 0, 7, 9), none(plain));
  assert.equal(refused({ kind: "none", why: "set x" }, 0, 7, 9), none("set x"));
  assert.equal(refused({ kind: "native" }, 1e12), "");
  assert.equal(refused({ kind: "native", maxMs: 50 }, 50), "");
  const beyond = `Cannot publish to 'shop': ${cure} delay 51 ms exceeds the maximum of 50 ms`;
  assert.equal(refused({ kind: "native", maxMs: 50 }, 51), beyond);
  assert.equal(refused({ kind: "tiers", tiersMs: [10, 50] }, 50, 51), beyond);
  assert.equal(refused({ kind: "tiers", tiersMs: [] }, 7), none(plain));
});

test("an outcome keeps its cause and gives the cause's words unless others are given", () => {
  const cause = new ConnectionError("gone");
  const failed = failedOutcome("publish to 'a'", cause);
  assert.ok(failed.status === "failed" && failed.error instanceof BabelQueueError);
  assert.equal(failed.error.code, "publish_failed");
  assert.equal(failed.error.message, "Cannot publish to 'a': gone");
  assert.equal(failed.error.cause, cause);
  const uncertain = uncertainOutcome("publish to 'a'", cause, "it is late");
  assert.ok(uncertain.status === "uncertain");
  assert.ok(uncertain.error instanceof PublishUncertainError);
  assert.equal(uncertain.error.message, "Cannot confirm a publish to 'a': it is late");
  assert.equal(uncertain.error.cause, cause);
});

test("no headers are shared, frozen and without a prototype", () => {
  assert.equal(Object.getPrototypeOf(NO_HEADERS), null);
  assert.ok(Object.isFrozen(NO_HEADERS));
});

test("a wait gives what it waited for, or ends with the signal", async () => {
  const aborting = new AbortController();
  assert.equal(await firstOf(Promise.resolve("a"), aborting.signal, () => "b"), "a");
  assert.equal(await firstOf(Promise.resolve("a"), undefined, () => "b"), "a");
  await assert.rejects(firstOf(Promise.reject(new Error("c")), aborting.signal), /c/);
  const waiting = firstOf(never, aborting.signal, (reason) => reason);
  const reason = new Error("stop");
  aborting.abort(reason);
  assert.equal(await waiting, reason);
  assert.equal(await firstOf(never, aborting.signal, () => "b"), "b");
  await assert.rejects(firstOf(never, aborting.signal), reason);
});

test("a promise may still reject after the wait for it has ended", async () => {
  const late = Promise.withResolvers<string>();
  assert.equal(await firstOf(late.promise, AbortSignal.abort(), () => "b"), "b");
  late.reject(new Error("too late"));
  await systemClock.sleep(0);
});

test("work is aborted by its timeout and by the caller's signal", async () => {
  const clock = fakeClock();
  const abortedAt = (over: AbortSignal): Promise<string> =>
    firstOf(never, over, () => `at ${clock.elapsed() - startMs}`);
  const startMs = clock.elapsed();
  const late = withTimeout(100, clock, undefined, abortedAt);
  await clock.advance(99);
  await clock.advance(1);
  assert.equal(await late, "at 100");
  const ending = new AbortController();
  const ended = withTimeout(100, clock, ending.signal, abortedAt);
  ending.abort();
  assert.equal(await ended, "at 100");
  assert.equal(await withTimeout(100, clock, ending.signal, abortedAt), "at 100");
});

test("finished work is not aborted, and its timer is cancelled", async () => {
  const clock = fakeClock();
  const ending = new AbortController();
  let signal: AbortSignal | undefined;
  const work = (over: AbortSignal): Promise<string> => {
    signal = over;
    return Promise.resolve("done");
  };
  assert.equal(await withTimeout(100, clock, ending.signal, work), "done");
  ending.abort();
  await clock.advance(200);
  assert.equal(signal?.aborted, false);
  await assert.rejects(
    withTimeout(100, clock, undefined, () => Promise.reject(new Error("no"))),
    /no/,
  );
});
