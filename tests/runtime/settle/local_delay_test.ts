/**
 * Tests local delays (`runtime/settle/settler.ts`).
 *
 * If the broker cannot delay a retry or a release, the worker applies a _local delay_: it holds the
 * unsettled message for that time, and then settles it without a delay. A broker with _retry tiers_
 * has fixed delays of its own.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, RetryAfterError } from "@bq/core";
import type { Delivery, Settlement, SettlementPolicy } from "@bq/core/transport";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  envelope,
  NOW_MS,
  parseBody,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, type ScriptedOptions, ScriptedTransport } from "../scripted.ts";

const cannotDelay: ScriptedOptions = { policy: { retryDelay: { kind: "local" } } };

/**
 * Runs `work` with a running worker, by default on a broker that cannot delay. The handler throws a
 * `RetryAfterError` for a body from `bodyRetriedAfter`, and otherwise succeeds.
 */
async function withRunningWorker(
  options: BabelQueueOptions,
  work: (fixture: ClientFixture<ScriptedTransport>, running: Promise<void>) => Promise<void>,
  transport: ScriptedTransport = new ScriptedTransport({}, cannotDelay),
): Promise<void> {
  await withClient({ transport, ...options }, async (fixture) => {
    const { bq, clock } = fixture;
    bq.handle(URN, ({ afterMs }) => {
      if (typeof afterMs === "number") throw new RetryAfterError(afterMs);
    });
    const running = bq.run();
    await clock.advance(0);
    await work(fixture, running);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
}

const bodyRetriedAfter = (ms: number): string => envelope({ data: `{"afterMs":${ms}}` });

/** Asserts that a settlement retries a message after its first attempt, with no broker delay. */
function assertUndelayedFirstRetry(settlement: Settlement | undefined): void {
  assert.equal(settlement?.kind, "retry");
  assert.equal(settlement.attempts, 1);
  assert.equal(settlement.delayMs, 0);
  assert.equal(parseBody(text(settlement.body)).attempts, 1);
}

test("if the broker cannot delay, a retry waits in the worker without occupying a handler slot", async () => {
  await withRunningWorker({}, async ({ bq, transport, clock, seen }) => {
    transport.put("shop", bodyRetriedAfter(5_000));
    await clock.advance(0);
    const { delayedLocally, inFlight, settling } = bq.health().queues[0]!;
    assert.deepEqual({ delayedLocally, inFlight, settling }, {
      delayedLocally: 1,
      inFlight: 0,
      settling: 0,
    });

    // Three other messages use the only handler slot during the delay.
    for (let n = 0; n < 3; n++) transport.put("shop");
    await clock.advance(4_999);
    assert.deepEqual(transport.settlements, ["ack", "ack", "ack"]);
    assert.equal(seen.of("retried").length, 0);
    await clock.advance(1);
    assertUndelayedFirstRetry(transport.settled[3]?.settlement);
    assert.equal(bq.health().queues[0]!.delayedLocally, 0);
    assert.equal(seen.of("retried").length, 1);
  });
});

test("a local delay follows the retry options when the handler asks for no delay", async () => {
  await withRunningWorker(
    { retry: { baseMs: 300, multiplier: 2 } },
    async ({ bq, transport, clock }) => {
      bq.handle("urn:babel:boom", () => {
        throw new Error("boom");
      });
      transport.put("shop", envelope({ job: '"urn:babel:boom"', attempts: "1" }));
      // This is the second attempt, so the delay is 300 ms * 2.
      await clock.advance(599);
      assert.deepEqual(transport.settlements, []);
      await clock.advance(1);
      assert.deepEqual(transport.settlements, ["retry"]);
    },
  );
});

const DELAY_CAPS = [
  { what: "the default maxLocalDelayMs", retry: {}, maxMs: 30_000 },
  { what: "maxLocalDelayMs", retry: { maxLocalDelayMs: 700 }, maxMs: 700 },
  { what: "maxLocalDelayMs", retry: { maxLocalDelayMs: 0 }, maxMs: 0 },
];

for (const { what, retry, maxMs } of DELAY_CAPS) {
  test(`${what} caps local delays at ${maxMs} ms, with one warning per worker`, async () => {
    await withRunningWorker({ retry, concurrency: 3 }, async ({ transport, clock, seen }) => {
      for (let n = 0; n < 3; n++) transport.put("shop", bodyRetriedAfter(60_000));
      if (maxMs > 0) {
        await clock.advance(maxMs - 1);
        assert.deepEqual(transport.settlements, []);
        await clock.advance(1);
      } else await clock.advance(0);
      assert.deepEqual(transport.settlements, ["retry", "retry", "retry"]);
      const warnings = seen.of("warning").filter(({ code }) => code === "delayCut");
      assert.deepEqual(warnings.map(({ level }) => level), ["warn"]);
      assert.match(warnings[0]!.message, /60000 ms/);
    });
  });
}

test("stop() retries locally delayed messages immediately, and counts their attempts", async () => {
  await withRunningWorker({ concurrency: 2 }, async ({ bq, transport, clock, seen }, running) => {
    for (let n = 0; n < 2; n++) transport.put("shop", bodyRetriedAfter(10_000));
    await clock.advance(1_000);
    assert.equal(bq.health().queues[0]!.delayedLocally, 2);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    assert.equal(clock.now(), NOW_MS + 1_000);
    for (const { settlement } of transport.settled) {
      assertUndelayedFirstRetry(settlement);
    }
    assert.equal(transport.settled.length, 2);
    assert.equal(seen.of("retried").length, 2);
  });
});

test("a message that fails while the worker stops is not delayed locally", async () => {
  await withRunningWorker({}, async ({ bq, transport, clock }, running) => {
    bq.handle("urn:babel:slow", async () => {
      await clock.sleep(2_000);
      throw new RetryAfterError(10_000);
    });
    transport.put("shop", envelope({ job: '"urn:babel:slow"' }));
    await clock.advance(0);
    const stopping = bq.stop();
    await clock.advance(2_000);
    await Promise.all([stopping, running]);
    assert.deepEqual(transport.settlements, ["retry"]);
    assert.equal(clock.now(), NOW_MS + 2_000);
  });
});

test("consume() retries a locally delayed message as soon as waitMs has passed", async () => {
  const transport = new ScriptedTransport({}, cannotDelay);
  await withClient({ transport }, async ({ bq, clock }) => {
    await bq.connect();
    bq.handle(URN, () => {
      throw new RetryAfterError(10_000);
    });
    transport.put("shop");
    const consuming = bq.consume({ waitMs: 100 });
    await clock.advance(99);
    assert.equal(transport.settled.length, 0);
    await clock.advance(1);
    const counts = await consuming;
    assert.equal(counts.failed, 1);
    assert.equal(counts.retried, 1);
  });
});

test("while 10,000 messages are delayed locally, the worker stops receiving, and skips no delay", async () => {
  await withRunningWorker({ concurrency: 10 }, async ({ bq, transport, clock, seen }) => {
    for (let n = 0; n < 10_100; n++) transport.put("shop", bodyRetriedAfter(5_000));
    await clock.advance(4_999);
    assert.equal(bq.health().queues[0]!.delayedLocally, 10_000);
    assert.equal(transport.settled.length, 0);

    await clock.advance(1);
    assert.equal(transport.settled.length, 10_000);
    assert.equal(bq.health().queues[0]!.delayedLocally, 100);
    assert.deepEqual(seen.of("warning"), []);
  });
});

// A delay of 0 becomes 1 s, because the broker would redeliver the message immediately.
const RELEASE_DELAYS = [{ releaseMs: 0, waitMs: 1_000 }, { releaseMs: 400, waitMs: 400 }];

for (const { releaseMs, waitMs } of RELEASE_DELAYS) {
  test(`with an unknownUrnReleaseDelayMs of ${releaseMs}, an unknown URN is released after a local delay of ${waitMs} ms`, async () => {
    await withRunningWorker(
      { onUnknownUrn: "release", unknownUrnReleaseDelayMs: releaseMs },
      async ({ transport, clock }) => {
        transport.put("shop", envelope({ job: '"urn:babel:unknown"' }));
        await clock.advance(waitMs - 1);
        assert.deepEqual(transport.settlements, []);
        await clock.advance(1);
        assert.deepEqual(transport.settled.map(({ settlement }) => settlement), [
          { kind: "release", delayMs: 0 },
        ]);
      },
    );
  });
}

test("a message's lease is extended during its local delay, and not afterwards", async () => {
  const transport = new ScriptedTransport({}, { ...cannotDelay, leaseMs: 1_000 });
  await withRunningWorker({}, async ({ clock, seen }) => {
    const delivery = transport.put("shop", bodyRetriedAfter(3_000));
    await clock.advance(3_000);
    assert.deepEqual(transport.settlements, ["retry"]);
    // The lease of 1 s is extended about every 500 ms. The bound leaves a margin.
    const extensions = transport.extended.length;
    assert.ok(extensions >= 4, `the lease was extended ${extensions} times`);
    for (const extended of transport.extended) assert.equal(extended, delivery);

    await clock.advance(10_000);
    assert.equal(transport.extended.length, extensions);
    assert.equal(seen.of("leaseLost").length, 0);
  }, transport);
});

interface LeaseLoss {
  readonly when: string;
  loseLease(fixture: ClientFixture<ScriptedTransport>, delivery: Delivery): Promise<void>;
}

const LEASE_LOSSES: readonly LeaseLoss[] = [
  {
    when: "the transport reports it as lost",
    async loseLease({ transport, clock }, delivery) {
      await clock.advance(100);
      transport.subscriptions[0]!.lost(delivery, new Error("channel gone"));
    },
  },
  {
    when: "extend() returns null",
    async loseLease({ transport, clock }) {
      transport.script.extend = () => Promise.resolve(null);
      await clock.advance(500);
    },
  },
  {
    when: "its lease expires",
    async loseLease({ transport, clock }) {
      transport.script.extend = () => hangForever();
      await clock.advance(1_000);
    },
  },
];

for (const { when, loseLease } of LEASE_LOSSES) {
  test(`a locally delayed message is not settled if ${when}`, async () => {
    const transport = new ScriptedTransport({}, { ...cannotDelay, leaseMs: 1_000 });
    await withRunningWorker({}, async (fixture) => {
      const delivery = transport.put("shop", bodyRetriedAfter(20_000));
      await fixture.clock.advance(0);
      await loseLease(fixture, delivery);
      assert.equal(fixture.bq.health().queues[0]!.delayedLocally, 0);
      await fixture.clock.advance(60_000);
      assert.deepEqual(transport.settled, []);
      assert.equal(fixture.seen.of("leaseLost").length, 1);
    }, transport);
  });
}

test("a broker with retry tiers gets no local delay", async () => {
  const transport = new ScriptedTransport({}, { policy: { retryDelay: { kind: "tiers" } } });
  await withRunningWorker({}, async ({ clock, seen }) => {
    transport.put("shop", bodyRetriedAfter(60_000));
    await clock.advance(0);
    assertUndelayedFirstRetry(transport.settled[0]?.settlement);
    assert.equal(seen.of("warning").filter(({ code }) => code === "delayCut").length, 0);
  }, transport);
});

interface ReportedDelay {
  readonly what: string;
  readonly retryDelay: SettlementPolicy["retryDelay"];
  readonly reportedMs: number;
}

// The event reports the total wait, in the worker and at the broker.
const REPORTED_DELAYS: readonly ReportedDelay[] = [
  { what: "a local delay", retryDelay: { kind: "local" }, reportedMs: 1_500 },
  { what: "a native delay", retryDelay: { kind: "native" }, reportedMs: 1_500 },
  {
    what: "a native delay in whole seconds",
    retryDelay: { kind: "native", waitsMs: (delayMs) => Math.ceil(delayMs / 1_000) * 1_000 },
    reportedMs: 2_000,
  },
  { what: "retry tiers of unknown length", retryDelay: { kind: "tiers" }, reportedMs: 0 },
  {
    what: "a first retry tier of 5 s",
    retryDelay: { kind: "tiers", waitsMs: (attempts) => attempts * 5_000 },
    reportedMs: 5_000,
  },
];

for (const { what, retryDelay, reportedMs } of REPORTED_DELAYS) {
  test(`with ${what}, the 'retried' event reports ${reportedMs} ms for a requested 1500 ms`, async () => {
    const transport = new ScriptedTransport({}, { policy: { retryDelay } });
    await withClient({ transport }, async ({ bq, clock, seen }) => {
      await bq.connect();
      bq.handle(URN, () => {
        throw new RetryAfterError(1_500);
      });
      const running = bq.run();
      transport.put("shop");
      await clock.advance(10_000);
      assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [reportedMs]);
      assert.equal(seen.of("warning").some(({ code }) => code === "delayCut"), false);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  });
}

for (const method of ["stop", "consume"] as const) {
  test(`if ${method}() cuts a local delay short, the worker warns and reports the actual delay`, async () => {
    const transport = new ScriptedTransport({}, cannotDelay);
    await withClient({ transport }, async ({ bq, clock, seen }) => {
      await bq.connect();
      bq.handle(URN, () => {
        throw new RetryAfterError(20_000);
      });
      transport.put("shop");
      if (method === "consume") await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      else {
        const running = bq.run();
        await clock.advance(3_000);
        await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      }
      const delayMs = seen.of("retried")[0]!.delayMs;
      // `stop()` is called after 3 s, whereas `consume()` stops as soon as the queue is empty.
      assert.equal(delayMs, method === "stop" ? 3_000 : 0);
      const warnings = seen.of("warning").filter(({ code }) => code === "delayCut");
      assert.equal(warnings.length, 1);
      assert.match(warnings[0]!.message, /20000 ms .* stopped receiving/);
    });
  });
}
