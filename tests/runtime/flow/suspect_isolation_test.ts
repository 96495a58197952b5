/**
 * Tests how a worker isolates suspects (`runtime/isolation/isolation.ts`).
 *
 * A _suspect_ is a message that was in a worker when it crashed. Before the worker runs a suspect
 * alone, it _announces_ that to the transport with `runsAlone`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { advanceUntilSettled, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { numbersBelow, transportWithLatency } from "./latency_transport.ts";
import { withFlow } from "./fixture.ts";

const isSuspect = (n: number): boolean => n >= 15 && n < 25;
const marks = (n: number) => isSuspect(n) ? { crashes: 1 } : {};

for (const method of ["handle", "handleBatch"]) {
  test(`with ${method}(), each suspect runs once, an announced suspect runs alone, and concurrency then recovers`, () => {
    const { transport, calls } = transportWithLatency({ marks, roundTripMs: 2, resizes: true });
    return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put, start, seen }) => {
      const handled: number[] = [];
      // How many other deliveries the worker held as an announced suspect started or finished.
      const othersHeld: number[] = [];
      const run = async (numbers: number[]) => {
        if (calls.alone.includes(numbers[0]!)) othersHeld.push(calls.unsettled - 1);
        await clock.sleep(100);
        if (calls.alone.includes(numbers[0]!)) othersHeld.push(calls.unsettled - 1);
        handled.push(...numbers);
      };
      if (method === "handleBatch") {
        bq.handleBatch(URN, (items) => run(items.map(({ data }) => data.n as number)));
      } else {
        bq.handle(URN, ({ n }) => run([n as number]));
      }
      await put(125);
      await start();

      // If the worker ran all 125 messages one at a time, it would need 12.5 s.
      await clock.advance(5_000);
      assert.deepEqual(handled.toSorted((a, b) => a - b), numbersBelow(125));
      assert.deepEqual([...new Set(othersHeld)], [0]);
      assert.equal(calls.alone[0], 15);
      assert.ok(calls.sizes.includes(1), `the window never shrank to 1: ${calls.sizes}`);
      assert.deepEqual(seen.of("warning").map(({ code }) => code), ["suspect"]);
    });
  });
}

test("consume() handles suspects, even with maxMessages: 1", () => {
  const { transport } = transportWithLatency({ marks: () => ({ crashes: 1 }) });
  return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put }) => {
    bq.handle(URN, () => {});
    await put(4);

    const first = await advanceUntilSettled(bq.consume({ maxMessages: 1, waitMs: 0 }), clock);
    assert.equal(first.handled, 1);
    const rest = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(rest.handled, 3);
  });
});
