/**
 * Tests how long `transports/kafka/admin/peek.ts` waits for a read quota or a leader, on a fake clock.
 * `read_quota_test.ts` tests the quota of a real broker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { parseCursor, peekAt } from "../../../../transports/kafka/admin/peek.ts";
import type { KafkaClient, KafkaReader } from "../../../../transports/kafka/client.ts";
import { NotYetError } from "../../../../transports/kafka/errors.ts";
import { resolveOptions } from "../../../../transports/kafka/options.ts";
import { test } from "../../../fixtures/harness.ts";

const throttled: KafkaReader["read"] = ({ offset }) =>
  Promise.resolve({ records: [], next: offset, throttled: true });
const leaderless: KafkaReader["read"] = () => Promise.reject(new NotYetError("it has no leader"));

/** Starts a peek at a topic with one record. `read` answers every fetch. */
function startPeek(read: KafkaReader["read"], { skipThrottled = false } = {}) {
  const clock = fakeClock();
  const closing = new AbortController();
  const client: Partial<KafkaClient> = {
    partitions: () => Promise.resolve(new Map([["orders", 1]])),
    ranges: () => Promise.resolve([{ partition: 0, low: 0n, high: 1n }]),
    committed: () => Promise.resolve(new Map()),
  };
  const reader: KafkaReader = {
    read,
    close: () => Promise.resolve(),
  };
  const setup = {
    client: client as KafkaClient,
    reader,
    options: resolveOptions({ url: "kafka://127.0.0.1:1" }),
    clock,
    closed: closing.signal,
    skipThrottled,
    inFlight: () => false,
  };
  const peek = { state: "waiting" };
  peekAt(setup, "orders", parseCursor("orders", undefined)).next().then(
    () => peek.state = "ended",
    (error: Error) => peek.state = error.message,
  );
  return { clock, closing, peek };
}

test("a peek that is throttled for 60 s fails, and names the quota", async () => {
  const { clock, peek } = startPeek(throttled);
  await clock.advance(59_000);
  assert.equal(peek.state, "waiting");

  await clock.advance(1_000);
  assert.match(peek.state, /throttled reads of 'orders' .* read quota/);
});

test("a throttled peek fails as soon as the transport closes", async () => {
  const { clock, closing, peek } = startPeek(throttled);
  await clock.advance(1_000);

  closing.abort();
  await clock.advance(0);
  assert.equal(peek.state, "the transport is closed");
});

test("a peek waits 15 s for a partition's leader, and then fails", async () => {
  const { clock, peek } = startPeek(leaderless);
  await clock.advance(14_000);
  assert.equal(peek.state, "waiting");

  await clock.advance(1_000);
  assert.equal(peek.state, "it has no leader");
});

test("a peek with 'skipThrottled', as for stats(), does not wait for a leader", async () => {
  const { clock, peek } = startPeek(leaderless, { skipThrottled: true });
  await clock.advance(0);
  assert.equal(peek.state, "it has no leader");
});
