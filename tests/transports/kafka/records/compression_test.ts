/**
 * Tests that the compression codecs (`transports/kafka/records/codecs.ts`) interoperate with
 * Kafka's Java client, in both directions.
 *
 * @module
 * @level long
 * @portable long
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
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
import { FIELDS } from "../segment.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const CODECS: readonly Compression[] = ["gzip", "snappy", "lz4", "zstd"];
/** Padding that makes a batch span several compression blocks. */
const PADDING = Array.from({ length: 9_000 }, (_, at) => at.toString(36)).join("");

withBothClients(
  broker,
  "a worker reads the Java client's batches in every codec, mixed on one of three partitions",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(3);
    await java.send({ topic: queue, partition: 0, values: bodiesOf(1, 5) });
    let lastId = 5;
    for (const codec of CODECS) {
      // Each codec gets 3 small records and 20 large ones.
      const values = [
        ...bodiesOf(lastId + 1, lastId + 3),
        ...bodiesOf(lastId + 4, lastId + 23, PADDING),
      ];
      await java.send({ topic: queue, partition: 1, codec, values });
      lastId += 23;
    }
    await java.send({ topic: queue, partition: 2, values: bodiesOf(lastId + 1, lastId + 5) });

    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.length >= lastId + 5);
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers.toSorted((a, b) => a - b), numbersOf(1, lastId + 5));
    assert.deepEqual(undecodableOf(worker.seen), []);
  },
);

withBothClients(
  broker,
  "the Java client and a worker both read messages published with each codec",
  { ignore },
  async (group, java) => {
    for (const compression of CODECS) {
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue, {}, group.transport({ compression }));
      const items = numbersOf(1, 40).map((id) => ({
        message: SAMPLE_URN,
        data: { id, pad: PADDING },
      }));
      await bq.publishMany(items);
      const bodies = await java.read(queue);
      assert.deepEqual(bodies.map((text) => JSON.parse(text).data.id), numbersOf(1, 40));
      assert.equal(JSON.parse(bodies[0]!).data.pad, PADDING);

      // An external broker has no folder whose log could be read.
      const folder = await broker().folder;
      if (folder !== undefined) {
        const log = readFileSync(`${folder}/data/${queue}-0/00000000000000000000.log`);
        // The low three bits of a batch's attributes give its codec.
        const codecId = log.readInt16BE(FIELDS.attributes) & 0b111;
        assert.equal(["none", "gzip", "snappy", "lz4", "zstd"][codecId], compression);
      }

      const worker = startCollectingWorker(group, queue);
      await eventually(() => worker.numbers.length >= 40);
      await worker.stop();
      assert.deepEqual(worker.numbers, numbersOf(1, 40));
    }
  },
);
