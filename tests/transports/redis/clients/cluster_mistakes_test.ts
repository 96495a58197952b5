/**
 * Tests the errors for a URL that points to a cluster node when the `cluster` option is not set
 * (`transports/redis/errors.ts`, `admin/listing.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { ConnectionError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { latin } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { randomBytes } from "../fixture.ts";

const ignore = await absentRedis({ cluster: true });
const broker = brokerOfFile(ignore, () => startRedis({ cluster: true }));
const CONTEXT = { clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} };

/** Publishes to each queue and returns the error messages. Asserts that each error is fatal. */
async function collectPublishErrors(queues: readonly string[]): Promise<string[]> {
  const transport = redis({ url: broker().url, layout: "zset" });
  try {
    await transport.open(CONTEXT);
    const messages: string[] = [];
    for (const queue of queues) {
      const [outcome] = await transport.publish(queue, [{ body: latin("{}") }]);
      if (outcome!.status === "confirmed") continue;
      const { error } = outcome as { error: Error };
      assert.ok(
        error instanceof ConnectionError && error.fatal,
        `${queue}: expected a fatal ConnectionError, but got ${error}`,
      );
      messages.push(error.message);
    }
    return messages;
  } finally {
    await transport.close();
  }
}

test("a publish without a hash tag fails with advice to set 'cluster' and add a tag", async () => {
  const [message, ...rest] = await collectPublishErrors(["orders"]);
  assert.deepEqual(rest, []);
  assert.match(message!, /CROSSSLOT.*option 'cluster' and put a hash tag.*'\{orders\}'/);
}, { ignore });

test("a publish to a queue on another node fails with advice to set 'cluster'", async () => {
  // The cluster has three nodes, so some of these 12 queues belong to another node.
  const messages = await collectPublishErrors(
    Array.from({ length: 12 }, (_, n) => `{orders-${n}}`),
  );
  assert.ok(messages.length > 0, "every publish was confirmed");
  for (const message of messages) assert.match(message, /MOVED.*option 'cluster'/);
}, { ignore });

test("queues() rejects on a cluster node, instead of listing only that node's queues", async () => {
  const transport = redis(broker().url);
  try {
    await transport.open(CONTEXT);
    await assert.rejects(Array.fromAsync(transport.queues!()), /cluster=1/);
  } finally {
    await transport.close();
  }
}, { ignore });
