/**
 * Transactions of other producers: what was committed is handled, what was aborted is not.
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
  "aborted 1 and 2, committed 3 and 4, aborted 5 and 6, then 7: 3, 4 and 7 are handled",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(1);
    const one = uniqueName("tx");
    for (const [from, end] of [[1, "abort"], [3, "commit"], [5, "abort"]] as const) {
      await java.begin(one);
      await java.send({ topic: queue, transaction: one, values: bodiesOf(from, from + 1) });
      await java.end(one, end);
    }
    await java.send({ topic: queue, values: [bodyOf(7)] });
    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.includes(7));
    await untilCommitted(group, queue);
    assert.deepEqual(worker.numbers, [3, 4, 7]);
    // While it works, with nothing behind them.
    await java.begin(one);
    await java.send({ topic: queue, transaction: one, values: bodiesOf(8, 9) });
    await java.end(one, "abort");
    await untilCommitted(group, queue);
    await java.send({ topic: queue, values: [bodyOf(10)] });
    await eventually(() => worker.numbers.includes(10));
    await java.begin(one);
    await java.send({ topic: queue, transaction: one, values: [bodyOf(11)] });
    await java.end(one, "commit");
    await eventually(() => worker.numbers.includes(11));
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers, [3, 4, 7, 10, 11]);
  },
);

withBothClients(
  broker,
  "an aborted transaction that is longer than one fetch",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(1);
    const one = uniqueName("tx");
    const pad = "x".repeat(100_000);
    await java.begin(one);
    for (const value of bodiesOf(1, 40, pad)) {
      await java.send({ topic: queue, transaction: one, values: [value] });
    }
    await java.end(one, "abort");
    await java.begin(one);
    await java.send({ topic: queue, transaction: one, values: bodiesOf(41, 60, pad) });
    await java.end(one, "commit");
    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.length >= 20);
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers, numbersOf(41, 60));
  },
);

withBothClients(
  broker,
  "two producers whose transactions overlap: exactly what was committed is handled",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(3);
    const [good, bad] = [uniqueName("good"), uniqueName("bad")];
    const pad = "x".repeat(2_000);
    let n = 0;
    // Ten transactions of each; those of the one end in the midst of the other's.
    await java.begin(bad);
    for (let round = 0; round < 10; round++) {
      await java.begin(good);
      for (let part = 0; part < 5; part++) {
        for (const [transaction, from] of [[good, 2 * n], [bad, 1_000 + 2 * n]] as const) {
          const values = bodiesOf(from, from + 1, pad);
          await java.send({ topic: queue, transaction, partition: n % 3, values });
        }
        n++;
        if (part === 2) {
          await java.end(bad, "abort");
          await java.begin(bad);
        }
      }
      await java.end(good, "commit");
    }
    await java.end(bad, "abort");
    const worker = startCollectingWorker(group, queue);
    await eventually(() => worker.numbers.length >= 100);
    await untilCommitted(group, queue);
    await worker.stop();
    assert.deepEqual(worker.numbers.toSorted((a, b) => a - b), numbersOf(0, 99));
  },
);

withBothClients(
  broker,
  "several aborted transactions of several producers, begun in one order and ended in another",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(1);
    const [a, b, c] = [uniqueName("a"), uniqueName("b"), uniqueName("c")];
    await java.send({ topic: queue, values: [bodyOf(1)] });
    for (const one of [a, b, c]) await java.begin(one);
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
  "an open transaction blocks what is behind it, and no record is missing at its end",
  { ignore },
  async (group, java) => {
    const queue = await group.newQueue(2);
    const one = uniqueName("tx");
    const worker = startCollectingWorker(group, queue);
    await java.send({ topic: queue, partition: 0, values: [bodyOf(1)] });
    await eventually(() => worker.numbers.includes(1));
    await java.begin(one);
    await java.send({ topic: queue, partition: 0, transaction: one, values: bodiesOf(2, 3) });
    await java.send({ topic: queue, partition: 0, values: [bodyOf(4)] });
    await java.send({ topic: queue, partition: 1, values: [bodyOf(5)] });
    await eventually(() => worker.numbers.includes(5));
    // A worker that comes meanwhile begins before the transaction.
    await worker.stop();
    const next = startCollectingWorker(group, queue);
    await java.send({ topic: queue, partition: 1, values: [bodyOf(6)] });
    await eventually(() => next.numbers.includes(6));
    assert.deepEqual([...worker.numbers, ...next.numbers], [1, 5, 6]);
    await java.end(one, "commit");
    await eventually(() => next.numbers.includes(4));
    await untilCommitted(group, queue);
    await next.stop();
    assert.deepEqual(next.numbers, [6, 2, 3, 4]);
  },
);
