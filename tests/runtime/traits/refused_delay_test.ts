/**
 * Tests a retry or release whose delay the broker refuses, as RabbitMQ does if it has no delay queue
 * (`decideLocalDelay` in `runtime/delivery/decide.ts`).
 *
 * The message then waits in the worker, which afterwards publishes a _copy_ without a delay.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { DeferError, RetryAfterError } from "@bq/core";
import { type Settlement, SettleWriteError } from "@bq/core/transport";
import { NoDelayError } from "../../../transports/rabbitmq/publishing/delay_queues.ts";
import { envelope, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { ScriptedTransport } from "../scripted.ts";
import { RABBITMQ } from "./brokers.ts";
import { withBroker } from "./fixture.ts";
import type { Given, SimulatedBroker, Traits } from "./simulated_broker.ts";

function refusal(settlement: Settlement): Error | undefined {
  if (!("delayMs" in settlement) || settlement.delayMs === 0) return undefined;
  return new SettleWriteError("Cannot write", { cause: new NoDelayError("no delay queue") });
}

const NO_DELAY_QUEUES: Traits = { ...RABBITMQ, refusal };
const ON_SECOND_ATTEMPT: Given = { counting: { floor: 1 } };

function fail(): never {
  throw new Error("no");
}

function settledKinds({ settled }: SimulatedBroker): string[] {
  return settled.map(({ settlement }) => settlement.kind);
}

test("refused default waits pass in the worker, with no failed write and no warning", () =>
  withBroker(NO_DELAY_QUEUES, { random: () => 0 }, async (fixture) => {
    const { broker, clock, seen, start, warnings } = fixture;
    broker.put([{}, ON_SECOND_ATTEMPT]);
    const startMs = clock.elapsed();
    await start(fail);
    await clock.advance(60_000);
    // The shortest default waits are 0.5 s after the first attempt, and 27 s after the second.
    assert.deepEqual(settledKinds(broker), ["retry", "retry"]);
    assert.deepEqual(broker.settled.map(({ atMs }) => atMs - startMs), [500, 27_000]);
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [500, 27_000]);
    assert.deepEqual(seen.of("writeFailed"), []);
    assert.deepEqual(warnings(), []);
  }));

for (
  const { what, retry, error, kind } of [
    { what: "retry.baseMs", retry: { baseMs: 60_000 }, error: new Error("no"), kind: "retry" },
    { what: "a RetryAfterError", error: new RetryAfterError(60_000), kind: "retry" },
    { what: "a DeferError", error: new DeferError(60_000), kind: "release" },
  ]
) {
  test(`a refused delay from ${what} is cut to retry.maxLocalDelayMs, with a warning`, () =>
    withBroker(
      NO_DELAY_QUEUES,
      { retry: { maxLocalDelayMs: 5_000, ...retry } },
      async ({ broker, clock, start, warnings }) => {
        broker.put(1);
        await start(() => Promise.reject(error));
        await clock.advance(4_999);
        assert.deepEqual(settledKinds(broker), []);
        await clock.advance(1);
        assert.deepEqual(settledKinds(broker), [kind]);
        assert.deepEqual(warnings(), ["delayCut"]);
      },
    ));
}

test("a stop requeues a message unchanged during its refused default wait", () =>
  withBroker(NO_DELAY_QUEUES, {}, async ({ bq, broker, clock, start, warnings }) => {
    await start(fail);
    // Only a worker that has run for as long as the wait requeues the message.
    await clock.advance(60_000);
    broker.put([ON_SECOND_ATTEMPT]);
    await clock.advance(2_000);
    await Promise.all([bq.stop(), clock.advance(1_000)]);
    assert.deepEqual(settledKinds(broker), ["return"]);
    assert.deepEqual(warnings(), []);
  }));

test("1,200 slowly refused delays do not count as blocked writes, so the worker keeps receiving", () => {
  let sleep: (ms: number) => Promise<void>;
  // A write counts as blocked after 100 ms, and a worker stops receiving at 1,000 of those.
  const transport = new ScriptedTransport({
    async settle(_, settlement): Promise<"settled"> {
      await sleep(200);
      const error = refusal(settlement);
      if (error) throw error;
      return "settled";
    },
  }, { policy: RABBITMQ.policy });
  const options = { transport, retry: { baseMs: 30_000 }, concurrency: 200 };
  return withClient(options, async ({ bq, clock }) => {
    sleep = clock.sleep;
    const running = bq.handle(URN, fail).run();
    await clock.advance(0);
    for (let n = 0; n < 1_200; n++) transport.put("shop", envelope({}));
    await clock.advance(10_000);
    assert.equal(bq.health().queues[0]!.delayedLocally, 1_200);
    assert.equal(bq.health().ok, true);
    await Promise.all([bq.stop(), running, clock.advance(10_000)]);
  });
});
