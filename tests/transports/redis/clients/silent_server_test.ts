/**
 * The detection of a server that stops replying.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import type { Clock } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { latin } from "../../../fixtures/bytes.ts";
import { ReplyWatchdog } from "../../../../transports/redis/clients/reply_watchdog.ts";
import {
  absentRedis,
  brokerOfFile,
  startProxy,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { randomBytes } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

/** Makes a clock whose sleeps the test ends. */
function stepped(): { clock: Clock; slept: number[]; step(): Promise<void> } {
  const slept: number[] = [];
  let wake: () => void = () => {};
  const clock: Clock = {
    ...systemClock,
    sleep: (ms, signal) => {
      slept.push(ms);
      return new Promise((resolve) => {
        wake = resolve;
        signal?.addEventListener("abort", () => resolve(), { once: true });
      });
    },
  };
  const step = async (): Promise<void> => {
    wake();
    for (let turn = 0; turn < 5; turn++) await Promise.resolve();
  };
  return { clock, slept, step };
}

test("a connection is broken when pending commands get no reply for ten seconds", async () => {
  const { clock, slept, step } = stepped();
  const silent: string[] = [];
  const ended = new AbortController();
  const watch = new ReplyWatchdog(clock, ended.signal, ({ message }) => silent.push(message));
  watch.recordSent();
  for (let look = 0; look < 3; look++) await step();
  // Any reply counts, because replies arrive in order.
  watch.recordSent();
  watch.recordAnswer();
  for (let look = 0; look < 4; look++) await step();
  assert.deepEqual(silent, []);
  await step();
  assert.deepEqual(silent, ["Cannot reach Redis: no answer within 10000 ms"]);
  watch.recordAnswer();
  const looks = slept.length;
  await step();
  assert.equal(slept.length, looks, "no command is pending, so the checks stop");
  watch.recordSent();
  assert.equal(slept.length, looks + 1);
  ended.abort();
  await step();
  assert.equal(slept.length, looks + 1);
});

test("a reply that is still arriving is no silence", async () => {
  const { clock, step } = stepped();
  let [bytes, broken] = [0, 0];
  new ReplyWatchdog(clock, AbortSignal.any([]), () => broken++, () => bytes).recordSent();
  for (; bytes < 100; await step()) bytes++;
  assert.equal(broken, 0);
  for (let look = 0; look < 4; look++) await step();
  assert.equal(broken, 1);
});

test("only the oldest large command gets time for its upload", async () => {
  const { clock, step } = stepped();
  const silent: string[] = [];
  const watch = new ReplyWatchdog(
    clock,
    AbortSignal.any([]),
    ({ message }) => silent.push(message),
  );
  const commands = [5, 1, 5].map((megabytes) => ["RPUSH", new Uint8Array(megabytes * 1_000_000)]);
  for (const command of commands) watch.recordSent(command);
  watch.recordAnswer(commands[0]);
  for (let look = 0; look < 15; look++) await step();
  assert.deepEqual(silent, ["Cannot reach Redis: no answer within 35000 ms"]);
});

test("a transport reconnects to a silent server and loses nothing", async () => {
  const proxy = await startProxy(broker().port);
  const queue = freshQueue();
  const transport = redis({ url: `redis://127.0.0.1:${proxy.port}`, layout: "zset" });
  const events: string[] = [];
  // The clock runs fast only while the server is silent, so a slow machine breaks nothing.
  let speed = 1;
  const sleep: Clock["sleep"] = (ms, signal) => systemClock.sleep(ms / speed, signal);
  await transport.open({
    clock: { ...systemClock, sleep },
    random: () => 0,
    bytes: randomBytes,
    emit: ({ type, ...rest }) => events.push(`${type} ${(rest as { error?: Error }).error ?? ""}`),
  });
  try {
    const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
    const subscription = await transport.subscribe(queue, options);
    await transport.publish(queue, [{ body: latin("{}") }]);
    const [delivery] = await subscription.receive(1, 0);
    proxy.stall();
    speed = 50;
    const settled = settleOne(subscription, delivery!, { kind: "ack" });
    await eventually(() => events.some((event) => /^disconnected .*no answer within/.test(event)));
    speed = 1;
    proxy.resume();
    await eventually(() => events.at(-1) === "connected ");
    assert.equal(await settled, "settled");
    const { ready, inFlight } = await transport.size(queue);
    assert.deepEqual([ready, inFlight], [0, 0]);
  } finally {
    await transport.close();
    await proxy.close();
  }
}, { ignore });

test("a client that shows no progress gets twice the time after a timeout, for ten minutes", async () => {
  const { clock, step } = stepped();
  const limits: number[] = [];
  let nowMs = 0;
  const silent = ({ message }: Error) => limits.push(Number(/\d+/.exec(message)));
  new ReplyWatchdog({ ...clock, elapsed: () => nowMs }, AbortSignal.any([]), silent).recordSent();
  while (limits.length < 3) await step();
  nowMs = 600_000;
  while (limits.length < 4) await step();
  assert.deepEqual(limits, [10_000, 20_000, 40_000, 10_000]);
});

test(
  "the first publishes after a freeze are confirmed once, although the connection has died",
  async () => {
    const proxy = await startProxy(broker().port);
    const queue = freshQueue();
    const transport = redis(`redis://127.0.0.1:${proxy.port}`);
    let frozenMs = 0;
    const clock: Clock = { ...systemClock, now: () => systemClock.now() + frozenMs };
    await transport.open({ clock, random: () => 0, bytes: randomBytes, emit: () => {} });
    try {
      proxy.stall();
      proxy.resumeNew();
      frozenMs = 600_000;
      const outcomes = await transport.publish(queue, [{ body: latin("1") }, { body: latin("2") }]);
      assert.deepEqual(outcomes, [{ status: "confirmed" }, { status: "confirmed" }]);
      assert.equal((await transport.size(queue)).ready, 2);
    } finally {
      await transport.close();
      await proxy.close();
    }
  },
  { ignore },
);
