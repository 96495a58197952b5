/**
 * A client for one server that was given a node of a cluster.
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

/** Publishes to each queue and returns the errors. */
async function problems(queues: readonly string[]): Promise<string[]> {
  const transport = redis({ url: broker().url, layout: "zset" });
  try {
    await transport.open(CONTEXT);
    const found: string[] = [];
    for (const queue of queues) {
      const [outcome] = await transport.publish(queue, [{ body: latin("{}") }]);
      if (outcome!.status === "confirmed") continue;
      const { error } = outcome as { error: Error };
      assert.ok(error instanceof ConnectionError && error.fatal);
      found.push(error.message);
    }
    return found;
  } finally {
    await transport.close();
  }
}

test(
  "a single-server client on a cluster node gets an error that names the missing option",
  async () => {
    const [untagged, ...rest] = await problems(["orders"]);
    assert.deepEqual(rest, []);
    assert.match(untagged!, /CROSSSLOT.*option 'cluster' and put a hash tag.*'\{orders\}'/);
    // Of three nodes, one has the slot; the others say where it is.
    const tagged = await problems(Array.from({ length: 12 }, (_, n) => `{orders-${n}}`));
    assert.ok(tagged.length > 0);
    for (const message of tagged) assert.match(message, /MOVED.*option 'cluster'/);
  },
  { ignore },
);

test("one node of a cluster refuses to list only its own queues", async () => {
  const transport = redis(broker().url);
  try {
    await transport.open(CONTEXT);
    await assert.rejects(Array.fromAsync(transport.queues!()), /cluster=1/);
  } finally {
    await transport.close();
  }
}, { ignore });
