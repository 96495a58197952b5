/**
 * Tests the timeout of `Snapshot.of` (`transports/azure-service-bus/receiving/snapshot.ts`).
 *
 * A _snapshot_ limits a redrive to the messages that the queue had at the start. It finds them by
 * peeking, for at most 45 s.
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

/** Takes a snapshot of five messages. Peeking at each message takes `stepMs`. */
async function takeSnapshot(
  stepMs: number,
): Promise<{ included: number; events: TransportEvent[] }> {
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
  return { included: (await Snapshot.of("orders", peeked(), context)).remaining, events };
}

test("service bus: a snapshot that takes exactly 45 s includes every message, without a warning", async () => {
  // The fifth message is peeked at 5 × 9 s = 45 s.
  assert.deepEqual(await takeSnapshot(9_000), { included: 5, events: [] });
});

test("service bus: a snapshot that times out includes only the first messages, and warns once", async () => {
  const message = "this run reads only the first 2 messages in 'orders', because browsing " +
    "the queue timed out after 45000 ms; run again to read the rest";
  // Two messages are peeked at 20 s and 40 s. The third, at 60 s, is too late.
  assert.deepEqual(await takeSnapshot(20_000), {
    included: 2,
    events: [{ type: "warning", code: "transport", message }],
  });
});
