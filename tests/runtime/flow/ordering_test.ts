/**
 * Tests how a worker keeps the broker's order (`runtime/flow/lines.ts`,
 * `runtime/flow/lines.ts` and `runtime/flow/backlog.ts`).
 *
 * A _unit_ is a partition, FIFO group or session, whose messages run one at a time. The others are
 * _queued_ in the worker meanwhile. Message "a2" is the second of unit a, and "-1" has no unit.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { Delivery } from "@bq/core/transport";
import {
  advanceUntilSettled,
  type ClientFixture,
  envelope,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { ScriptedTransport } from "../scripted.ts";

interface OrderingFixture extends ClientFixture<ScriptedTransport> {
  /** The names of the messages whose handlers have started. */
  readonly started: string[];
  /** Enqueues one message per name. A name's first character is its unit, or `-` for none. */
  put(...names: string[]): Delivery[];
  /** Lets the handler of a message return. */
  finish(name: string): Promise<void>;
}

/** Runs `work` with a handler that does not return until the test calls `finish`. */
function withUnits(
  { concurrency, ...order }: { lookAhead: number; cumulative?: boolean; concurrency: number },
  work: (fixture: OrderingFixture) => Promise<void>,
): Promise<void> {
  const transport = new ScriptedTransport({}, order);
  return withClient({ transport, concurrency, deadLetter: true }, async (fixture) => {
    const { bq, clock } = fixture;
    const started: string[] = [];
    const handlerResolvers = new Map<string, () => void>();
    await bq.connect();
    bq.handle(URN, ({ name }) => {
      started.push(name as string);
      return new Promise<void>((resolve) => handlerResolvers.set(name as string, resolve));
    });
    const put = (...names: string[]) =>
      names.map((name) =>
        transport.put("shop", envelope({ data: JSON.stringify({ name }) }), {
          ...(name[0] !== "-" && { orderingUnit: name[0]! }),
        })
      );
    const finish = async (name: string) => {
      handlerResolvers.get(name)!();
      await clock.advance(0);
    };
    await work({ ...fixture, started, put, finish });
    for (const resolve of handlerResolvers.values()) resolve();
  });
}

test("a busy unit keeps its order, while other units and messages without a unit overtake it", () =>
  withUnits({ lookAhead: 10, concurrency: 4 }, async ({ bq, clock, started, put, finish }) => {
    put("a1", "a2", "a3", "a4", "a5", "b1", "-1", "-2");
    void bq.run();
    await clock.advance(0);
    assert.deepEqual(started, ["a1", "b1", "-1", "-2"]);
    assert.equal(bq.health().queues[0]!.inFlight, 8);
    for (const name of ["a1", "a2", "a3", "a4"]) await finish(name);
    assert.deepEqual(started.slice(4), ["a2", "a3", "a4", "a5"]);
  }));

test("the worker holds at most lookAhead deliveries in addition to its handler slots", () =>
  withUnits({ lookAhead: 2, concurrency: 2 }, async ({ bq, clock, started, put, finish }) => {
    put("a1", "a2", "a3", "a4", "b1");
    void bq.run();
    await clock.advance(0);
    assert.deepEqual(started, ["a1"]);
    assert.equal(bq.health().queues[0]!.inFlight, 4);
    await finish("a1");
    assert.deepEqual(started, ["a1", "a2", "b1"]);
  }));

test("a unit's next message waits until the broker confirms the previous settlement", () =>
  withUnits({ lookAhead: 2, concurrency: 2 }, async (fixture) => {
    const { bq, transport, clock, started, put, finish } = fixture;
    const answer = Promise.withResolvers<"settled">();
    transport.script = { settle: () => answer.promise };
    put("a1", "a2");
    void bq.run();
    await clock.advance(0);
    await finish("a1");
    assert.deepEqual(started, ["a1"]);
    answer.resolve("settled");
    await clock.advance(0);
    assert.deepEqual(started, ["a1", "a2"]);
  }));

test("a queued delivery that the transport reports as lost does not run, and causes no warning", () =>
  withUnits({ lookAhead: 5, concurrency: 2 }, async (fixture) => {
    const { bq, transport, clock, seen, started, put, finish } = fixture;
    const [, second] = put("a1", "a2", "a3");
    void bq.run();
    await clock.advance(0);
    transport.subscriptions[0]!.lost(second!, new Error("taken back"));
    await finish("a1");
    assert.deepEqual(started, ["a1", "a3"]);
    assert.deepEqual(seen.of("leaseLost"), []);
    assert.deepEqual(seen.of("warning"), []);
  }));

test("stop() requeues the queued deliveries in order, and lets the running handler finish", () =>
  withUnits({ lookAhead: 5, concurrency: 2 }, async (fixture) => {
    const { bq, transport, clock, started, put, finish } = fixture;
    const [first, ...queued] = put("a1", "a2", "a3");
    const run = bq.run();
    await clock.advance(0);
    void bq.stop();
    await clock.advance(0);
    await finish("a1");
    await advanceUntilSettled(run, clock);
    assert.deepEqual(started, ["a1"]);
    assert.deepEqual(transport.settled.map(({ delivery }) => delivery), [...queued, first]);
    assert.deepEqual(transport.settlements, ["return", "return", "ack"]);
  }));

test("consume() handles its queued deliveries after it has received maxMessages", () =>
  withUnits({ lookAhead: 5, concurrency: 3 }, async ({ bq, clock, put, finish }) => {
    put("a1", "a2", "a3", "a4");
    const counts = bq.consume({ maxMessages: 3 });
    await clock.advance(0);
    for (const name of ["a1", "a2", "a3"]) await finish(name);
    assert.equal((await advanceUntilSettled(counts, clock)).handled, 3);
  }));

test("lookAhead and cumulative still apply if a plugin's subscription wrapper omits them", () =>
  withUnits({ lookAhead: 5, cumulative: true, concurrency: 2 }, async (fixture) => {
    const { bq, transport, clock, started, put, finish } = fixture;
    bq.use({
      name: "bare",
      subscription: (inner) => ({
        maxConcurrentReceives: inner.maxConcurrentReceives,
        receive: (max, waitMs) => inner.receive(max, waitMs),
        settle: (batch) => inner.settle(batch),
        close: (options) => inner.close(options),
      }),
    });
    put("a1", "a2", "b1");
    const run = bq.run();
    await clock.advance(0);
    assert.deepEqual(started, ["a1", "b1"]);

    // With cumulative acknowledgements, skipping a2 would leave a gap before b1, so a2 still runs.
    void bq.stop();
    for (const name of ["b1", "a1", "a2"]) await finish(name);
    await advanceUntilSettled(run, clock);
    assert.deepEqual(transport.settlements, ["ack", "ack", "ack"]);
  }));
