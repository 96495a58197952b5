/**
 * Tests that a message leaves its handler slot while its idempotency mark is written.
 *
 * @module
 * @level unit
 * @portable long
 */

import type { BabelQueue, BabelQueueOptions } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { otel } from "@bq/core/otel";
import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope, META } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { KAFKA_BY_KEY, REDIS } from "../traits/brokers.ts";
import { type BrokerFixture, keyed, withBroker } from "../traits/fixture.ts";
import type { Given, Traits } from "../traits/simulated_broker.ts";

const MARK_MS = 100;

interface Setup {
  readonly traits?: Traits;
  readonly options?: BabelQueueOptions;
  readonly ids?: readonly number[];
  readonly fields?: readonly Given[];
  outside?(bq: BabelQueue): void;
  handler?(n: number): unknown;
}

/** Starts a worker with two slots on ten messages. Each mark takes `MARK_MS`. */
function withSlowMarks(given: Setup, work: (fixture: BrokerFixture) => unknown) {
  const { traits = REDIS, options, ids = [...Array(10).keys()], fields = [], outside } = given;
  return withBroker(traits, { concurrency: 2, ...options }, async (fixture) => {
    const { bq, broker, clock, start } = fixture;
    const store = new InMemoryStore({ clock });
    const remember = store.remember.bind(store);
    store.remember = (id) => clock.sleep(MARK_MS).then(() => remember(id)) as never;
    outside?.(bq);
    bq.use(idempotent(store, { clock }));
    broker.put(ids.map((id, n) => {
      const meta = JSON.stringify({ ...JSON.parse(META), id: `id-${id}` });
      return { body: bytes(envelope({ data: `{"n":${n}}`, meta })), ...fields[n] };
    }));
    await start(given.handler ?? (() => {}));
    await work(fixture);
    await clock.advance(10 * MARK_MS);
  });
}

test("two messages for each slot wait for their mark without it, and none is acknowledged before", () =>
  withSlowMarks({}, async ({ started, broker, clock }) => {
    assert.deepEqual({ started: started.length, settled: broker.settled }, {
      started: 6,
      settled: [],
    });
    await clock.advance(MARK_MS);
    assert.equal(broker.settled.length, 6);
  }));

test("inside middleware of the user, a message keeps its slot", () =>
  withSlowMarks({ outside: (bq) => void bq.use((_, next) => next()) }, ({ started }) => {
    assert.deepEqual(started, [0, 1]);
  }));

test("inside tracing it leaves the slot too", () => {
  const outside = (bq: BabelQueue) => {
    const span = { spanContext: () => ({}), setAttribute() {}, end() {} };
    const startSpan = () => span as never;
    bq.use(otel({ tracer: { startSpan }, relation: "link" }));
  };
  return withSlowMarks({ outside }, async ({ started, broker, clock }) => {
    // Tracing hashes the trace id, which takes real time.
    while (started.length < 6) await clock.advance(0);
    assert.deepEqual(broker.settled, []);
  });
});

test("messages that wait for their mark count towards a fixed prefetch", () =>
  withSlowMarks({ options: { prefetch: 3 } }, ({ broker }) => {
    assert.equal(broker.mostUnsettled, 3);
  }));

test("the next message of a key waits for the mark", () =>
  withSlowMarks(
    { traits: KAFKA_BY_KEY, ids: [0, 1, 2, 3], fields: keyed("aabc") },
    ({ started }) => {
      assert.deepEqual(started, [0, 2, 3]);
    },
  ));

test("a duplicate in the freed slot waits for the mark, and is not deferred", () =>
  withSlowMarks({ options: { concurrency: 1 }, ids: [7, 7] }, async ({ started, seen, clock }) => {
    await clock.advance(MARK_MS);
    assert.deepEqual(
      { started, handled: seen.of("handled").length, deferred: seen.of("deferred") },
      {
        started: [0],
        handled: 2,
        deferred: [],
      },
    );
  }));

test("a probe keeps its slot until its mark is written, also when resume() closes the circuit", () => {
  const options = { concurrency: 1, maxAttempts: 1, circuitBreaker: { window: 1, openMs: 1_000 } };
  const handler = (n: number) => n > 0 || Promise.reject(new Error("down"));
  return withSlowMarks({ options, handler }, async ({ bq, started, clock }) => {
    await clock.advance(1_000);
    assert.deepEqual(started, [0, 1]);
    bq.resume();
    await clock.advance(MARK_MS - 1);
    assert.deepEqual(started, [0, 1]);
    await clock.advance(1);
    assert.deepEqual(started.slice(0, 3), [0, 1, 2]);
  });
});

test("a stop waits for the marks", () =>
  withSlowMarks({ ids: [0, 1, 2] }, async ({ bq, broker, clock }) => {
    await Promise.all([bq.stop(), clock.advance(MARK_MS)]);
    assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), [
      "ack",
      "ack",
      "ack",
    ]);
  }));
