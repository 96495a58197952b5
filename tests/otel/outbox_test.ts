/**
 * Tests that a trace continues through an outbox, and tests the outbox's metrics
 * (`otel/outbox_metrics.ts`).
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "../../outbox/mod.ts";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

test("the process span of a relayed message is a child of the span of Outbox.publish()", async () => {
  await withTracedClient(async ({ bq, span }) => {
    const store = new InMemoryOutboxStore();
    await new Outbox(bq, store).publish(null, URN, { order_id: 1 });
    await new OutboxRelay(bq, store).drain();
    bq.handle(URN, () => {});
    await bq.consume({ waitMs: 0 });
    const sent = span(`publish ${URN}`);
    const handled = span(`process ${URN}`);
    assert.equal(handled.parentSpanContext?.spanId, sent.spanContext().spanId);
    assert.equal(handled.spanContext().traceId, sent.spanContext().traceId);
  });
});

test("outbox events are recorded as metrics, labelled with the table's name", async () => {
  await withTracedClient(async ({ bq, measured }) => {
    const store = new InMemoryOutboxStore();
    const outbox = new Outbox(bq, store);
    // The relay publishes two rows, and parks (sets aside) the row that is not JSON.
    await outbox.publish(null, URN, {});
    await outbox.publish(null, URN, {});
    await store.save("no json", "orders");
    await new OutboxRelay(bq, store).drain();

    // Emit the remaining events directly, for a second table.
    const commonFields = { level: "info", table: "box" } as const;
    const { emit } = bq.internals;
    emit({ ...commonFields, type: "outboxBacklog", pending: 7, parked: 2, oldestMs: 1_500 });
    const row = { rowId: "1", queue: "orders", attempts: 1, error: new Error("no"), retryInMs: 1 };
    emit({ ...commonFields, ...row, type: "outboxFailed", uncertain: true });
    const found = await measured();
    const points = (name: string): unknown =>
      found.get(`messaging.babelqueue.outbox.${name}`)?.map(({ value, attributes }) => ({
        value,
        table: attributes["messaging.babelqueue.outbox"],
      }));
    assert.deepEqual(points("published"), [{ value: 2, table: "outbox" }]);
    assert.deepEqual(points("parked"), [{ value: 1, table: "outbox" }]);
    assert.deepEqual(points("failed"), [{ value: 1, table: "box" }]);
    assert.deepEqual(points("pending"), [{ value: 7, table: "box" }]);
    assert.deepEqual(points("parked_rows"), [{ value: 2, table: "box" }]);
    // This is `oldestMs` in seconds.
    assert.deepEqual(points("oldest_age"), [{ value: 1.5, table: "box" }]);
  });
});
