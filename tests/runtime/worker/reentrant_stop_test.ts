/**
 * Tests handlers that stop the worker from an abort listener on `ctx.signal` (`runtime/worker/`).
 *
 * The listener runs synchronously, so the stop begins while the worker is still aborting that
 * handler. No message may be settled twice as a result. A "return" settlement is a requeue.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { withLeaseWorker } from "../delivery/lease.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

test("if a handler forces a stop when it times out, its message is dead-lettered, not requeued", async () => {
  const transport = new ScriptedTransport();
  const force = new AbortController();
  const options = { transport, deadLetter: true, maxAttempts: 1, handlerTimeoutMs: 100 };
  await withClient(options, async ({ bq, clock, seen }) => {
    bq.handle(URN, (_, ctx) => {
      ctx.signal.addEventListener("abort", () => force.abort());
      return hangForever();
    });
    transport.put("shop");
    await advanceUntilSettled(bq.run({ forceSignal: force.signal }), clock);
    assert.deepEqual(transport.settlements, ["deadLetter"]);
    assert.equal(seen.of("failed").length, 1);
    assert.equal(seen.of("lateResult").length, 0);
  });
});

test("if a handler calls close() when its lease is lost, only the other message is requeued", async () => {
  await withLeaseWorker({ concurrency: 2 }, async ({ bq, transport, clock, seen, signals }) => {
    const lostDelivery = transport.put("shop");
    transport.put("shop");
    await clock.advance(0);
    signals[0]!.addEventListener("abort", () => void bq.close());
    let inFlightDuringAbort: number | undefined;
    signals[0]!.addEventListener(
      "abort",
      () => inFlightDuringAbort = bq.health().queues[0]?.inFlight,
    );

    transport.subscriptions[0]!.lost(lostDelivery, new Error("gone"));
    assert.equal(inFlightDuringAbort, 1);

    await advanceUntilSettled(bq.close(), clock);
    assert.deepEqual(transport.settlements, ["return"]);
    assert.equal(seen.of("leaseLost").length, 1);
    assert.equal(seen.of("lateResult").length, 0);
  });
});

test("if handlers force a stop when the shutdown deadline aborts them, each message is requeued once", async () => {
  const transport = new ScriptedTransport();
  const force = new AbortController();
  const stop = new AbortController();
  const options = { transport, deadLetter: true, concurrency: 3, shutdownTimeoutMs: 5_000 };
  await withClient(options, async ({ bq, clock, seen }) => {
    bq.handle(URN, (_, ctx) => {
      ctx.signal.addEventListener("abort", () => force.abort());
      return hangForever();
    });
    for (let n = 0; n < 3; n++) transport.put("shop");
    const running = bq.run({ signal: stop.signal, forceSignal: force.signal });
    await clock.advance(0);
    stop.abort();
    await advanceUntilSettled(running, clock);
    assert.deepEqual(transport.settlements, ["return", "return", "return"]);
    assert.equal(seen.of("lateResult").length, 0);
  });
});
