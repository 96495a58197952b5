/**
 * Tests `SupervisedConnection` (`transports/kit/supervised_connection.ts`), which keeps a
 * connection to a broker alive.
 *
 * A _dial_ is one attempt to connect, and a connection here is just a name. The clock's sleeps are
 * dial timeouts and backoffs. `random()` returns 1, which turns jitter off, so the backoff starts
 * at 50 ms and doubles with each failure.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { Clock } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import {
  reconnectDelayMs,
  SupervisedConnection,
  type SupervisedConnectionOptions,
} from "../../../transports/kit/supervised_connection.ts";
import { test } from "../../fixtures/harness.ts";

/** A clock whose sleeps last until the test calls their `end()`, or their signal aborts. */
class ManualClock implements Clock {
  readonly sleeping: { ms: number; end: () => void }[] = [];
  readonly now = systemClock.now;
  readonly elapsed = systemClock.elapsed;

  sleep(ms: number, signal?: AbortSignal): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const sleeper = {
      ms,
      end: (): void => {
        const index = this.sleeping.indexOf(sleeper);
        if (index >= 0) this.sleeping.splice(index, 1);
        resolve();
      },
    };
    this.sleeping.push(sleeper);
    signal?.addEventListener("abort", sleeper.end, { once: true });
    if (signal?.aborted) sleeper.end();
    return promise;
  }
}

async function flushMicrotasks(): Promise<void> {
  for (let turn = 0; turn < 30; turn++) await Promise.resolve();
}

/** A call of `dial`, whose result the test decides. */
interface PendingDial {
  readonly signal: AbortSignal;
  lost(cause: Error): void;
  answer(name: string): void;
  fail(error: Error): void;
}

function setUp(
  options: Pick<SupervisedConnectionOptions<string>, "peer" | "reconnectDelayMs"> = {},
) {
  const clock = new ManualClock();
  const dials: PendingDial[] = [];
  const events: string[] = [];
  const destroyed: string[] = [];
  const supervisor = new SupervisedConnection<string>({
    clock,
    random: () => 1,
    dialTimeoutMs: 5_000,
    ...options,
    dial: (signal, lost) => {
      const { promise, resolve, reject } = Promise.withResolvers<string>();
      dials.push({ signal, lost, answer: resolve, fail: reject });
      return promise;
    },
    destroy: (connection) => void destroyed.push(connection),
    emit: (event) => events.push(event.code),
  });
  return { clock, dials, events, destroyed, supervisor };
}

test("a dial without an answer times out, and a late connection is destroyed", async () => {
  const { clock, dials, destroyed, supervisor } = setUp();
  const opening = assert.rejects(supervisor.open(), /no answer within 5000 ms/);
  await flushMicrotasks();
  assert.deepEqual(clock.sleeping.map(({ ms }) => ms), [5_000]);
  clock.sleeping[0]!.end();
  await opening;
  assert.equal(dials[0]!.signal.aborted, true);
  dials[0]!.answer("late");
  await flushMicrotasks();
  assert.deepEqual(destroyed, ["late"]);
  assert.equal(supervisor.current, undefined);
});

test("a lost connection is dialled again with a growing backoff, until a dial succeeds", async () => {
  const { clock, dials, events, destroyed, supervisor } = setUp();
  const opening = supervisor.open();
  dials[0]!.answer("first");
  assert.equal(await opening, "first");
  dials[0]!.lost(new Error("gone"));
  assert.equal(supervisor.current, undefined);

  // Dial 1 times out, dial 2 is refused, and dial 3 succeeds.
  const backoffsMs: number[] = [];
  for (const dial of [1, 2, 3]) {
    await flushMicrotasks();
    backoffsMs.push(clock.sleeping[0]!.ms);
    clock.sleeping[0]!.end();
    await flushMicrotasks();
    if (dial === 1) clock.sleeping[0]!.end();
    if (dial === 2) dials[2]!.fail(new Error("refused"));
  }
  dials[3]!.answer("second");
  await flushMicrotasks();
  assert.equal(supervisor.current, "second");
  assert.deepEqual(backoffsMs, [50, 100, 200]);
  assert.deepEqual(events, ["up", "lost", "dialFailed", "dialFailed", "up"]);
  assert.deepEqual(destroyed, ["first"]);

  // Another loss report from the first connection is ignored.
  dials[0]!.lost(new Error("an old one"));
  assert.equal(supervisor.current, "second");
  assert.equal(clock.sleeping.length, 0, `${clock.sleeping.length} timers are still running`);
});

