/**
 * Compressed batches: those of other clients are read, ours are read by other clients.
 *
 * @module
 * @level long
 * @portable long
 */

import assert from "node:assert/strict";
import type { Compression } from "@bq/kafka";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually } from "../../../fixtures/harness.ts";
import {
  bodiesOf,
  numbersOf,
  startCollectingWorker,
  undecodableOf,
  untilCommitted,
  withBothClients,
} from "../foreign.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const CODECS: readonly Compression[] = ["gzip", "snappy", "lz4", "zstd"];
/** More than one block of any codec, in two records already. */
const LONG = Array.from({ length: 9_000 }, (_, at) => at.toString(36)).join("");

withBothClients(
  broker,
  "batches of Java's client are read with every codec, on one of three partitions",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(3);
    await java.send({ topic: queue, partition: 0, values: bodiesOf(1, 5) });
    let last = 5;
    for (const codec of CODECS) {
      const values = [...bodiesOf(last + 1, last + 3), ...bodiesOf(last + 4, last + 23, LONG)];
      await java.send({ topic: queue, partition: 1, codec, values });
      last += 23;
    }
    await java.send({ topic: queue, partition: 2, values: bodiesOf(last + 1, last + 5) });
    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.length >= last + 5);
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers.toSorted((a, b) => a - b), numbersOf(1, last + 5));
    assert.deepEqual(undecodableOf(worker.seen), []);
  },
);

withBothClients(
  broker,
  "Java's client reads what is published with every codec, and so does a worker",
  { ignore },
  async (group, java) => {
    for (const compression of CODECS) {
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue, {}, group.transport({ compression }));
      const items = numbersOf(1, 40).map((id) => ({
        message: SAMPLE_URN,
        data: { id, pad: LONG },
      }));
      await bq.publishMany(items);
      const bodies = await java.read(queue);
      assert.deepEqual(bodies.map((text) => JSON.parse(text).data.id), numbersOf(1, 40));
      assert.equal(JSON.parse(bodies[0]!).data.pad, LONG);
      const worker = startCollectingWorker(group, queue);
      await eventually(() => worker.numbers.length >= 40);
      await worker.stop();
      assert.deepEqual(worker.numbers, numbersOf(1, 40));
    }
  },
);
