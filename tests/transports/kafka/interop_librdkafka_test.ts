/**
 * Tests that the transport and librdkafka can read each other's compressed batches
 * (`transports/kafka/records/`). Most non-Java Kafka clients are built on librdkafka. Here it runs
 * in a Python child process, the _peer_.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { fileURLToPath } from "node:url";
import type { Compression } from "@bq/kafka";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withGroupFixture } from "./group_fixture.ts";
import { bodiesOf, CLIENTS, numbersOf, startCollectingWorker, undecodableOf } from "./foreign.ts";
import { Peer } from "../../fixtures/interop/peer.ts";
import { absentPython, python } from "../../fixtures/interop/python.ts";

const ignore = await absentKafka() || await absentPython("kafka");
const broker = brokerOfFile(ignore, () => startKafka());
const PROGRAM = fileURLToPath(
  new URL("../../fixtures/interop/peers/librdkafka.py", import.meta.url),
);
const CODECS: readonly Compression[] = ["gzip", "snappy", "lz4", "zstd"];
/** Long enough that a batch of padded records spans several blocks of any codec. */
const LONG_PADDING = Array.from({ length: 9_000 }, (_, at) => at.toString(36)).join("");

for (const [name, optionsOf] of Object.entries(CLIENTS)) {
  test(
    `librdkafka and ${name} read each other's compressed batches, with every codec`,
    () =>
      withGroupFixture(broker(), optionsOf(broker()), async (group) => {
        const env = { PYTHONPATH: await python("kafka"), PYTHONDONTWRITEBYTECODE: "1" };
        const peer = await Peer.start(["python3", PROGRAM, `127.0.0.1:${broker().port}`], env);
        try {
          for (const codec of CODECS) {
            // librdkafka writes records 1 to 30, and the transport writes 31 to 60.
            const queue = await group.newQueue(1);
            const values = [...bodiesOf(1, 3), ...bodiesOf(4, 30, LONG_PADDING)];
            await peer.ask("send", { topic: queue, partition: 0, codec, values });
            const { bq } = group.client(queue, {}, group.transport({ compression: codec }));
            const items = numbersOf(31, 60).map((id) => ({
              message: SAMPLE_URN,
              data: { id, pad: LONG_PADDING },
            }));
            await bq.publishMany(items);

            // Each side reads all 60.
            const read = await peer.ask<{ values: string[] }>("read", { topic: queue, count: 60 });
            const numbers = read.values.map((value) =>
              JSON.parse(Buffer.from(value, "base64").toString()).data.id
            );
            assert.deepEqual(numbers, numbersOf(1, 60), `${codec}: librdkafka read ${numbers}`);
            const worker = startCollectingWorker(group, queue);
            await eventually(() => worker.numbers.length >= 60);
            await worker.stop();
            assert.deepEqual(
              worker.numbers,
              numbersOf(1, 60),
              `${codec}: the worker read ${worker.numbers}`,
            );
            const warnings = undecodableOf(worker.seen);
            assert.deepEqual(warnings, [], `${codec}: ${warnings}`);
          }
        } finally {
          await peer.close();
        }
      }),
    { ignore, timeoutMs: 120_000 },
  );
}
