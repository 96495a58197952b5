/**
 * Tests how the worker extends leases (`runtime/delivery/lease.ts`).
 *
 * A _lease_ is the time for which the broker reserves a message for one worker. The worker calls
 * `extend()` when half of the remaining time has passed, so every 5 s for the fixture's lease of
 * 10 s. `transport.extended` has one entry for each call.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { Clock } from "@bq/core/transport";
import { SettleWriteError } from "@bq/core/codec";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  latch,
  NOW_MS,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { withLeaseWorker } from "./lease.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

test("a lease is extended whenever half of it has passed, until the message is settled", async () => {
  await withLeaseWorker({ leaseMs: 10_000 }, async ({ transport, clock, finish, seen }) => {
    const delivery = transport.put("shop");
    await clock.advance(4_999);
    assert.equal(transport.extended.length, 0);
    await clock.advance(1);
    assert.deepEqual(transport.extended, [delivery]);
    await clock.advance(4_999);
    assert.equal(transport.extended.length, 1);
    await clock.advance(50_001);
    // One extension every 5 s, for 60 s.
    assert.equal(transport.extended.length, 12);
    finish();
    await clock.advance(60_000);
    assert.equal(transport.extended.length, 12);
    assert.deepEqual(transport.settlements, ["ack"]);
    assert.equal(seen.of("leaseLost").length, 0);
  });
});

test("a lease is not extended while a slow settlement is in flight", async () => {
  await withLeaseWorker({ leaseMs: 10_000 }, async ({ transport, clock, finish, seen }) => {
    const settling = latch();
    transport.script.settle = () => settling.opened.then(() => "settled");
    transport.put("shop");
    finish();
    await clock.advance(29_000);
    assert.equal(transport.extended.length, 0);
    assert.deepEqual(transport.settlements, ["ack"]);
    settling.open();
    await clock.advance(0);
    assert.equal(seen.of("leaseLost").length, 0);
  });
});

test("a lease is extended until the handler's timeout, not beyond", async () => {
  await withLeaseWorker(
    { leaseMs: 10_000, handlerTimeoutMs: 60_000 },
    async ({ transport, clock }) => {
      transport.put("shop");
      await clock.advance(60_000);
      assert.deepEqual(transport.settlements, ["retry"]);
      const extended = transport.extended.length;
      // The extensions are at 5 s, 10 s and so on. The twelfth is due together with the timeout.
      assert.ok(extended >= 11, `the lease was extended ${extended} times`);
      await clock.advance(60_000);
      assert.equal(transport.extended.length, extended);
    },
  );
});

test("the lease of a message that waits for its slot is extended too", async () => {
  await withLeaseWorker({ leaseMs: 10_000 }, async ({ transport, clock, finish }) => {
    // The scripted receive delivers both messages together, but the worker has only one slot.
    const deliveries = [transport.put("a"), transport.put("b")];
    transport.script.receive = () => {
      delete transport.script.receive;
      return Promise.resolve(deliveries);
    };
    await clock.advance(1_000);
    await clock.advance(19_000);
    assert.deepEqual(new Set(transport.extended), new Set(deliveries));
    finish();
    await clock.advance(0);
    assert.deepEqual(transport.settlements, ["ack", "ack"]);
  });
});

test("a lease is still extended while stop() waits for the handler", async () => {
  await withLeaseWorker({ leaseMs: 10_000 }, async ({ bq, transport, clock, finish, seen }) => {
    const delivery = transport.put("shop");
    await clock.advance(0);
    const stopping = bq.stop();
    await clock.advance(20_000);
    assert.deepEqual(transport.extended, Array(4).fill(delivery));
    finish();
    await advanceUntilSettled(stopping, clock);
    assert.deepEqual(transport.settlements, ["ack"]);
    assert.equal(seen.of("leaseLost").length, 0);
  });
});

const EXTEND_FAILURES: readonly { what: string; fail: () => Promise<never> }[] = [
  { what: "rejects with an Error", fail: () => Promise.reject(new Error("reset by peer")) },
  { what: "rejects with a string", fail: () => Promise.reject("reset by peer") },
  {
    what: "throws synchronously",
    fail: () => {
      throw new Error("reset by peer");
    },
  },
];

for (const { what, fail } of EXTEND_FAILURES) {
  test(`an extend() that ${what} is retried, and a later success keeps the lease`, async () => {
    await withLeaseWorker({}, async ({ transport, clock, finish, seen }) => {
      const extendTimesMs: number[] = [];
      transport.script.extend = () => {
        extendTimesMs.push(clock.now() - NOW_MS);
        return extendTimesMs.length <= 3 ? fail() : undefined;
      };
      transport.put("shop");
      await clock.advance(10_000);
      // Each call comes halfway to the expiry at 10 s. The fourth succeeds.
      assert.deepEqual(extendTimesMs, [5_000, 7_500, 8_750, 9_375]);
      await clock.advance(5_000);
      finish();
      await clock.advance(0);
      assert.deepEqual(transport.settlements, ["ack"]);
      assert.equal(seen.of("leaseLost").length, 0);
    });
  });
}

test("retries of extend() are at least 20 ms apart, and stop when less than that remains", async () => {
  await withLeaseWorker({ leaseMs: 1_000 }, async ({ transport, clock, seen }) => {
    const extendTimesMs: number[] = [];
    transport.script.extend = () => {
      extendTimesMs.push(clock.now() - NOW_MS);
      return Promise.reject(new Error("reset by peer"));
    };
    transport.put("shop");
    await clock.advance(999);
    // Each call comes halfway to the expiry, except the last, which waits the minimum of 20 ms.
    assert.deepEqual(extendTimesMs, [500, 750, 875, 938, 969, 989]);
    assert.equal(seen.of("leaseLost").length, 0);
    await clock.advance(1);
    assert.equal(extendTimesMs.length, 6);
    assert.equal(seen.of("leaseLost").length, 1);
  });
});

test("a lease is extended while its message waits to be requeued after a failed dead-letter write", async () => {
  const transport = new ScriptedTransport({
    settle: (_, { kind }) =>
      kind === "deadLetter" ? Promise.reject(new SettleWriteError("no space")) : undefined,
  }, { leaseMs: 600, policy: { writeFailed: { kind: "return", localDelayMs: 1_000 } } });
  const options = { transport, deadLetter: true, maxAttempts: 1 };
  await withClient(options, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    const running = bq.run();
    await clock.advance(0);
    const delivery = transport.put("shop");
    // The message waits 1 s, so its lease of 600 ms is extended at 300, 600 and 900 ms.
    await clock.advance(299);
    assert.deepEqual(transport.extended, []);
    assert.deepEqual(transport.settlements, ["deadLetter"]);
    await clock.advance(1);
    assert.deepEqual(transport.extended, [delivery]);
    await clock.advance(700);
    assert.deepEqual(transport.settlements, ["deadLetter", "return"]);
    assert.equal(transport.extended.length, 3);
    await clock.advance(5_000);
    assert.equal(transport.extended.length, 3);
    assert.equal(seen.of("leaseLost").length, 0);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("a message without a lease is neither extended nor lost during a long handler", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => clock.sleep(1_000_000));
    const running = bq.run();
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(1_000_000);
    assert.equal(transport.extended.length, 0);
    assert.equal(seen.of("leaseLost").length, 0);
    assert.deepEqual(transport.settlements, ["ack"]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

/** Wraps a clock so that it can jump without firing timers, as when the event loop is blocked. */
function jumpingClock(base: Clock): Clock & { jump(elapsedMs: number, wallMs?: number): void } {
  let elapsedMs = 0;
  let wallMs = 0;
  return {
    now: () => base.now() + wallMs,
    elapsed: () => base.elapsed() + elapsedMs,
    sleep: (ms, signal) => base.sleep(ms, signal),
    jump(byMs, wallByMs = byMs) {
      elapsedMs += byMs;
      wallMs += wallByMs;
    },
  };
}

