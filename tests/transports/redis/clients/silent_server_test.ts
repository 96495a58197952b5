/**
 * Tests how the transport detects a server that stops replying (`clients/reply_watchdog.ts` and
 * `connection.ts` in `transports/redis/`).
 *
 * While commands are pending, the watchdog _checks_ for progress every 2.5 s. It normally times out
 * after four silent checks in a row, which is 10 s.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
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

/** Creates a clock for a watchdog. `runCheck()` finishes the current sleep, so one check runs. */
function createManualClock(): { clock: Clock; sleeps: number[]; runCheck(): Promise<void> } {
  const sleeps: number[] = [];
  let wake: () => void = () => {};
  const clock: Clock = {
    ...systemClock,
    sleep: (ms, signal) => {
      sleeps.push(ms);
      return new Promise((resolve) => {
        wake = resolve;
        signal?.addEventListener("abort", () => resolve(), { once: true });
      });
    },
  };
  const runCheck = async (): Promise<void> => {
    wake();
    for (let turn = 0; turn < 5; turn++) await Promise.resolve();
  };
  return { clock, sleeps, runCheck };
}

test("the watchdog times out after 10 s without a reply, and checks only while commands are pending", async () => {
  const { clock, sleeps, runCheck } = createManualClock();
  const timeouts: string[] = [];
  const stop = new AbortController();
  const watchdog = new ReplyWatchdog(clock, stop.signal, ({ message }) => timeouts.push(message));
  watchdog.recordSent();
  for (let check = 0; check < 3; check++) await runCheck();

  // Any reply is progress, because replies arrive in order. The next check sees the reply, so the
  // fifth check is the fourth silent one.
  watchdog.recordSent();
  watchdog.recordAnswer();
  for (let check = 0; check < 4; check++) await runCheck();
  assert.deepEqual(timeouts, []);
  await runCheck();
  assert.deepEqual(timeouts, ["Cannot reach Redis: no answer within 10000 ms"]);

  // The last pending command is answered.
  watchdog.recordAnswer();
  const sleepCount = sleeps.length;
  await runCheck();
  assert.equal(sleeps.length, sleepCount, "no command is pending, so the checks stop");

  // A new command restarts the checks, and the signal stops them.
  watchdog.recordSent();
  assert.equal(sleeps.length, sleepCount + 1);
  stop.abort();
  await runCheck();
  assert.equal(sleeps.length, sleepCount + 1);
});

test("the watchdog does not time out until a reply's bytes stop arriving", async () => {
  const { clock, runCheck } = createManualClock();
  let bytesRead = 0;
  let timeoutCount = 0;
  new ReplyWatchdog(clock, AbortSignal.any([]), () => timeoutCount++, () => bytesRead).recordSent();
  while (bytesRead < 100) {
    bytesRead++;
    await runCheck();
  }
  assert.equal(timeoutCount, 0);

  for (let check = 0; check < 4; check++) await runCheck();
  assert.equal(timeoutCount, 1);
});

test("the watchdog allows extra upload time only for the oldest large pending command", async () => {
  const { clock, runCheck } = createManualClock();
  const timeouts: string[] = [];
  const watchdog = new ReplyWatchdog(
    clock,
    AbortSignal.any([]),
    ({ message }) => timeouts.push(message),
  );
  const commands = [5, 1, 5].map((megabytes) => ["RPUSH", new Uint8Array(megabytes * 1_000_000)]);
  for (const command of commands) watchdog.recordSent(command);
  watchdog.recordAnswer(commands[0]);

  // The oldest pending command now has 1 MB, and gets one extra check per 100 kB. One check sees
  // the reply, and then 4 + 10 silent checks take 35 s.
  for (let check = 0; check < 15; check++) await runCheck();
  assert.deepEqual(timeouts, ["Cannot reach Redis: no answer within 35000 ms"]);
});

test(
  "the transport reconnects after the server goes silent, and completes a pending ack",
  async () => {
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
      emit: ({ type, ...rest }) =>
        events.push(`${type} ${(rest as { error?: Error }).error ?? ""}`),
    });
    try {
      const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
      const subscription = await transport.subscribe(queue, options);
      await transport.publish(queue, [{ body: latin("{}") }]);
      const [delivery] = await subscription.receive(1, 0);

      // The server goes silent just before the ack.
      proxy.stall();
      speed = 50;
      const settled = settleOne(subscription, delivery!, { kind: "ack" });
      await eventually(() =>
        events.some((event) => /^disconnected .*no answer within/.test(event))
      );

      // The server replies again.
      speed = 1;
      proxy.resume();
      await eventually(() => events.at(-1) === "connected ");
      assert.equal(await settled, "settled");
      const { ready, inFlight } = await transport.size(queue);
      assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 0 });
    } finally {
      await transport.close();
      await proxy.close();
    }
  },
  { ignore },
);

test("if a client does not count received bytes, each timeout doubles the limit for ten minutes", async () => {
  const { clock, runCheck } = createManualClock();
  const limitsMs: number[] = [];
  let nowMs = 0;
  const recordLimit = ({ message }: Error) => limitsMs.push(Number(/\d+/.exec(message)));
  new ReplyWatchdog({ ...clock, elapsed: () => nowMs }, AbortSignal.any([]), recordLimit)
    .recordSent();
  while (limitsMs.length < 3) await runCheck();
  nowMs = 600_000;
  while (limitsMs.length < 4) await runCheck();
  assert.deepEqual(limitsMs, [10_000, 20_000, 40_000, 10_000]);
});

test(
  "if the connection dies while the process is frozen, the next publishes are confirmed and stored once",
  async () => {
    const proxy = await startProxy(broker().port);
    const queue = freshQueue();
    const transport = redis(`redis://127.0.0.1:${proxy.port}`);
    let frozenMs = 0;
    const clock: Clock = { ...systemClock, now: () => systemClock.now() + frozenMs };
    await transport.open({ clock, random: () => 0, bytes: randomBytes, emit: () => {} });
    try {
      // The open connection stays silent forever, but new ones work. The clock jumps as it does
      // after a freeze, so the transport probes the connection before it writes.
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
