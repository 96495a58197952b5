/**
 * Tests the spans and metrics of an outbox.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "../../outbox/mod.ts";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

test("the trace goes through the outbox: the handler's span is the child of the write's", async () => {
  await withTracedClient(async ({ bq, span }) => {
    const store = new InMemoryOutboxStore();
    await new Outbox(bq, store).publish(null, URN, { order_id: 1 });
    await new OutboxRelay(bq, store).drain();
    bq.handle(URN, () => {});
    await bq.consume({ waitMs: 0 });
    const [sent, handled] = [span(`publish ${URN}`), span(`process ${URN}`)];
    assert.equal(handled.parentSpanContext?.spanId, sent.spanContext().spanId);
    assert.equal(handled.spanContext().traceId, sent.spanContext().traceId);
  });
});

test("the events of an outbox are metrics, by the name of its table", async () => {
  await withTracedClient(async ({ bq, measured }) => {
    const store = new InMemoryOutboxStore();
    const outbox = new Outbox(bq, store);
    await outbox.publish(null, URN, {});
    await outbox.publish(null, URN, {});
    await store.save("no json", "orders");
    await new OutboxRelay(bq, store).drain();
    const about = { level: "info", table: "box" } as const;
    const { emit } = bq.internals;
    emit({ ...about, type: "outboxBacklog", pending: 7, parked: 2, oldestMs: 1_500 });
    const row = { rowId: "1", queue: "orders", attempts: 1, error: new Error("no"), retryInMs: 1 };
    emit({ ...about, ...row, type: "outboxFailed", uncertain: true });
    const found = await measured();
    const points = (name: string): unknown =>
      found.get(`messaging.babelqueue.outbox.${name}`)?.map(({ value, attributes }) => [
        value,
        attributes["messaging.babelqueue.outbox"],
      ]);
    assert.deepEqual(points("published"), [[2, "outbox"]]);
    assert.deepEqual(points("parked"), [[1, "outbox"]]);
    assert.deepEqual(points("failed"), [[1, "box"]]);
    assert.deepEqual(points("pending"), [[7, "box"]]);
    assert.deepEqual(points("parked_rows"), [[2, "box"]]);
    assert.deepEqual(points("oldest_age"), [[1.5, "box"]]);
  });
});
