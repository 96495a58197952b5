/**
 * A slot of a real cluster that moves to another node while a worker and a publisher are on it.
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

/** The client gives up after 16 tries of a command. At most five commands wait at a time. */
const REFUSALS = 5 * 17;

/** A node by its port. */
interface Node {
  readonly id: string;
  readonly client: RespClient;
}

test("publishes and settles wait while a slot moves, and every handler runs once", async () => {
  const cluster = await startRedis({ own: true, cluster: true });
  const nodes: Node[] = [];
  const queue = `{${freshQueue()}}`;
  const handled: number[] = [];
  const { promise: go, resolve: letGo } = Promise.withResolvers<void>();
  const bq = new BabelQueue(redis({ cluster: [cluster.url], layout: "zset" }), {
    queue,
    onEvent: () => {},
  });
  bq.handle(URN, async (data) => {
    const { n } = data as { n: number };
    if (n < 5) await go;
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
    const source = await holder(nodes, slot, queue);
    const target = nodes.find((node) => node !== source)!;
    const targetPort = cluster.ports[nodes.indexOf(target)]!;
    for (let n = 0; n < 5; n++) await bq.publish(URN, { n });
    running = bq.run({ signal: stop.signal, concurrency: 10 });
    const keys = async (): Promise<readonly string[]> =>
      (await source.client.call("CLUSTER", "GETKEYSINSLOT", slot, "100") as Uint8Array[]).map(
        latinText,
      );
    const reserved = `queues:${queue}:reserved`;
    await eventually(async () => Number(await source.client.call("ZCARD", reserved)) === 5);
    await target.client.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id);
    await source.client.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id);
    const move = (key: string): Promise<unknown> =>
      source.client.call("MIGRATE", "127.0.0.1", `${targetPort}`, key, "0", "5000");
    await move(reserved);
    // The keys are on two nodes now, so a script that needs both gets TRYAGAIN.
    letGo();
    const published = Promise.all([5, 6, 7].map((n) => bq.publish(URN, { n })));
    await eventually(async () => {
      const pattern = /^errorstat_TRYAGAIN:count=(\d+)/;
      const counts = await Promise.all(
        nodes.map(({ client }) => readInfoCounter(client, "errorstats", pattern)),
      );
      return counts.reduce((sum, count) => sum + count) >= REFUSALS;
    });
    for (const key of await keys()) await move(key);
    for (const { client } of nodes) {
      await client.call("CLUSTER", "SETSLOT", slot, "NODE", target.id);
    }
    await published;
    await eventually(() => handled.length === 8);
    await eventually(async () => Number(await target.client.call("ZCARD", reserved)) === 0);
    assert.deepEqual(handled.toSorted(), [0, 1, 2, 3, 4, 5, 6, 7]);
  } finally {
    letGo();
    stop.abort();
    await running?.catch(() => {});
    await bq.close();
    for (const { client } of nodes) await client.close();
    await cluster.stop();
  }
}, { ignore, timeoutMs: 120_000 });

/** The node that serves a slot: it does not send the client elsewhere. */
async function holder(nodes: readonly Node[], slot: string, queue: string): Promise<Node> {
  for (const node of nodes) {
    const answer = await node.client.call("GET", queue).catch(() => "moved");
    if (answer === null || answer === "") return node;
  }
  throw new Error(`Cannot find who serves slot ${slot}`);
}
