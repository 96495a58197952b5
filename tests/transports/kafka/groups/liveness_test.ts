/**
 * Tests the watchdog that detects failures that kafkajs does not report (`watchLiveness` in
 * `transports/kafka/clients/kafkajs/consumer.ts`), with a fake kafkajs consumer.
 *
 * A _sign of membership_ is a connect, a heartbeat, a join request or a completed join. A consumer
 * fails after a session timeout without one, or if its start or a fetch exceeds the _hang timeout_.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { type ConsumerSetup, kafkajsClient, type KafkajsLike } from "@bq/kafka";
import { test } from "../../../fixtures/harness.ts";

/** The rebalance timeout of 60 s, plus a margin of 10 s. The watchdog counts it in 10 steps. */
const HANG_TIMEOUT_MS = 70_000;
const SESSION_MS = 30_000;
const SESSION_EXPIRED =
  `no heartbeat was acknowledged within the session timeout of ${SESSION_MS} ms`;

/**
 * Creates a group member on a fake consumer, whose kafkajs events the test fires with `emit`.
 * Unless `connects` is true, the fake hangs in both `connect` and `disconnect`.
 */
function setUp({ connects = true } = {}) {
  const clock = fakeClock();
  const listeners = new Map<string, Set<(event: { payload: unknown }) => void>>();
  const failures: string[] = [];
  let disconnects = 0;
  const consumer = {
    connect: () => connects ? Promise.resolve() : new Promise<void>(() => {}),
    subscribe: () => Promise.resolve(),
    run: () => Promise.resolve(emit("group_join", { memberId: "me", memberAssignment: {} })),
    disconnect: () => {
      disconnects++;
      return connects ? Promise.resolve() : new Promise<void>(() => {});
    },
    on(event: string, listener: (event: { payload: unknown }) => void) {
      const all = listeners.get(event) ?? new Set();
      listeners.set(event, all.add(listener));
      return () => void all.delete(listener);
    },
  };
  function emit(event: string, payload: unknown = {}): void {
    for (const listener of listeners.get(`consumer.${event}`) ?? []) listener({ payload });
  }
  const setup = {
    topics: ["orders"],
    sessionTimeoutMs: SESSION_MS,
    rebalanceTimeoutMs: 60_000,
    clock,
    events: { assigned: () => [], failed: ({ message }: Error) => void failures.push(message) },
  } as unknown as ConsumerSetup;
  const kafka = { consumer: () => consumer } as unknown as KafkajsLike;
  const member = kafkajsClient(kafka).consumer(setup);
  return { clock, member, emit, failures, disconnects: () => disconnects };
}

test("a consumer fails and disconnects a session timeout after its last sign of membership", async () => {
  const { clock, member, emit, failures, disconnects } = setUp();
  await member.start();
  const apiName = "JoinGroup";
  for (const sign of ["network.request", "heartbeat", "group_join", "connect"]) {
    await clock.advance(SESSION_MS - 1);
    emit(sign, { apiName, memberId: "me", memberAssignment: {} });
  }
  assert.deepEqual(failures, []);
  assert.equal(disconnects(), 0);

  for (const _ of Array(10)) {
    // A commit is not a sign of membership.
    emit("network.request", { apiName: "OffsetCommit" });
    await clock.advance(SESSION_MS / 10);
  }
  assert.deepEqual(failures, [SESSION_EXPIRED]);
  assert.equal(disconnects(), 1);
});

test("a consumer fails if a fetch from one broker hangs, although heartbeats and other fetches work", async () => {
  const { clock, member, emit, failures } = setUp();
  await member.start();
  const advanceWithTraffic = async (steps: number): Promise<void> => {
    for (const _ of Array(steps)) {
      await clock.advance(HANG_TIMEOUT_MS / 10);
      emit("heartbeat");
      emit("fetch_start", { nodeId: 1 });
      emit("fetch", { nodeId: 1 });
    }
  };
  emit("fetch_start", { nodeId: 2 });
  await advanceWithTraffic(10);

  // A join abandons the pending fetch, so only the age of the new fetch counts.
  emit("group_join", { memberId: "me", memberAssignment: {} });
  emit("fetch_start", { nodeId: 2 });
  await advanceWithTraffic(10);
  assert.deepEqual(failures, []);

  // The fetch from node 2 exceeds the hang timeout.
  await advanceWithTraffic(1);
  assert.equal(failures.length, 1);
});

test("a consumer without heartbeats fails at its session timeout, although its fetches work", async () => {
  const { clock, member, emit, failures } = setUp();
  await member.start();
  const fetchAfter = async (ms: number): Promise<void> => {
    await clock.advance(ms);
    emit("fetch_start", { nodeId: 1 });
    emit("fetch", { nodeId: 1 });
  };
  for (const _ of Array(4)) {
    await fetchAfter(SESSION_MS - 1);
    emit("heartbeat");
  }
  await fetchAfter(SESSION_MS - 1);
  assert.deepEqual(failures, []);

  await fetchAfter(1);
  await clock.advance(0);
  assert.deepEqual(failures, [SESSION_EXPIRED]);
});

test("a consumer fails after its process was suspended for longer than the session timeout", async () => {
  const { clock, member, failures } = setUp();
  const { sleep } = clock;
  // Every sleep takes a day, in which no heartbeat could be sent.
  Object.assign(clock, { sleep: (_: number, signal?: AbortSignal) => sleep(86_400_000, signal) });
  await member.start();
  await clock.advance(86_400_000);
  assert.deepEqual(failures, [SESSION_EXPIRED]);
});

test("start() rejects if connecting hangs, even if disconnecting hangs too", async () => {
  const { clock, member, disconnects } = setUp({ connects: false });
  const rejected = assert.rejects(member.start(), /has been unresponsive for 70000 ms/);
  await clock.advance(HANG_TIMEOUT_MS);
  await clock.advance(HANG_TIMEOUT_MS);
  await rejected;
  assert.ok(disconnects() > 0, "disconnect() was never called");
});

test("after stop(), the watchdog has no timer and reports no failure", async () => {
  const { clock, member, failures } = setUp();
  await member.start();
  await member.stop();
  assert.equal(clock.pending, 0);
  await clock.advance(2 * HANG_TIMEOUT_MS);
  assert.deepEqual(failures, []);
});