test("close() destroys the current connection, and emits nothing", async () => {
  const { dials, events, destroyed, supervisor } = setUp();
  const opening = supervisor.open();
  dials[0]!.answer("first");
  await opening;
  supervisor.close();
  await flushMicrotasks();
  assert.deepEqual(destroyed, ["first"]);
  assert.deepEqual(events, ["up"]);
});

test("close() aborts a running dial, destroys its late connection, and emits nothing", async () => {
  const { clock, dials, events, destroyed, supervisor } = setUp();
  const opening = supervisor.open();
  dials[0]!.answer("first");
  await opening;
  supervisor.drop(new Error("dropped"));
  await flushMicrotasks();
  clock.sleeping[0]!.end();
  await flushMicrotasks();

  // The backoff is over, and the second dial is pending.
  supervisor.close();
  await flushMicrotasks();
  assert.equal(dials[1]!.signal.aborted, true);
  dials[1]!.answer("second");
  await flushMicrotasks();
  assert.deepEqual(destroyed, ["first", "second"]);
  assert.deepEqual(events, ["up", "lost"]);
  assert.equal(clock.sleeping.length, 0, `${clock.sleeping.length} timers are still running`);
  await assert.rejects(supervisor.open(), /closed/);
});

test("concurrent calls of open() share one dial, and open() during a backoff dials immediately", async () => {
  const { clock, dials, events, supervisor } = setUp();
  const opening = supervisor.open();
  const second = supervisor.open();
  assert.equal(dials.length, 1);
  dials[0]!.answer("first");
  assert.equal(await opening, "first");
  assert.equal(await second, "first");
  assert.equal(await supervisor.open(), "first");

  // The connection is lost, and `open()` reconnects without waiting for the backoff.
  dials[0]!.lost(new Error("gone"));
  await flushMicrotasks();
  const reopening = supervisor.open();
  dials[1]!.answer("second");
  assert.equal(await reopening, "second");

  // The connection is lost again during the first backoff. Only the second backoff leads to a dial.
  dials[1]!.lost(new Error("gone"));
  await flushMicrotasks();
  assert.deepEqual(clock.sleeping.map(({ ms }) => ms), [50, 50]);
  clock.sleeping[0]!.end();
  await flushMicrotasks();
  assert.equal(dials.length, 2);
  clock.sleeping[0]!.end();
  await flushMicrotasks();
  assert.equal(dials.length, 3);
  dials[2]!.answer("third");
  await flushMicrotasks();
  assert.equal(supervisor.current, "third");
  assert.deepEqual(events, ["up", "lost", "up", "lost", "up"]);
  assert.equal(clock.sleeping.length, 0, `${clock.sleeping.length} timers are still running`);
});

test("a connection whose dial succeeds just before close() is destroyed", async () => {
  const { clock, dials, events, destroyed, supervisor } = setUp();
  const failed = assert.rejects(supervisor.open(), /closed/);
  dials[0]!.answer("first");
  // After one microtask, the dial has resolved but `open()` has not seen the result yet.
  await Promise.resolve();
  supervisor.close();
  await failed;
  await flushMicrotasks();
  assert.equal(supervisor.current, undefined);
  assert.deepEqual([...new Set(destroyed)], ["first"]);
  assert.deepEqual(events, []);
  assert.equal(clock.sleeping.length, 0, `${clock.sleeping.length} timers are still running`);
});

test("a dial timeout names the peer, and the reconnectDelayMs option replaces the default backoff", async () => {
  const backoffCalls: { failures: number; random: number }[] = [];
  const delayMs = (failures: number, random: number): number => {
    backoffCalls.push({ failures, random });
    return 71;
  };
  const { clock, dials, supervisor } = setUp({ peer: "broker:1", reconnectDelayMs: delayMs });
  const timedOut = assert.rejects(
    supervisor.open(),
    /^Error: no answer from broker:1 within 5000 ms$/,
  );
  clock.sleeping[0]!.end();
  await timedOut;

  const opening = supervisor.open();
  dials[1]!.answer("first");
  await opening;
  dials[1]!.lost(new Error("gone"));
  await flushMicrotasks();
  assert.deepEqual(clock.sleeping.map(({ ms }) => ms), [71]);
  assert.deepEqual(backoffCalls, [{ failures: 0, random: 1 }]);
  supervisor.close();
});

