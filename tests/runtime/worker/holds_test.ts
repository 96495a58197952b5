/**
 * Tests what a worker reports while it starts nothing (`runtime/worker/holds.ts`), and how `/live`
 * reads that. A _probe_ is the trial message of an open circuit breaker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, DependencyError, memory, monitor, RateLimitError } from "@bq/core";
import { statuses } from "@bq/core/operations";
import { type FakeClock, fakeClock, type Recorder, recorder } from "@bq/core/testing";
import type { RateLimitStore } from "@bq/core/types";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:reports:render";
const MINUTE = 60_000;
const MAX_STALL_MS = 5 * MINUTE;

interface Fixture {
  readonly bq: BabelQueue;
  readonly clock: FakeClock;
  readonly seen: Recorder;
  /** The queues whose next receive fails. */
  readonly failsOnce: Set<string>;
  publish(count: number, queue?: string): Promise<unknown>;
  isLive(): Promise<boolean>;
}

async function withClient(work: (fixture: Fixture) => Promise<void>, companion = false) {
  const [clock, seen, broker, failsOnce] = [fakeClock(), recorder(), memory(), new Set<string>()];
  const subscribe = broker.subscribe.bind(broker);
  broker.subscribe = async (queue, options) => {
    const subscription = await subscribe(queue, options);
    return withOverrides(subscription, {
      receive: (max, waitMs) =>
        failsOnce.delete(queue)
          ? Promise.reject(new Error("connection reset"))
          : subscription.receive(max, waitMs),
    });
  };
  const bq = new BabelQueue(broker, { clock, onEvent: seen, ...companion && { companion } });
  const probes = monitor(bq, { maxStallMs: MAX_STALL_MS });
  await work({
    bq,
    clock,
    seen,
    failsOnce,
    publish: (count, queue = "default") =>
      bq.publishMany(Array.from({ length: count }, () => ({ message: URN, data: {}, queue }))),
    isLive: async () => (await probes(new Request("http://localhost/live"))).ok,
  }).finally(() => advanceUntilSettled(bq.close(), clock));
}

function hang(): Promise<void> {
  return new Promise(() => {});
}

const ORDERS = [
  { order: "a strict order", priority: ["paid", "free"], minPaid: 36 },
  { order: "weights of 3 to 1", priority: { paid: 3, free: 1 }, minPaid: 27 },
];

for (const { order, priority, minPaid } of ORDERS) {
  test(`a higher queue goes on after one failed receive, with ${order}`, () =>
    withClient(async ({ bq, clock, failsOnce, publish }) => {
      let starts: string[] = [];
      bq.handle(URN, (_, { queue }) => {
        starts.push(queue);
        return clock.sleep(500);
      });
      await Promise.all([publish(200, "paid"), publish(200, "free")]);
      void bq.run({ priority, concurrency: 2 });
      await clock.advance(2_000);
      failsOnce.add("paid");
      await clock.advance(5_000);
      starts = [];
      await clock.advance(10_000);

      // Two slots start 40 messages in ten seconds. The bounds allow a tenth less than paid's part.
      const paid = starts.filter((queue) => queue === "paid").length;
      assert.ok(paid >= minPaid, `${paid} of ${starts.length} starts are paid`);
      assert.deepEqual(bq.health().reasons, []);
    }));
}

test("an outranked queue becomes ready again after one failed receive", () =>
  withClient(async ({ bq, clock, seen, failsOnce, publish }) => {
    bq.handle(URN, () => clock.sleep(500));
    failsOnce.add("free");
    void bq.run({ priority: ["paid", "free"], concurrency: 2 });
    while (seen.of("receiveFailed").length === 0) await clock.advance(1);
    await Promise.all([publish(400, "paid"), publish(10, "free")]);
    await clock.advance(70_000);

    const { reasons, queues } = bq.health();
    assert.deepEqual(reasons, []);
    assert.equal(queues.find(({ queue }) => queue === "free")!.stalled?.reason, "priority");
  }));

const OUTAGES = {
  "an HTTP 429": () => new RateLimitError(10 * MINUTE),
  "a dependency's outage": () => new DependencyError("the renderer is down"),
};

for (const [outage, createError] of Object.entries(OUTAGES)) {
  test(`/live passes while slow handlers resume after ten minutes of ${outage}`, () =>
    withClient(async ({ bq, clock, publish, isLive }) => {
      bq.handle(URN, async () => {
        if (clock.elapsed() >= 10 * MINUTE) return await clock.sleep(45_000);
        await clock.sleep(100);
        throw createError();
      });
      await publish(40);
      void bq.run({ concurrency: 4 });
      await clock.advance(10 * MINUTE);

      const reasons = new Set<string | undefined>();
      while (clock.elapsed() < 13 * MINUTE) {
        await clock.advance(1_000);
        reasons.add(bq.health().queues[0]!.stalled?.reason);
        assert.ok(await isLive(), `/live fails at ${clock.elapsed()} ms`);
      }
      assert.ok(reasons.has("handlersBusy"), `the stall's reasons were ${[...reasons]}`);
    }));
}

