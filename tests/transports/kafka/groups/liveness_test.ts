/**
 * A consumer that has silently left its group, played by a scripted one.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { type ConsumerSetup, kafkajsClient, type KafkajsLike } from "@bq/kafka";
import { test } from "../../../fixtures/harness.ts";

/** Time after which a join or a fetch counts as hanging, in milliseconds. */
const LIMIT_MS = 70_000;
const SESSION_MS = 30_000;
const EXPIRED = `no heartbeat was acknowledged within the session timeout of ${SESSION_MS} ms`;

/** A member of a group whose client connects unless the test says no, and reports what the test says. */
function group({ connects = true } = {}) {
  const clock = fakeClock();
  const listeners = new Map<string, Set<(event: { payload: unknown }) => void>>();
  const failures: string[] = [];
  let left = 0;
  const consumer = {
    connect: () => connects ? Promise.resolve() : new Promise<void>(() => {}),
    subscribe: () => Promise.resolve(),
    run: () => Promise.resolve(say("group_join", { memberId: "me", memberAssignment: {} })),
    disconnect: () => {
      left++;
      return connects ? Promise.resolve() : new Promise<void>(() => {});
    },
    on(event: string, listener: (event: { payload: unknown }) => void) {
      const all = listeners.get(event) ?? new Set();
      listeners.set(event, all.add(listener));
      return () => void all.delete(listener);
    },
  };
  function say(event: string, payload: unknown = {}): void {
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
  return { clock, member, say, failures, left: () => left };
}

test("a client is given up when its last sign of membership is a session old", async () => {
  const { clock, member, say, failures, left } = group();
  await member.start();
  const apiName = "JoinGroup";
  for (const sign of ["network.request", "heartbeat", "group_join", "connect"]) {
    await clock.advance(SESSION_MS - 1);
    say(sign, { apiName, memberId: "me", memberAssignment: {} });
  }
  assert.deepEqual([failures, left()], [[], 0]);
  for (const _ of Array(10)) {
    // Commits go on beside it.
    say("network.request", { apiName: "OffsetCommit" });
    await clock.advance(SESSION_MS / 10);
  }
  assert.deepEqual([failures, left()], [[EXPIRED], 1]);
});

test("a client whose fetch from one broker does not end is given up, whatever the others say", async () => {
  const { clock, member, say, failures } = group();
  await member.start();
  const pass = async (times: number): Promise<void> => {
    for (const _ of Array(times)) {
      await clock.advance(LIMIT_MS / 10);
      say("heartbeat");
      say("fetch_start", { nodeId: 1 });
      say("fetch", { nodeId: 1 });
    }
  };
  say("fetch_start", { nodeId: 2 });
  await pass(10);
  // A fetch that was given up by a join is none that hangs.
  say("group_join", { memberId: "me", memberAssignment: {} });
  say("fetch_start", { nodeId: 2 });
  await pass(10);
  assert.deepEqual(failures, []);
  await pass(1);
  assert.equal(failures.length, 1);
});

test("a client that fetches on without a heartbeat for its session is given up at once", async () => {
  const { clock, member, say, failures } = group();
  await member.start();
  const fetch = async (ms: number): Promise<void> => {
    await clock.advance(ms);
    say("fetch_start", { nodeId: 1 });
    say("fetch", { nodeId: 1 });
  };
  for (const _ of Array(4)) {
    await fetch(29_999);
    say("heartbeat");
  }
  await fetch(29_999);
  assert.deepEqual(failures, []);
  await fetch(1);
  await clock.advance(0);
  assert.deepEqual(failures, [EXPIRED]);
});

test("a process that was asleep for longer than its session gives its client up, as the group has", async () => {
  const { clock, member, failures } = group();
  const { sleep } = clock;
  // Every sleep takes a day, in which no heartbeat could be sent.
  Object.assign(clock, { sleep: (_: number, signal?: AbortSignal) => sleep(86_400_000, signal) });
  await member.start();
  await clock.advance(86_400_000);
  assert.deepEqual(failures, [EXPIRED]);
});

test("a start that hangs fails, although the client can not be left either", async () => {
  const { clock, member, left } = group({ connects: false });
  const started = assert.rejects(member.start(), /has been unresponsive for 70000 ms/);
  await clock.advance(LIMIT_MS);
  await clock.advance(LIMIT_MS);
  await started;
  assert(left() > 0);
});

test("a client that has left is not watched any more", async () => {
  const { clock, member, failures } = group();
  await member.start();
  await member.stop();
  assert.equal(clock.pending, 0);
  await clock.advance(2 * LIMIT_MS);
  assert.deepEqual(failures, []);
});