test("reconnectDelayMs() starts at 50 ms and doubles with each failure, up to 2 s", () => {
  const delayAfter = (failures: number): number => reconnectDelayMs(failures, 1);
  assert.equal(delayAfter(0), 50);
  assert.equal(delayAfter(1), 100);
  assert.equal(delayAfter(5), 1_600);
  assert.equal(delayAfter(6), 2_000);
  assert.equal(delayAfter(100), 2_000);
});

test("reconnectDelayMs() halves the 2 s backoff at maximum jitter", () => {
  assert.equal(reconnectDelayMs(100, 0), 1_000);
});

test("start() reports a failed first dial and dials again", async () => {
  const { clock, dials, events, supervisor } = setUp();
  supervisor.start();
  dials[0]!.fail(new Error("refused"));
  await flushMicrotasks();
  clock.sleeping[0]!.end();
  await flushMicrotasks();
  dials[1]!.answer("second");
  await flushMicrotasks();
  assert.equal(supervisor.current, "second");
  assert.deepEqual(events, ["dialFailed", "up"]);
});

test("the failed dials after start() are numbered consecutively", async () => {
  const { clock, dials, supervisor } = setUp();
  const failures: number[] = [];
  const waitsMs: number[] = [];
  supervisor.watch((event) => {
    if (event?.code === "dialFailed") failures.push(event.failures);
  });
  supervisor.start();
  for (const index of [0, 1, 2]) {
    dials[index]!.fail(new Error("refused"));
    await flushMicrotasks();
    waitsMs.push(clock.sleeping[0]!.ms);
    clock.sleeping[0]!.end();
    await flushMicrotasks();
  }
  supervisor.close();
  assert.deepEqual({ failures, waitsMs }, { failures: [1, 2, 3], waitsMs: [50, 100, 200] });
});

test("a watcher is called after emit() and by notify(), until it is removed", async () => {
  const { dials, events, supervisor } = setUp();
  const unwatch = supervisor.watch((event) => events.push(`watched ${event?.code}`));
  const opening = supervisor.open();
  dials[0]!.answer("first");
  await opening;
  supervisor.notify();
  unwatch();
  supervisor.drop(new Error("gone"));
  assert.deepEqual(events, ["up", "watched up", "watched undefined", "lost"]);
  supervisor.close();
});

test("until() resolves when its condition is true, or when its signal is aborted", async () => {
  const { dials, supervisor } = setUp();
  const stop = new AbortController();
  const resolved: string[] = [];
  void supervisor.until(() => supervisor.current !== undefined, stop.signal).then(() =>
    resolved.push("up")
  );
  void supervisor.until(() => false, stop.signal).then(() => resolved.push("aborted"));
  supervisor.start();
  supervisor.notify();
  await flushMicrotasks();
  assert.deepEqual(resolved, []);
  dials[0]!.answer("first");
  await flushMicrotasks();
  assert.deepEqual(resolved, ["up"]);
  stop.abort();
  await flushMicrotasks();
  assert.deepEqual(resolved, ["up", "aborted"]);
  supervisor.close();
});

test("a connection passed to adopt() is never destroyed, and is not dialled again when lost", async () => {
  const { clock, dials, events, destroyed, supervisor } = setUp();
  supervisor.adopt("given");
  supervisor.adopt("given");
  supervisor.drop(new Error("gone"));
  await flushMicrotasks();
  assert.deepEqual(dials, []);
  assert.deepEqual(clock.sleeping, []);

  // The connection can be adopted again after a loss, but not after `close()`.
  supervisor.adopt("given");
  assert.equal(supervisor.current, "given");
  supervisor.close();
  supervisor.adopt("given");
  assert.equal(supervisor.current, undefined);
  assert.deepEqual(events, ["up", "lost", "up"]);
  assert.deepEqual(destroyed, []);
});

test("suspend() stops dialling until start(), and does not reopen a closed connection", async () => {
  const { clock, dials, events, supervisor } = setUp();
  supervisor.start();
  supervisor.suspend();
  await flushMicrotasks();
  assert.equal(dials[0]!.signal.aborted, true);
  assert.deepEqual(clock.sleeping, []);
  assert.deepEqual(events, []);

  supervisor.start();
  dials[1]!.answer("second");
  await flushMicrotasks();
  assert.equal(supervisor.current, "second");

  supervisor.close();
  supervisor.suspend();
  await assert.rejects(supervisor.open(), /closed/);
});