test("a message is not settled if its handler blocks the event loop until the lease expires", async () => {
  const transport = new ScriptedTransport({}, { leaseMs: 10_000 });
  await withClient({}, async ({ clock: base }) => {
    const clock = jumpingClock(base);
    await withClient({ transport, clock }, async ({ bq, seen }) => {
      bq.handle(URN, () => clock.jump(10_000));
      const running = bq.run();
      await base.advance(0);
      transport.put("shop");
      await base.advance(0);
      assert.deepEqual(transport.settled, []);
      assert.equal(seen.of("leaseLost").length, 1);
      assert.equal(bq.health().queues[0]?.inFlight, 0);

      // A handler that blocks for 1 ms less keeps its lease.
      bq.handle("urn:babel:quick", () => clock.jump(9_999));
      transport.put("shop", DEFAULT_BODY.replace(URN, "urn:babel:quick"));
      await base.advance(0);
      assert.deepEqual(transport.settlements, ["ack"]);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), base);
    });
  });
});

for (const shiftMs of [-3_600_000, 3_600_000]) {
  test(`shifting the wall clock by ${shiftMs} ms does not change when a lease expires`, async () => {
    const transport = new ScriptedTransport({}, { leaseMs: 10_000, extends: false });
    await withClient({}, async ({ clock: base }) => {
      const clock = jumpingClock(base);
      await withClient({ transport, clock }, async ({ bq, seen }) => {
        bq.handle(URN, () => hangForever());
        const running = bq.run();
        await base.advance(0);
        // In round 2, the wall clock is already shifted when the message arrives.
        for (let round = 1; round <= 2; round++) {
          transport.put("shop");
          await base.advance(1_000);
          clock.jump(0, shiftMs);
          await base.advance(8_999);
          assert.equal(seen.of("leaseLost").length, round - 1, `lease ${round} was lost early`);
          await base.advance(1);
          assert.equal(seen.of("leaseLost").length, round, `lease ${round} must be lost at 10 s`);
        }
        await advanceUntilSettled(Promise.all([bq.stop(), running]), base);
      });
    });
  });
}

test("a lease that is extended to Infinity is neither lost nor extended again", async () => {
  await withLeaseWorker({ leaseMs: 10_000 }, async ({ transport, clock, finish, seen }) => {
    transport.script.extend = () => Promise.resolve(Infinity);
    transport.put("shop");
    await clock.advance(20_000);
    finish();
    await clock.advance(0);
    assert.deepEqual({
      extensions: transport.extended.length,
      losses: seen.of("leaseLost").length,
      settlements: transport.settlements,
    }, { extensions: 1, losses: 0, settlements: ["ack"] });
  });
});
