/**
 * Suspects run one at a time, with nothing else in the worker.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { advanceUntilSettled, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { numbersBelow, transportWithLatency } from "./distant.ts";
import { withFlow } from "./fixture.ts";

const isSuspect = (n: unknown): boolean => (n as number) >= 15 && (n as number) < 25;
const marks = (n: number) => isSuspect(n) ? { crashes: 1 } : {};

for (const batches of [false, true]) {
  test(`suspects run once, the announced ones alone, and the window opens again${batches ? ", with batches" : ""}`, () => {
    const { transport, calls } = transportWithLatency({ marks, roundTripMs: 2, resizes: true });
    return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put, start, seen }) => {
      const [handled, beside]: [number[], number[]] = [[], []];
      const run = async (numbers: number[]) => {
        if (calls.alone.includes(numbers[0]!)) beside.push(calls.unsettled - 1);
        await clock.sleep(100);
        if (calls.alone.includes(numbers[0]!)) beside.push(calls.unsettled - 1);
        handled.push(...numbers);
      };
      if (batches) bq.handleBatch(URN, (items) => run(items.map(({ data }) => data.n as number)));
      else bq.handle(URN, ({ n }) => run([n as number]));
      await put(125);
      await start();
      // One at a time, all of them would take 12.5 s.
      await clock.advance(5_000);
      assert.deepEqual(handled.toSorted((a, b) => a - b), numbersBelow(125));
      assert.deepEqual({ beside: [...new Set(beside)], first: calls.alone[0] }, {
        beside: [0],
        first: 15,
      });
      assert.ok(calls.sizes.includes(1));
      assert.deepEqual(seen.of("warning").map(({ code }) => code), ["suspect"]);
    });
  });
}

test("consume() handles a suspect, also when it was asked for one message", () => {
  const { transport } = transportWithLatency({ marks: () => ({ crashes: 1 }) });
  return withFlow({ transport, concurrency: 10 }, async ({ bq, clock, put }) => {
    bq.handle(URN, () => {});
    await put(4);
    assert.equal(
      (await advanceUntilSettled(bq.consume({ maxMessages: 1, waitMs: 0 }), clock)).handled,
      1,
    );
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 3);
  });
});
