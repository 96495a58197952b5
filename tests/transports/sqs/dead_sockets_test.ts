/**
 * Tests how `transports/sqs/connection.ts` reconnects when its pool is full of _dead_ sockets,
 * which were dropped silently and never respond. A _probe_ is a `ListQueues` request that checks
 * whether SQS is reachable.
 *
 * @module
 * @level short
 */

import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { BrokerConnection } from "../../../transports/sqs/connection.ts";
import { test } from "../../fixtures/harness.ts";

test("a healthy connection opens with one probe, and clears 40 dead sockets after a single timeout", async () => {
  const clock = fakeClock();
  const events: string[] = [];
  let deadSockets = 0;
  let probes = 0;
  const client = {
    call(name: string, _input: unknown, signal: AbortSignal) {
      if (name === "ListQueues") probes++;
      if (deadSockets === 0) return clock.sleep(5).then(() => ({}));
      deadSockets--;
      return new Promise((_, reject) =>
        signal.addEventListener("abort", () => reject(signal.reason))
      );
    },
    destroy() {},
  };
  const context = {
    clock,
    random: () => 0.5,
    emit: ({ type }: { type: string }) => events.push(type),
  };
  const connection = new BrokerConnection(
    client as never,
    context as never,
    undefined,
    new AbortController().signal,
  );
  const call = () => connection.call("GetQueueUrl", { QueueName: "orders" });

  // Forty concurrent requests fill the pool with 40 sockets.
  await Promise.all([connection.open(), clock.advance(5)]);
  await Promise.all([...Array.from({ length: 40 }, call), clock.advance(5)]);
  assert.equal(probes, 1);

  // All of the sockets die. A request times out after 15 s, so 20 s allows only one timeout.
  deadSockets = 40;
  events.length = 0;
  await Promise.all([assert.rejects(call(), /no response/), clock.advance(20_000)]);
  assert.deepEqual(events, ["disconnected", "connected"]);
  assert.equal(deadSockets, 0);
  connection.close();
});