test("/live fails maxStallMs after the reruns that follow a pause have hung", () =>
  withClient(async ({ bq, clock, publish, isLive }) => {
    bq.handle(URN, async () => {
      if (clock.elapsed() >= 10 * MINUTE) return await hang();
      await clock.sleep(100);
      throw new RateLimitError(10 * MINUTE);
    });
    await publish(40);
    void bq.run({ concurrency: 4 });

    await clock.advance(10 * MINUTE + MAX_STALL_MS - 5_000);
    assert.equal(await isLive(), true);
    await clock.advance(10_000);
    assert.equal(await isLive(), false);
  }));

test("/live fails maxStallMs after a probe has hung, although slots are free", () =>
  withClient(async ({ bq, clock, publish, isLive }) => {
    let probedAtMs: number | undefined;
    bq.handle(URN, () => {
      if (!bq.health().queues[0]!.paused) throw new Error("connection refused");
      probedAtMs = clock.elapsed();
      return hang();
    });
    await publish(40);
    void bq.run({ concurrency: 4, circuitBreaker: {} });
    while (probedAtMs === undefined) await clock.advance(1_000);

    await clock.advance(MAX_STALL_MS - 5_000);
    assert.equal(await isLive(), true);
    await clock.advance(10_000);
    assert.equal(await isLive(), false);
    assert.match(bq.health().reasons.join(), /the circuit breaker for 'default' is open/);
  }));

test("/live fails for a hung probe while another queue in priority keeps working", () =>
  withClient(async ({ bq, clock, publish, isLive }) => {
    bq.handle(URN, (_, { queue }) => {
      if (queue === "free") return clock.sleep(5_000);
      if (!bq.health().queues[0]!.paused) throw new Error("connection refused");
      return hang();
    });
    await Promise.all([publish(40, "paid"), publish(200, "free")]);
    void bq.run({ priority: ["paid", "free"], concurrency: 2, circuitBreaker: {} });

    // The extra minute is for the circuit to open, and for its probe to become due.
    await clock.advance(MAX_STALL_MS + MINUTE);
    assert.equal(await isLive(), false);
  }));

test("/live passes when a pause ends while another queue's slow handlers have the slots", () =>
  withClient(async ({ bq, clock, publish, isLive }) => {
    bq.handle(URN, (_, { queue }) => {
      if (queue === "paid" && clock.elapsed() < MINUTE) throw new RateLimitError(10 * MINUTE);
      return clock.sleep(130_000);
    });
    await Promise.all([publish(30, "paid"), publish(30, "free")]);
    void bq.run({ priority: ["paid", "free"], concurrency: 2 });
    await clock.advance(10 * MINUTE + 5_000);

    assert.equal(bq.health().queues[0]!.stalled?.reason, "handlersBusy");
    assert.equal(await isLive(), true);
  }));

test("the status does not blame an unused rate limit for a pause's backlog", () =>
  withClient(async ({ bq, clock, publish }) => {
    bq.handle(URN, () => clock.sleep(2_000));
    void bq.run({ concurrency: 2, rateLimit: { max: 1_000_000, perMs: 1_000 } });
    await clock.advance(1_000);
    bq.pause();
    await publish(100);
    await clock.advance(20 * MINUTE);
    bq.resume();
    await clock.advance(30_000);

    const { label, planned, cure } = (await statuses(bq, { queues: ["default"] }))[0]!.status;
    assert.deepEqual({ label, planned }, { label: "falling behind", planned: undefined });
    assert.doesNotMatch(cure!, /rateLimit/);
  }, true));

test("slots that a pause leaves idle give no warning about a busy key", () =>
  withClient(async ({ bq, clock, seen, publish }) => {
    let calls = 0;
    bq.handle(URN, async () => {
      await clock.sleep(5);
      if (++calls === 20) throw new RateLimitError(MINUTE);
    });
    await publish(200);
    void bq.run({ concurrency: { max: 4, perKey: 1, key: () => "acme" } });
    await clock.advance(70_000);

    assert.equal(calls, 201);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), []);
  }));

test("a paused worker is ready although its rate limit's store last failed", () =>
  withClient(async ({ bq, clock, publish }) => {
    const store: RateLimitStore = { take: () => Promise.reject(new Error("connection refused")) };
    bq.handle(URN, () => {});
    await publish(1);
    void bq.run({ rateLimit: { max: 100, perMs: 1_000, store } });
    await clock.advance(3_000);
    const failure = "the rate limit store for 'default' is failing: connection refused";
    assert.deepEqual(bq.health().reasons, [failure]);

    bq.pause();
    assert.deepEqual(bq.health().reasons, []);

    bq.resume();
    assert.deepEqual(bq.health().reasons, [failure]);
  }));
