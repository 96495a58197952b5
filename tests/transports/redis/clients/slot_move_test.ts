/**
 * Tests a worker and a publisher while their queue's hash slot migrates to another node of a real
 * cluster (`transports/redis/clients/cluster.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { latinText } from "../../../fixtures/bytes.ts";
import { absentRedis, RespClient, startRedis } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { readInfoCounter } from "../counters.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });

/**
 * Enough `TRYAGAIN` replies to outlast the cluster client's own retries. The client gives up after
 * 16 tries of a command, and at most five commands wait at a time.
 */
const MIN_TRYAGAIN_REPLIES = 5 * 17;

/** A node's cluster id, and a direct connection to the node. */
interface Node {
  readonly id: string;
  readonly client: RespClient;
}

test("publishes and settles wait while a slot moves, and every handler runs once", async () => {
  const cluster = await startRedis({ own: true, cluster: true });
  const nodes: Node[] = [];
  const queue = `{${freshQueue()}}`;
  const handled: number[] = [];
  const { promise: handlersReleased, resolve: releaseHandlers } = Promise.withResolvers<void>();
  const bq = new BabelQueue(redis({ cluster: [cluster.url], layout: "zset" }), {
    queue,
    onEvent: () => {},
  });
  bq.handle(URN, async (data) => {
    const { n } = data as { n: number };
    if (n < 5) await handlersReleased;
    handled.push(n);
  });
  const stop = new AbortController();
  let running: Promise<void> | undefined;
  try {
    for (const port of cluster.ports) {
      const client = await RespClient.connect(port);
      nodes.push({ client, id: latinText(await client.call("CLUSTER", "MYID") as Uint8Array) });
    }
    const slot = String(await nodes[0]!.client.call("CLUSTER", "KEYSLOT", queue));
    const source = await findSlotOwner(nodes, slot, queue);
    const target = nodes.find((node) => node !== source)!;
    const targetPort = cluster.ports[nodes.indexOf(target)]!;

    // Five messages are in flight, and their handlers wait.
    for (let n = 0; n < 5; n++) await bq.publish(URN, { n });
    running = bq.run({ signal: stop.signal, concurrency: 10 });
    const keysOnSource = async (): Promise<readonly string[]> =>
      (await source.client.call("CLUSTER", "GETKEYSINSLOT", slot, "100") as Uint8Array[]).map(
        latinText,
      );
    const reservedKey = `queues:${queue}:reserved`;
    await eventually(async () => Number(await source.client.call("ZCARD", reservedKey)) === 5);

    // The migration starts, and moves only one of the queue's keys.
    await target.client.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id);
    await source.client.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id);
    const migrateKey = (key: string): Promise<unknown> =>
      source.client.call("MIGRATE", "127.0.0.1", `${targetPort}`, key, "0", "5000");
    await migrateKey(reservedKey);

    // The keys are on two nodes now, so a script that needs both gets TRYAGAIN.
    releaseHandlers();
    const published = Promise.all([5, 6, 7].map((n) => bq.publish(URN, { n })));
    await eventually(async () => {
      const pattern = /^errorstat_TRYAGAIN:count=(\d+)/;
      const counts = await Promise.all(
        nodes.map(({ client }) => readInfoCounter(client, "errorstats", pattern)),
      );
      return counts.reduce((sum, count) => sum + count) >= MIN_TRYAGAIN_REPLIES;
    });

    // The migration finishes.
    for (const key of await keysOnSource()) await migrateKey(key);
    for (const { client } of nodes) {
      await client.call("CLUSTER", "SETSLOT", slot, "NODE", target.id);
    }
    await published;
    await eventually(() => handled.length === 8);
    await eventually(async () => Number(await target.client.call("ZCARD", reservedKey)) === 0);
    assert.deepEqual(handled.toSorted(), [0, 1, 2, 3, 4, 5, 6, 7]);
  } finally {
    releaseHandlers();
    stop.abort();
    await running?.catch(() => {});
    await bq.close();
    for (const { client } of nodes) await client.close();
    await cluster.stop();
  }
}, { ignore, timeoutMs: 120_000 });

/** Finds the node that serves a slot, which is the only node that does not redirect a `GET`. */
async function findSlotOwner(nodes: readonly Node[], slot: string, queue: string): Promise<Node> {
  for (const node of nodes) {
    const answer = await node.client.call("GET", queue).catch(() => "moved");
    if (answer === null || answer === "") return node;
  }
  throw new Error(`Cannot find the node that serves slot ${slot}`);
}
