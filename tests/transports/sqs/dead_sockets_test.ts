/**
 * Tests the reconnect to SQS over a pool whose idle sockets were dropped silently.
 *
 * @module
 * @level short
 */

import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { BrokerConnection } from "../../../transports/sqs/connection.ts";
import { test } from "../../fixtures/harness.ts";

test("forty dead sockets cost one request's timeout, not forty, and a healthy start sends one probe", async () => {
  const clock = fakeClock();
  const events: string[] = [];
  let [dead, probes] = [0, 0];
  const client = {
    call(name: string, _input: unknown, signal: AbortSignal) {
      if (name === "ListQueues") probes++;
      if (dead === 0) return clock.sleep(5).then(() => ({}));
      dead--;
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
  await Promise.all([connection.open(), clock.advance(5)]);
  await Promise.all([...Array.from({ length: 40 }, call), clock.advance(5)]);
  assert.equal(probes, 1);

  dead = 40;
  events.length = 0;
  await Promise.all([assert.rejects(call(), /no response/), clock.advance(20_000)]);
  assert.deepEqual({ events, dead }, { events: ["disconnected", "connected"], dead: 0 });
  connection.close();
});
