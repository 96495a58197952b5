/**
 * The snapshot of an entity whose peek takes too long.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { TransportContext, TransportEvent } from "@bq/core/transport";
import type { ReceivedMessage } from "../../../transports/azure-service-bus/client.ts";
import { Snapshot } from "../../../transports/azure-service-bus/receiving/snapshot.ts";
import { test } from "../../fixtures/harness.ts";

/** Takes the snapshot of five messages. The peek at each one takes `stepMs`. */
async function snapshotOf(stepMs: number): Promise<{ left: number; events: TransportEvent[] }> {
  const clock = fakeClock();
  const events: TransportEvent[] = [];
  const context: TransportContext = {
    clock,
    random: () => 0,
    bytes: (length) => new Uint8Array(length),
    emit: (event) => void events.push(event),
  };
  async function* peeked(): AsyncIterable<ReceivedMessage> {
    for (let sequenceNumber = 1; sequenceNumber <= 5; sequenceNumber++) {
      await clock.advance(stepMs);
      yield { state: "active", sequenceNumber } as unknown as ReceivedMessage;
    }
  }
  return { left: (await Snapshot.of("orders", peeked(), context)).remaining, events };
}

test("service bus: a snapshot that takes 45 s has every message, without a warning", async () => {
  assert.deepEqual(await snapshotOf(9_000), { left: 5, events: [] });
});

test("service bus: a slower snapshot has the first messages, and warns once", async () => {
  const message = "this run reads only the first 2 messages in 'orders', because browsing " +
    "the queue timed out after 45000 ms; run again to read the rest";
  assert.deepEqual(await snapshotOf(20_000), {
    left: 2,
    events: [{ type: "warning", code: "transport", message }],
  });
});
