/**
 * Tests how dead-lettering differs between brokers (`examine.ts` and `decide.ts` in
 * `runtime/delivery/`, and `runtime/settle/too_large.ts`).
 *
 * A body is _poison_ if it is not a valid envelope. A _copy_ is the message that the worker
 * publishes for a retry.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type Settlement, SettleWriteError } from "@bq/core/transport";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { RABBITMQ, REDIS, REDIS_ZSET, SERVICE_BUS, SQS } from "./brokers.ts";
import { withBroker } from "./fixture.ts";

for (
  const { layout, traits, kind, outcome } of [
    { layout: "a sorted set", traits: REDIS_ZSET, kind: "deadLetter", outcome: "is poison" },
    { layout: "a list", traits: REDIS, kind: "ack", outcome: "is handled" },
  ]
) {
  test(`Redis: on ${layout}, a body with an infinite number outside its data ${outcome}`, () =>
    withBroker(traits, {}, async ({ broker, start }) => {
      broker.put([{ body: bytes(envelope({ extra: "1e999" })) }]);
      await start(() => {});
      assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), [kind]);
    }));
}

test("RabbitMQ: a dead letter names the queue to which an exchange routed the message", () =>
  withBroker(RABBITMQ, { maxAttempts: 1 }, async ({ broker, start }) => {
    broker.put([{ routedTo: "audit" }]);
    await start(() => Promise.reject(new Error("no")));
    const { settlement } = broker.settled[0]!;
    assert(settlement.kind === "deadLetter", `it was settled with '${settlement.kind}'`);
    const record = JSON.parse(new TextDecoder().decode(settlement.record));
    assert.equal(record.dead_letter.original_queue, "audit");
  }));

/** Refuses every retry copy as too large. */
function refusal({ kind }: Settlement): Error | undefined {
  if (kind !== "retry") return undefined;
  return new SettleWriteError("Cannot write: limit 10 bytes", { tooLarge: true });
}

test("SQS: a message whose copy is too large goes to its dead-letter queue", () =>
  withBroker({ ...SQS, refusal }, {}, async ({ broker, clock, seen, start }) => {
    broker.put(1);
    await start(() => Promise.reject(new Error("no")));
    await clock.advance(5_000);
    assert.deepEqual(seen.of("deadLettered").map((event) => event.deadLetterQueue), ["shop-dlq"]);
  }));

test("Service Bus: a message whose copy is too large goes to the dead-letter sub-queue", () =>
  withBroker({ ...SERVICE_BUS, refusal }, {}, async ({ broker, clock, start }) => {
    broker.put(1);
    await start(() => Promise.reject(new Error("no")));
    await clock.advance(5_000);
    assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), [
      "deadLetterNatively",
    ]);
  }));
