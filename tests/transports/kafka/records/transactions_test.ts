/**
 * Tests that a worker handles the records of committed transactions and skips those of aborted ones
 * (`transports/kafka/records/batches.ts`). Kafka's Java client writes the records. Each body has a
 * number, and `worker.numbers` lists those that were handled.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually } from "../../../fixtures/harness.ts";
import {
  bodiesOf,
  bodyOf,
  numbersOf,
  startCollectingWorker,
  untilCommitted,
  withBothClients,
} from "../foreign.ts";
import { uniqueName } from "../fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

withBothClients(
  broker,
  "a worker handles committed and plain records, and commits past aborted ones",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(1);
    const transaction = uniqueName("tx");
    for (
      const { from, end } of [
        { from: 1, end: "abort" },
        { from: 3, end: "commit" },
        { from: 5, end: "abort" },
      ] as const
    ) {
      await java.begin(transaction);
      await java.send({ topic: queue, transaction, values: bodiesOf(from, from + 1) });
      await java.end(transaction, end);
    }
    await java.send({ topic: queue, values: [bodyOf(7)] });
    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.includes(7));
    await untilCommitted(group, queue);
    assert.deepEqual(worker.numbers, [3, 4, 7]);

    // The running worker also commits past transactions that no record follows.
    await java.begin(transaction);
    await java.send({ topic: queue, transaction, values: bodiesOf(8, 9) });
    await java.end(transaction, "abort");
    await untilCommitted(group, queue);
    await java.send({ topic: queue, values: [bodyOf(10)] });
    await eventually(() => worker.numbers.includes(10));
    await java.begin(transaction);
    await java.send({ topic: queue, transaction, values: [bodyOf(11)] });
    await java.end(transaction, "commit");
    await eventually(() => worker.numbers.includes(11));
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers, [3, 4, 7, 10, 11]);
  },
);

withBothClients(
  broker,
  "a worker skips all of an aborted transaction that spans several fetches",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(1);
    const transaction = uniqueName("tx");
    const pad = "x".repeat(100_000);
    await java.begin(transaction);
    for (const value of bodiesOf(1, 40, pad)) {
      await java.send({ topic: queue, transaction, values: [value] });
    }
    await java.end(transaction, "abort");
    await java.begin(transaction);
    await java.send({ topic: queue, transaction, values: bodiesOf(41, 60, pad) });
    await java.end(transaction, "commit");

    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.length >= 20);
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers, numbersOf(41, 60));
  },
);

withBothClients(
  broker,
  "if two producers' transactions overlap, a worker handles exactly the committed records",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(3);
    const committing = uniqueName("good");
    const aborting = uniqueName("bad");
    const pad = "x".repeat(2_000);
    let pairIndex = 0;
    // One producer commits the numbers 0 to 99 in ten transactions. The other writes numbers from
    // 1,000 up, and aborts in the middle of each of those transactions.
    await java.begin(aborting);
    for (let round = 0; round < 10; round++) {
      await java.begin(committing);
      for (let part = 0; part < 5; part++) {
        for (
          const { transaction, from } of [
            { transaction: committing, from: 2 * pairIndex },
            { transaction: aborting, from: 1_000 + 2 * pairIndex },
          ]
        ) {
          const values = bodiesOf(from, from + 1, pad);
          await java.send({ topic: queue, transaction, partition: pairIndex % 3, values });
        }
        pairIndex++;
        if (part === 2) {
          await java.end(aborting, "abort");
          await java.begin(aborting);
        }
      }
      await java.end(committing, "commit");
    }
    await java.end(aborting, "abort");

    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.length >= 100);
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers.toSorted((a, b) => a - b), numbersOf(0, 99));
  },
);

withBothClients(
  broker,
  "a worker skips aborted transactions that end in a different order than they began",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(1);
    const a = uniqueName("a");
    const b = uniqueName("b");
    const c = uniqueName("c");
    // The records numbered 100 and up are aborted.
    await java.send({ topic: queue, values: [bodyOf(1)] });
    for (const transaction of [a, b, c]) await java.begin(transaction);
    await java.send({ topic: queue, transaction: a, values: bodiesOf(100, 101) });
    await java.send({ topic: queue, transaction: b, values: bodiesOf(102, 103) });
    await java.send({ topic: queue, transaction: c, values: bodiesOf(2, 3) });
    await java.send({ topic: queue, transaction: a, values: bodiesOf(104, 105) });
    await java.end(b, "abort");
    await java.begin(b);
    await java.send({ topic: queue, transaction: b, values: bodiesOf(4, 5) });
    await java.send({ topic: queue, transaction: a, values: bodiesOf(106, 107) });
    await java.end(b, "commit");
    await java.end(c, "commit");
    await java.end(a, "abort");

    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.length >= 5);
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers, [1, 2, 3, 4, 5]);
  },
);

withBothClients(
  broker,
  "an open transaction blocks later records on its partition, and all are handled after its commit",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(2);
    const transaction = uniqueName("tx");
    const worker = startCollectingWorker(group, queue);
    await java.send({ topic: queue, partition: 0, values: [bodyOf(1)] });
    await eventually(() => worker.numbers.includes(1));
    await java.begin(transaction);
    await java.send({ topic: queue, partition: 0, transaction, values: bodiesOf(2, 3) });
    await java.send({ topic: queue, partition: 0, values: [bodyOf(4)] });
    await java.send({ topic: queue, partition: 1, values: [bodyOf(5)] });
    await eventually(() => worker.numbers.includes(5));

    // A worker that takes over now must resume before the open transaction.
    await worker.stop();
    const nextWorker = startCollectingWorker(group, queue);
    await java.send({ topic: queue, partition: 1, values: [bodyOf(6)] });
    await eventually(() => nextWorker.numbers.includes(6));
    assert.deepEqual([...worker.numbers, ...nextWorker.numbers], [1, 5, 6]);

    await java.end(transaction, "commit");
    await eventually(() => nextWorker.numbers.includes(4));
    await untilCommitted(group, queue);
    await nextWorker.stop();
    assert.deepEqual(nextWorker.numbers, [6, 2, 3, 4]);
  },
);
