/**
 * Tests what `health()` reports about a client and its queues (`runtime/api/health.ts`).
 *
 * A message is _delayed locally_ while it waits in the worker, here for a retry, and _settling_
 * until the broker confirms its settlement. A _late result_ comes from a handler that finishes
 * after the worker has settled its message.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BabelQueue, ConnectionError, RetryAfterError } from "@bq/core";
import { SettleWriteError } from "@bq/core/codec";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  envelope,
  latch,
  NOW_MS,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

const NO_ACTIVITY = { inFlight: 0, delayedLocally: 0, settling: 0, lateResults: 0 };

const HEALTHY = { ok: true, reasons: [], alive: true };

test("health() follows the client through 'idle', 'working', 'stopping' and 'closed'", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    assert.deepEqual(bq.health(), { ...HEALTHY, state: "idle", connected: false, queues: [] });
    await bq.connect();
    assert.deepEqual(bq.health(), { ...HEALTHY, state: "idle", connected: true, queues: [] });

    // The worker starts on an empty queue.
    const handlerMayFinish = latch();
    bq.handle(URN, () => handlerMayFinish.opened);
    const running = bq.run();
    await clock.advance(0);
    assert.deepEqual(bq.health(), {
      ...HEALTHY,
      state: "working",
      connected: true,
      queues: [{
        queue: "shop",
        state: "working",
        lastPollAtMs: null,
        lastError: null,
        window: 1,
        ...NO_ACTIVITY,
      }],
    });

    // close() has to wait for a running handler.
    transport.put("shop");
    await clock.advance(0);
    const closing = bq.close();
    await clock.advance(0);
    const { state, connected, queues } = bq.health();
    assert.equal(state, "stopping");
    assert.equal(connected, true);
    assert.equal(queues[0]?.state, "stopping");
    assert.equal(queues[0]?.inFlight, 1);
    handlerMayFinish.open();
    await advanceUntilSettled(Promise.all([closing, running]), clock);
    assert.deepEqual(bq.health(), {
      ok: false,
      reasons: ["the client is closed"],
      alive: false,
      state: "closed",
      connected: false,
      queues: [],
    });
  });
});

const STOP_METHODS: readonly {
  what: string;
  stop(bq: BabelQueue, controller: AbortController): Promise<void> | void;
  finalState: string;
}[] = [
  { what: "stop()", stop: (bq) => bq.stop(), finalState: "idle" },
  { what: "close()", stop: (bq) => bq.close(), finalState: "closed" },
  {
    what: "an abort of run()'s signal",
    stop: (_, controller) => controller.abort(),
    finalState: "idle",
  },
];

for (const { what, stop, finalState } of STOP_METHODS) {
  test(`after ${what}, health() reports 'stopping' until the handler finishes, then '${finalState}'`, async () => {
    const transport = new ScriptedTransport();
    await withClient({ transport }, async ({ bq, clock }) => {
      const handlerMayFinish = latch();
      const controller = new AbortController();
      bq.handle(URN, () => handlerMayFinish.opened);
      const running = bq.run({ signal: controller.signal });
      await clock.advance(0);
      transport.put("shop");
      await clock.advance(0);
      assert.equal(bq.health().state, "working");
      const stopping = stop(bq, controller);
      await clock.advance(100);
      assert.equal(bq.health().state, "stopping");
      assert.equal(bq.health().queues[0]?.state, "stopping");
      handlerMayFinish.open();
      await advanceUntilSettled(Promise.all([stopping, running]), clock);
      assert.equal(bq.health().state, finalState);
    });
  });
}

test("health() reports 'working' if one queue is stopping and another is still working", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    const controller = new AbortController();
    bq.handle(URN, () => hangForever());
    const first = bq.run({ queues: ["shop"], signal: controller.signal });
    const second = bq.run({ queues: ["video"] });
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(0);
    controller.abort();
    await clock.advance(0);
    const { state, queues } = bq.health();
    assert.equal(state, "working");
    assert.deepEqual(queues.map(({ state }) => state), ["stopping", "working"]);
    await advanceUntilSettled(Promise.all([bq.stop(), first, second]), clock);
  });
});

test("health() follows a queue through 'subscribing', 'working', 'backingOff' and 'stopping'", async () => {
  const opening = latch();
  const subscribing = latch();
  const transport = new ScriptedTransport({
    open: () => opening.opened,
    subscribe: () => subscribing.opened,
  });
  await withClient({ transport, random: () => 0 }, async ({ bq, clock }) => {
    const running = bq.run();
    const queueState = async (): Promise<string | undefined> => {
      await clock.advance(0);
      return bq.health().queues[0]?.state;
    };
    assert.equal(await queueState(), "subscribing");
    opening.open();
    assert.equal(await queueState(), "subscribing");
    subscribing.open();
    assert.equal(await queueState(), "working");

    // The current poll returns after the default `pollTimeoutMs` of 1 s, and the next one fails.
    const receiveError = new Error("reset by peer");
    transport.script.receive = () => Promise.reject(receiveError);
    await clock.advance(1_000);
    assert.equal(await queueState(), "backingOff");
    assert.equal(bq.health().queues[0]?.lastError, receiveError);

    // The broker recovers.
    delete transport.script.receive;
    await clock.advance(100);
    assert.equal(await queueState(), "working");
    // `lastError` is kept after the recovery.
    assert.equal(bq.health().queues[0]?.lastError, receiveError);

    // The queue is listed until its worker has stopped.
    bq.handle(URN, () => hangForever());
    transport.put("shop");
    await clock.advance(0);
    const stopping = bq.stop();
    assert.equal(await queueState(), "stopping");
    await advanceUntilSettled(Promise.all([stopping, running]), clock);
    assert.equal(await queueState(), undefined);
  });
});

test("health() reports 'backingOff' and the error while subscribing fails", async () => {
  const transport = new ScriptedTransport({
    subscribe: () => Promise.reject(new ConnectionError("no such queue")),
  });
  await withClient({ transport }, async ({ bq, clock }) => {
    const running = bq.run();
    await clock.advance(0);
    const [health] = bq.health().queues;
    assert.equal(health?.state, "backingOff");
    assert.equal(health?.lastError?.message, "no such queue");
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("health() counts in-flight, locally delayed and settling messages, and late results", async () => {
  const transport = new ScriptedTransport({}, { policy: { retryDelay: { kind: "local" } } });
  await withClient({ transport, concurrency: 5, handlerTimeoutMs: 60_000 }, async (fixture) => {
    const { bq, clock } = fixture;
    const settling = latch();
    const late = latch();
    const actions: Record<string, () => unknown> = {
      hangs: () => hangForever(),
      delays: () => {
        throw new RetryAfterError(20_000);
      },
      settles: () => {},
      late: () => late.opened,
    };
    bq.handle(URN, ({ action }) => actions[String(action)]!());
    bq.handle("urn:babel:late", () => late.opened, { timeoutMs: 10 });
    const running = bq.run();
    await clock.advance(0);
    const counts = (): object => {
      const { inFlight, delayedLocally, settling, lateResults } = bq.health().queues[0]!;
      return { inFlight, delayedLocally, settling, lateResults };
    };
    assert.deepEqual(counts(), NO_ACTIVITY);

    // The broker withholds its confirmations. Three handlers keep running: two that hang, and
    // the late one.
    transport.script.settle = () => settling.opened.then(() => "settled");
    for (const action of ["hangs", "hangs", "delays", "settles", "settles", "settles"]) {
      transport.put("shop", envelope({ data: `{"action":"${action}"}` }));
    }
    transport.put("shop", envelope({ job: '"urn:babel:late"' }));
    await clock.advance(5);
    assert.deepEqual(counts(), { inFlight: 3, delayedLocally: 1, settling: 3, lateResults: 0 });

    // The late handler times out at 10 ms, so its message starts settling.
    await clock.advance(5);
    assert.deepEqual(counts(), { inFlight: 2, delayedLocally: 1, settling: 4, lateResults: 0 });

    // The late handler finishes, and the broker confirms the settlements.
    late.open();
    settling.open();
    await clock.advance(0);
    assert.deepEqual(counts(), { inFlight: 2, delayedLocally: 1, settling: 0, lateResults: 1 });

    // The delay of the `RetryAfterError` expires.
    await clock.advance(20_000);
    assert.deepEqual(counts(), { inFlight: 2, delayedLocally: 0, settling: 0, lateResults: 1 });
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("lastPollAtMs is the time when a receive last returned, with or without messages", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, pollTimeoutMs: 700 }, async ({ bq, clock }) => {
    bq.handle(URN, () => {});
    const running = bq.run();
    const lastPollAtMs = (): number | null | undefined => bq.health().queues[0]?.lastPollAtMs;
    await clock.advance(699);
    assert.equal(lastPollAtMs(), null);
    await clock.advance(1);
    assert.equal(lastPollAtMs(), NOW_MS + 700);
    await clock.advance(100);
    transport.put("shop");
    await clock.advance(0);
    assert.equal(lastPollAtMs(), NOW_MS + 800);

    // Later receives hang. A receive that began at 800 ms may still return 700 ms later.
    transport.script.receive = () => hangForever();
    await clock.advance(20_000);
    assert.ok(
      lastPollAtMs()! >= NOW_MS + 800 && lastPollAtMs()! <= NOW_MS + 1_500,
      `the last poll was at ${lastPollAtMs()! - NOW_MS} ms`,
    );
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
  });
});

test("health() lists the queue of a consume() until the call returns", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    const consuming = bq.consume({ queue: "video", waitMs: 500 });
    await clock.advance(0);
    assert.deepEqual(bq.health().queues.map(({ queue, state }) => ({ queue, state })), [
      { queue: "video", state: "working" },
    ]);
    await advanceUntilSettled(consuming, clock);
    assert.deepEqual(bq.health().queues, []);
  });
});

test("health() returns a snapshot that later deliveries do not change", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock }) => {
    bq.handle(URN, () => hangForever());
    const running = bq.run();
    await clock.advance(0);
    const before = bq.health();
    transport.put("shop");
    await clock.advance(0);
    assert.equal(before.queues[0]?.inFlight, 0);
    assert.equal(bq.health().queues[0]?.inFlight, 1);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("health() is not ok while a retry cannot be written", async () => {
  const writeFailed = {
    kind: "again",
    localDelayMs: 1_000,
    maxLocalDelayMs: 1_000,
    forMs: 60_000,
  } as const;
  const settle = () => Promise.reject(new SettleWriteError("its node is down"));
  const transport = new ScriptedTransport({ settle }, { policy: { writeFailed } });
  await withClient({ transport }, async ({ bq, clock }) => {
    bq.handle(URN, () => Promise.reject(new Error("boom")));
    transport.put("shop");
    void bq.run();
    await clock.advance(5_500);
    assert.equal(bq.health().ok, false);
    assert.deepEqual(bq.health().reasons, [
      "the worker for 'shop' cannot write a retry or dead letter: its node is down",
    ]);

    // The broker recovers, and the worker repeats the write within `localDelayMs`.
    transport.script = {};
    await clock.advance(1_000);
    assert.equal(bq.health().ok, true);
  });
});
