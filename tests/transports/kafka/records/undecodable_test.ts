/**
 * Batches that cannot be read block their own partition, and nothing else.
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

/** One way to break a batch, and what is said of it. */
interface Fault {
  readonly codec: string;
  readonly sound: boolean;
  readonly said: RegExp;
  change(batch: Buffer): void;
}

/** Bytes that no codec accepts, over all of the compressed ones. */
function garbage(batch: Buffer): void {
  for (let at = FIELDS.records; at < batch.length; at++) batch[at] = (at * 151) & 0xff | 0x80;
}

const FAULTS: readonly Fault[] = [
  {
    codec: "none",
    sound: false,
    said: /the batch's stored checksum is \d+, but the computed checksum is \d+/,
    change: (batch) => batch.writeUInt8(batch.at(-2)! ^ 1, batch.length - 2),
  },
  {
    codec: "none",
    sound: true,
    said: /the batch uses an unknown compression codec, number 6/,
    change: (batch) => batch.writeInt16BE(6, FIELDS.attributes),
  },
  ...["gzip", "snappy", "lz4", "zstd"].map((codec) => ({
    codec,
    sound: true,
    said: new RegExp(`the batch's ${codec} data cannot be decompressed`),
    change: garbage,
  })),
  {
    codec: "none",
    sound: true,
    said: /the batch has extra bytes after its 2 records/,
    change: (batch) => batch.writeInt32BE(2, FIELDS.count),
  },
];

withBothClients(
  broker,
  "a batch that cannot be read blocks its partition until it is deleted or passed over",
  { ignore, timeoutMs: 180_000 },
  async (group, java) => {
    const queue = await group.newQueue(FAULTS.length + 1);
    // Three records before the batch, three in it, three behind it; the last partition has none.
    for (const [partition, { codec, change, sound }] of FAULTS.entries()) {
      for (const [part, how] of ["none", codec, "none"].entries()) {
        const from = 100 * partition + 3 * part;
        const values = bodiesOf(from, from + 2);
        await java.send({ topic: queue, partition, codec: how, values });
      }
      await corruptSegment(broker(), `${queue}-${partition}`, 3n, change, sound);
    }
    const last = FAULTS.length;
    const sendGood = (n: number): Promise<void> =>
      java.send({ topic: queue, partition: last, values: [bodyOf(n)] });
    await sendGood(1_000);
    const worker = startCollectingWorker(group, queue);
    const reported = (): string[] => undecodableOf(worker.seen);
    const before = FAULTS.flatMap((_, partition) =>
      numbersOf(100 * partition, 100 * partition + 2)
    );
    await eventually(() =>
      worker.numbers.length === before.length + 1 && reported().length === last
    );
    assert.deepEqual(worker.numbers.toSorted((a, b) => a - b), [...before, 1_000]);
    for (const [partition, { said }] of FAULTS.entries()) {
      const message = reported().find((text) =>
        text.includes(`partition ${partition} of '${queue}'`)
      );
      assert.match(
        message ?? "",
        /^Cannot read offset 3 .*, in a batch up to offset 5: /,
      );
      assert.match(message ?? "", said);
      assert.match(message ?? "", new RegExp(`'${group.groupId}' .* to 6 `));
    }

    // The others go on, and a running worker finds out that the batch was deleted.
    await sendGood(1_001);
    await eventually(() => worker.numbers.includes(1_001));
    await java.deleteRecords({ topic: queue, partition: 0 }, 6);
    await eventually(() => worker.numbers.includes(8), { timeoutMs: 60_000 });
    await sendGood(1_002);
    await eventually(() => worker.numbers.includes(1_002));
    assert.equal(reported().length, last, "each was reported once");
    assert.deepEqual(worker.seen.of("receiveFailed"), []);
    assert.deepEqual(worker.seen.of("disconnected"), []);
    await worker.stop();
    await assert.rejects(
      Array.fromAsync(group.client(queue).bq.peek(queue)),
      /the batch at offset 3 of partition 1 of .* cannot be read/,
    );

    // An operator moves the others past it.
    const moved = numbersOf(1, last - 1);
    for (const partition of moved) await java.reset(group.groupId, { topic: queue, partition }, 6);
    const next = startCollectingWorker(group, queue);
    await untilCommitted(group, queue);
    await next.stop();
    const behind = moved.flatMap((partition) =>
      numbersOf(100 * partition + 6, 100 * partition + 8)
    );
    assert.deepEqual(next.numbers.toSorted((a, b) => a - b), behind);
  },
);
