/**
 * The state machine of a connection that is kept up, with a clock that is moved by hand.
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

/** A clock whose sleeps the test ends. */
class Hand implements Clock {
  readonly sleeping: { ms: number; end: () => void }[] = [];
  readonly now = systemClock.now;
  readonly elapsed = systemClock.elapsed;

  sleep(ms: number, signal?: AbortSignal): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const one = {
      ms,
      end: (): void => {
        const at = this.sleeping.indexOf(one);
        if (at >= 0) this.sleeping.splice(at, 1);
        resolve();
      },
    };
    this.sleeping.push(one);
    signal?.addEventListener("abort", one.end, { once: true });
    if (signal?.aborted) one.end();
    return promise;
  }
}

async function turns(): Promise<void> {
  for (let turn = 0; turn < 30; turn++) await Promise.resolve();
}

/** One dial that was asked for. */
interface PendingDial {
  readonly signal: AbortSignal;
  lost(cause: Error): void;
  answer(name: string): void;
  fail(error: Error): void;
}

function scenario(
  options: Pick<SupervisedConnectionOptions<string>, "peer" | "reconnectDelayMs"> = {},
) {
  const clock = new Hand();
  const dials: PendingDial[] = [];
  const events: string[] = [];
  const gaveUp: string[] = [];
  const kept = new SupervisedConnection<string>({
    clock,
    random: () => 1,
    dialTimeoutMs: 5_000,
    ...options,
    dial: (signal, lost) => {
      const { promise, resolve, reject } = Promise.withResolvers<string>();
      dials.push({ signal, lost, answer: resolve, fail: reject });
      return promise;
    },
    destroy: (connection) => void gaveUp.push(connection),
    emit: (event) => events.push(event.code),
  });
  return { clock, dials, events, gaveUp, kept };
}

test("a dial without an answer times out, and a late connection is destroyed", async () => {
  const { clock, dials, gaveUp, kept } = scenario();
  const opening = assert.rejects(kept.open(), /no answer within 5000 ms/);
  await turns();
  assert.deepEqual(clock.sleeping.map(({ ms }) => ms), [5_000]);
  clock.sleeping[0]!.end();
  await opening;
  assert.equal(dials[0]!.signal.aborted, true);
  dials[0]!.answer("late");
  await turns();
  assert.deepEqual(gaveUp, ["late"]);
  assert.equal(kept.current, undefined);
});

test("a connection that is lost is dialled again with growing waits, until one answers", async () => {
  const { clock, dials, events, gaveUp, kept } = scenario();
  const opening = kept.open();
  dials[0]!.answer("first");
  assert.equal(await opening, "first");
  dials[0]!.lost(new Error("gone"));
  assert.equal(kept.current, undefined);
  const waits: number[] = [];
  for (const dial of [1, 2, 3]) {
    await turns();
    waits.push(clock.sleeping[0]!.ms);
    clock.sleeping[0]!.end();
    await turns();
    if (dial === 1) clock.sleeping[0]!.end(); // it is silent
    if (dial === 2) dials[2]!.fail(new Error("refused"));
  }
  dials[3]!.answer("second");
  await turns();
  assert.equal(kept.current, "second");
  assert.deepEqual(waits, [50, 100, 200]);
  assert.deepEqual(events, ["up", "lost", "dialFailed", "dialFailed", "up"]);
  assert.deepEqual(gaveUp, ["first"]);
  dials[0]!.lost(new Error("an old one"));
  assert.equal(kept.current, "second");
  assert.equal(clock.sleeping.length, 0, "no timer is left");
});

test("close() destroys the connection and a running dial, and emits nothing", async () => {
  const { clock, dials, events, gaveUp, kept } = scenario();
  const opening = kept.open();
  dials[0]!.answer("first");
  await opening;
  kept.drop(new Error("dropped"));
  await turns();
  clock.sleeping[0]!.end();
  await turns();
  kept.close();
  await turns();
  assert.equal(dials[1]!.signal.aborted, true);
  dials[1]!.answer("second");
  await turns();
  assert.deepEqual(gaveUp, ["first", "second"]);
  assert.deepEqual(events, ["up", "lost"]);
  assert.equal(clock.sleeping.length, 0, "no timer is left");
  await assert.rejects(kept.open(), /closed/);
});

test("open() during a backoff dials at once, and calls at the same time share the dial", async () => {
  const { clock, dials, events, kept } = scenario();
  const opening = kept.open();
  const second = kept.open();
  assert.equal(dials.length, 1);
  dials[0]!.answer("first");
  assert.deepEqual([await opening, await second, await kept.open()], ["first", "first", "first"]);
  dials[0]!.lost(new Error("gone"));
  await turns();
  const again = kept.open();
  dials[1]!.answer("second");
  assert.equal(await again, "second");
  // The backoff of the first loss is still on when the connection is lost again.
  dials[1]!.lost(new Error("gone"));
  await turns();
  assert.deepEqual(clock.sleeping.map(({ ms }) => ms), [50, 50]);
  clock.sleeping[0]!.end();
  await turns();
  assert.equal(dials.length, 2, "the backoff of the second loss counts alone");
  clock.sleeping[0]!.end();
  await turns();
  assert.equal(dials.length, 3);
  dials[2]!.answer("third");
  await turns();
  assert.equal(kept.current, "third");
  assert.deepEqual(events, ["up", "lost", "up", "lost", "up"]);
  assert.equal(clock.sleeping.length, 0, "no timer is left");
});

