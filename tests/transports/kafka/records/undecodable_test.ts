/**
 * Tests that an unreadable batch blocks only its own partition (`BatchReader` in
 * `transports/kafka/records/batches.ts`). The test corrupts batches in the broker's log files, with
 * a different fault on each partition.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { Buffer } from "node:buffer";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually } from "../../../fixtures/harness.ts";
import {
  bodiesOf,
  bodyOf,
  numbersOf,
  startCollectingWorker,
  undecodableOf,
  untilCommitted,
  withBothClients,
} from "../foreign.ts";
import { corruptSegment, FIELDS } from "../segment.ts";

const ignore = await absentKafka({ own: true });
const broker = brokerOfFile(ignore, () => startKafka({ own: true }));

/** One way to break a batch, and the warning that it causes. */
interface Fault {
  readonly codec: string;
  readonly fixesChecksum: boolean;
  readonly warning: RegExp;
  change(batch: Buffer): void;
}

/** Overwrites the compressed records with bytes that no codec accepts. */
function fillWithGarbage(batch: Buffer): void {
  for (let at = FIELDS.records; at < batch.length; at++) batch[at] = (at * 151) & 0xff | 0x80;
}

const FAULTS: readonly Fault[] = [
  {
    codec: "none",
    fixesChecksum: false,
    warning: /the batch's stored checksum is \d+, but the computed checksum is \d+/,
    change: (batch) => batch.writeUInt8(batch.at(-2)! ^ 1, batch.length - 2),
  },
  {
    codec: "none",
    fixesChecksum: true,
    warning: /the batch uses an unknown compression codec, number 6/,
    change: (batch) => batch.writeInt16BE(6, FIELDS.attributes),
  },
  ...["gzip", "snappy", "lz4", "zstd"].map((codec) => ({
    codec,
    fixesChecksum: true,
    warning: new RegExp(`the batch's ${codec} data cannot be decompressed`),
    change: fillWithGarbage,
  })),
  {
    codec: "none",
    fixesChecksum: true,
    warning: /the batch has extra bytes after its 2 records/,
    change: (batch) => batch.writeInt32BE(2, FIELDS.count),
  },
];

withBothClients(
  broker,
  "an unreadable batch blocks only its partition, until it is deleted or the group's offset skips it",
  { ignore, timeoutMs: 180_000 },
  async (group, java) => {
    const queue = await group.newQueue(FAULTS.length + 1);
    // Each fault's partition gets three batches, of which the middle one (offsets 3 to 5) is
    // corrupted. A record's number is 100 times its partition, plus its offset.
    for (const [partition, { codec, change, fixesChecksum }] of FAULTS.entries()) {
      for (const [batchIndex, batchCodec] of ["none", codec, "none"].entries()) {
        const from = 100 * partition + 3 * batchIndex;
        const values = bodiesOf(from, from + 2);
        await java.send({ topic: queue, partition, codec: batchCodec, values });
      }
      await corruptSegment(broker(), `${queue}-${partition}`, 3n, change, fixesChecksum);
    }
    const healthyPartition = FAULTS.length;
    const sendToHealthy = (n: number): Promise<void> =>
      java.send({ topic: queue, partition: healthyPartition, values: [bodyOf(n)] });
    await sendToHealthy(1_000);

    // The worker reads each partition up to its corrupt batch, and warns.
    const worker = startCollectingWorker(group, queue);
    const warnings = (): string[] => undecodableOf(worker.seen);
    const beforeFaults = FAULTS.flatMap((_, partition) =>
      numbersOf(100 * partition, 100 * partition + 2)
    );
    await eventually(() => {
      assert.equal(worker.numbers.length, beforeFaults.length + 1);
      assert.equal(warnings().length, FAULTS.length);
    });
    assert.deepEqual(worker.numbers.toSorted((a, b) => a - b), [...beforeFaults, 1_000]);
    for (const [partition, { warning }] of FAULTS.entries()) {
      const message = warnings().find((text) =>
        text.includes(`partition ${partition} of '${queue}'`)
      );
      assert.match(
        message ?? "",
        /^Cannot read offset 3 .*, in a batch up to offset 5: /,
      );
      assert.match(message ?? "", warning);
      assert.match(message ?? "", new RegExp(`'${group.groupId}' .* to 6 `));
    }

    // The healthy partition continues, and partition 0 resumes once its corrupt batch is deleted.
    await sendToHealthy(1_001);
    await eventually(() => worker.numbers.includes(1_001));
    await java.deleteRecords({ topic: queue, partition: 0 }, 6);
    await eventually(() => worker.numbers.includes(8), { timeoutMs: 60_000 });
    await sendToHealthy(1_002);
    await eventually(() => worker.numbers.includes(1_002));
    assert.equal(
      warnings().length,
      FAULTS.length,
      `expected one warning per fault: ${warnings().join("\n")}`,
    );
    assert.deepEqual(worker.seen.of("receiveFailed"), []);
    assert.deepEqual(worker.seen.of("disconnected"), []);
    await worker.stop();
    await assert.rejects(
      Array.fromAsync(group.client(queue).bq.peek(queue)),
      /the batch at offset 3 of partition 1 of .* cannot be read/,
    );

    // An operator moves the group's offset past the remaining corrupt batches.
    const blockedPartitions = numbersOf(1, FAULTS.length - 1);
    for (const partition of blockedPartitions) {
      await java.reset(group.groupId, { topic: queue, partition }, 6);
    }
    const nextWorker = startCollectingWorker(group, queue);
    await untilCommitted(group, queue);
    await nextWorker.stop();
    const afterFaults = blockedPartitions.flatMap((partition) =>
      numbersOf(100 * partition + 6, 100 * partition + 8)
    );
    assert.deepEqual(nextWorker.numbers.toSorted((a, b) => a - b), afterFaults);
  },
);
