/**
 * Tests when a message frees its handler slot early (`runtime/worker/handler_slots.ts`).
 *
 * After the handler, `idempotent()` writes a _record_ that the message has been processed. Up to
 * two messages per slot may wait for that write without holding a slot.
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

const WRITE_MS = 100;

interface Setup {
  readonly traits?: Traits;
  readonly options?: BabelQueueOptions;
  /** One id per message. Equal ids make duplicates. */
  readonly ids?: readonly number[];
  /** Extra delivery fields, by message. */
  readonly fields?: readonly Given[];
  /** Adds a plugin that wraps `idempotent()`. */
  addOuterPlugin?(bq: BabelQueue): void;
  handler?(n: number): unknown;
}

/** Starts a worker whose records take `WRITE_MS`, by default with two slots and ten messages. */
function withSlowRecords(setup: Setup, work: (fixture: BrokerFixture) => unknown) {
  const { traits = REDIS, options, ids = [...Array(10).keys()], fields = [], addOuterPlugin } =
    setup;
  return withBroker(traits, { concurrency: 2, ...options }, async (fixture) => {
    const { bq, broker, clock, start } = fixture;
    const store = new InMemoryStore({ clock });
    const remember = store.remember.bind(store);
    store.remember = (id) => clock.sleep(WRITE_MS).then(() => remember(id)) as never;
    addOuterPlugin?.(bq);
    bq.use(idempotent(store, { clock }));
    broker.put(ids.map((id, n) => {
      const meta = JSON.stringify({ ...JSON.parse(META), id: `id-${id}` });
      return { body: bytes(envelope({ data: `{"n":${n}}`, meta })), ...fields[n] };
    }));
    await start(setup.handler ?? (() => {}));
    await work(fixture);
    await clock.advance(10 * WRITE_MS);
  });
}

test("two messages per slot free it while their records are written, and are acknowledged only afterwards", () =>
  withSlowRecords({}, async ({ started, broker, clock }) => {
    // Four messages have freed their slots, and two more wait for their records in the slots.
    assert.equal(started.length, 6);
    assert.deepEqual(broker.settled, []);
    await clock.advance(WRITE_MS);
    assert.equal(broker.settled.length, 6);
  }));

test("a message keeps its slot if a user's middleware wraps idempotent()", () =>
  withSlowRecords({ addOuterPlugin: (bq) => void bq.use((_, next) => next()) }, ({ started }) => {
    assert.deepEqual(started, [0, 1]);
  }));

test("a message still frees its slot if otel() wraps idempotent()", () => {
  const addOuterPlugin = (bq: BabelQueue) => {
    const span = { spanContext: () => ({}), setAttribute() {}, end() {} };
    const startSpan = () => span as never;
    bq.use(otel({ tracer: { startSpan }, relation: "link" }));
  };
  return withSlowRecords({ addOuterPlugin }, async ({ started, broker, clock }) => {
    // Tracing hashes the trace id, which takes real time.
    while (started.length < 6) await clock.advance(0);
    assert.deepEqual(broker.settled, []);
  });
});

test("messages that wait for their records count towards the option `prefetch`", () =>
  withSlowRecords({ options: { prefetch: 3 } }, ({ broker }) => {
    assert.equal(broker.mostUnsettled, 3);
  }));

test("the next message of an ordered key waits for the previous message's record", () =>
  withSlowRecords(
    { traits: KAFKA_BY_KEY, ids: [0, 1, 2, 3], fields: keyed("aabc") },
    ({ started }) => {
      assert.deepEqual(started, [0, 2, 3]);
    },
  ));

test("a duplicate in the freed slot waits for the original's record, and is not deferred", () =>
  withSlowRecords(
    { options: { concurrency: 1 }, ids: [7, 7] },
    async ({ started, seen, clock }) => {
      await clock.advance(WRITE_MS);
      assert.deepEqual(started, [0]);
      assert.equal(seen.of("handled").length, 2);
      assert.deepEqual(seen.of("deferred"), []);
    },
  ));

test("a circuit breaker's probe keeps its slot until its record is written, even if resume() closes the circuit", () => {
  const options = { concurrency: 1, maxAttempts: 1, circuitBreaker: { window: 1, openMs: 1_000 } };
  const handler = (n: number) => n === 0 ? Promise.reject(new Error("down")) : undefined;
  return withSlowRecords({ options, handler }, async ({ bq, started, clock }) => {
    // Message 0 has opened the circuit. After `openMs`, message 1 runs as the probe.
    await clock.advance(1_000);
    assert.deepEqual(started, [0, 1]);
    bq.resume();
    await clock.advance(WRITE_MS - 1);
    assert.deepEqual(started, [0, 1]);
    await clock.advance(1);
    assert.deepEqual(started.slice(0, 3), [0, 1, 2]);
  });
});

test("stop() waits for pending records, and acknowledges their messages", () =>
  withSlowRecords({ ids: [0, 1, 2] }, async ({ bq, broker, clock }) => {
    const stopping = bq.stop().then(() => clock.elapsed());
    await clock.advance(WRITE_MS);
    const stoppedAtMs = await stopping;
    assert.equal(stoppedAtMs, WRITE_MS);
    assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), [
      "ack",
      "ack",
      "ack",
    ]);
  }));