test("a connection that answers in the moment of close() is destroyed", async () => {
  const { clock, dials, events, gaveUp, kept } = scenario();
  const failed = assert.rejects(kept.open(), /closed/);
  dials[0]!.answer("first");
  // Its answer is on its way to open().
  await Promise.resolve();
  kept.close();
  await failed;
  await turns();
  assert.equal(kept.current, undefined);
  assert.deepEqual([...new Set(gaveUp)], ["first"]);
  assert.deepEqual(events, []);
  assert.equal(clock.sleeping.length, 0, "no timer is left");
});

test("a broker may set its own backoff, and a timeout names the peer", async () => {
  const asked: number[][] = [];
  const delayMs = (...numbers: number[]): number => 70 + asked.push(numbers);
  const { clock, dials, kept } = scenario({ peer: "broker:1", reconnectDelayMs: delayMs });
  const silent = assert.rejects(kept.open(), /^Error: no answer from broker:1 within 5000 ms$/);
  clock.sleeping[0]!.end();
  await silent;
  const opening = kept.open();
  dials[1]!.answer("first");
  await opening;
  dials[1]!.lost(new Error("gone"));
  await turns();
  assert.deepEqual(clock.sleeping.map(({ ms }) => ms), [71]);
  assert.deepEqual(asked, [[0, 1]]);
  kept.close();
});

test("waits between dials grow to two seconds, with jitter", () => {
  assert.deepEqual([0, 1, 5, 6, 100].map((failures) => reconnectDelayMs(failures, 1)), [
    50,
    100,
    1_600,
    2_000,
    2_000,
  ]);
  assert.equal(reconnectDelayMs(100, 0), 1_000);
});

test("start() reports a failed first dial and dials again", async () => {
  const { clock, dials, events, kept } = scenario();
  kept.start();
  dials[0]!.fail(new Error("refused"));
  await turns();
  clock.sleeping[0]!.end();
  await turns();
  dials[1]!.answer("second");
  await turns();
  assert.deepEqual([kept.current, events], ["second", ["dialFailed", "up"]]);
});

test("the failed dials after start() are numbered consecutively", async () => {
  const { clock, dials, kept } = scenario();
  const failures: number[] = [];
  const waitsMs: number[] = [];
  kept.watch((event) => event?.code === "dialFailed" && failures.push(event.failures));
  kept.start();
  for (const index of [0, 1, 2]) {
    dials[index]!.fail(new Error("refused"));
    await turns();
    waitsMs.push(clock.sleeping[0]!.ms);
    clock.sleeping[0]!.end();
    await turns();
  }
  kept.close();
  assert.deepEqual({ failures, waitsMs }, { failures: [1, 2, 3], waitsMs: [50, 100, 200] });
});

test("a watcher hears of each change after the transport, until it is removed", async () => {
  const { dials, events, kept } = scenario();
  const unwatch = kept.watch((event) => events.push(`watched ${event?.code}`));
  const opening = kept.open();
  dials[0]!.answer("first");
  await opening;
  kept.notify();
  unwatch();
  kept.drop(new Error("gone"));
  assert.deepEqual(events, ["up", "watched up", "watched undefined", "lost"]);
  kept.close();
});

test("until() resolves when its condition is true, or when its signal is aborted", async () => {
  const { dials, kept } = scenario();
  const stop = new AbortController();
  const ended: string[] = [];
  void kept.until(() => kept.current !== undefined, stop.signal).then(() => ended.push("up"));
  void kept.until(() => false, stop.signal).then(() => ended.push("aborted"));
  kept.start();
  kept.notify();
  await turns();
  assert.deepEqual(ended, []);
  dials[0]!.answer("first");
  await turns();
  assert.deepEqual(ended, ["up"]);
  stop.abort();
  await turns();
  assert.deepEqual(ended, ["up", "aborted"]);
  kept.close();
});

test("the user's connection is never destroyed, and no dial follows its loss", async () => {
  const { clock, dials, events, gaveUp, kept } = scenario();
  kept.adopt("given");
  kept.adopt("given");
  kept.drop(new Error("gone"));
  await turns();
  assert.deepEqual([dials, clock.sleeping], [[], []]);
  kept.adopt("given");
  assert.equal(kept.current, "given");
  kept.close();
  kept.adopt("given");
  assert.deepEqual([kept.current, events, gaveUp], [undefined, ["up", "lost", "up"], []]);
});

test("suspend() ends the dials until start(), and does not reopen a closed connection", async () => {
  const { clock, dials, events, kept } = scenario();
  kept.start();
  kept.suspend();
  await turns();
  assert.deepEqual([dials[0]!.signal.aborted, clock.sleeping, events], [true, [], []]);
  kept.start();
  dials[1]!.answer("second");
  await turns();
  assert.equal(kept.current, "second");
  kept.close();
  kept.suspend();
  await assert.rejects(kept.open(), /closed/);
});
