/**
 * Tests the compression codecs (`transports/kafka/records/codecs.ts`), their registration with
 * kafkajs (`transports/kafka/clients/kafkajs/load.ts`), and the errors for a missing codec.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { COMPRESSIONS, loadCodecs } from "../../../../transports/kafka/records/codecs.ts";
import { registerCodecs } from "../../../../transports/kafka/clients/kafkajs/load.ts";
import { toPublishOutcome } from "../../../../transports/kafka/publisher.ts";
import { kafka } from "@bq/kafka";
import type { OutgoingRecord } from "../../../../transports/kafka/client.ts";
import { test } from "../../../fixtures/harness.ts";
import kafkajs from "kafkajs";

const SIZES = [0, 1, 100, 70_000, 3_000_000];

for (const [name, codecId] of Object.entries(COMPRESSIONS)) {
  test(`${name} round-trips data and rejects garbage, and still works after each failure`, async () => {
    const codec = (await loadCodecs()).byNumber.get(codecId)!;
    for (const size of SIZES) {
      const data = Buffer.from(Array.from({ length: size }, (_, at) => (at * at) % 251));
      assert.ok(
        codec.decompress(codec.compress(data)).equals(data),
        `${size} bytes changed in the round trip`,
      );
      const broken = Buffer.alloc(size + 40, 0xa7);
      assert.throws(
        () => codec.decompress(broken),
        new RegExp(`the batch's ${name} data cannot be`),
        `${broken.length} bytes of garbage did not cause the expected error`,
      );
    }
  });
}

test("the snappy codec decodes Java's framing, and rejects a truncated block", async () => {
  const codec = (await loadCodecs()).byNumber.get(COMPRESSIONS.snappy)!;
  // Java's framing is eight magic bytes, two version numbers, and length-prefixed blocks.
  const header = Buffer.from("82534e41505059000000000100000001", "hex");
  const blocks = ["one block, ", "and another"].flatMap((text) => {
    const block = codec.compress(Buffer.from(text));
    const length = Buffer.alloc(4);
    length.writeUInt32BE(block.length);
    return [length, block];
  });
  const framed = Buffer.concat([header, ...blocks]);
  assert.equal(codec.decompress(framed).toString(), "one block, and another");
  assert.throws(() => codec.decompress(framed.subarray(0, -1)), /a block is truncated/);
});

test("registerCodecs() adds a codec that kafkajs is missing, and keeps the existing ones", async () => {
  const { CompressionTypes, CompressionCodecs } = kafkajs as unknown as {
    CompressionTypes: Record<"GZIP" | "Snappy" | "LZ4" | "ZSTD", number>;
    CompressionCodecs: Record<number, () => unknown>;
  };
  const userCodec = (): unknown => ({ own: true });
  const before = { ...CompressionCodecs };
  try {
    CompressionCodecs[CompressionTypes.LZ4] = userCodec;
    CompressionCodecs[CompressionTypes.ZSTD] = () => {
      throw new Error("not implemented");
    };

    await registerCodecs();
    assert.equal(CompressionCodecs[CompressionTypes.LZ4], userCodec);
    assert.equal(CompressionCodecs[CompressionTypes.GZIP], before[CompressionTypes.GZIP]);
    const zstd = CompressionCodecs[CompressionTypes.ZSTD]!() as {
      compress(encoder: { buffer: Buffer }): Promise<Buffer>;
      decompress(data: Buffer): Promise<Buffer>;
    };
    const text = "a text ".repeat(100);
    const data = await zstd.compress({ buffer: Buffer.from(text) });
    assert.equal((await zstd.decompress(data)).toString(), text);
  } finally {
    Object.assign(CompressionCodecs, before);
  }
});

test("a publish has the status 'failed' if the user's kafkajs does not have the codec", () => {
  // A separate copy of kafkajs, in which the codec is not registered, throws this error.
  const error = Object.assign(new Error("ZSTD compression not implemented"), {
    name: "KafkaJSNotImplemented",
  });
  const outcome = toPublishOutcome("orders", { topic: "orders" } as OutgoingRecord, error);
  assert.equal(outcome.status, "failed");
  assert.match(outcome.error.message, /'orders': ZSTD compression not implemented/);
});

test("kafka() throws for an unknown compression, and lists the valid ones", () => {
  assert.throws(
    () => kafka({ compression: "brotli" as "gzip" }),
    /Cannot set option 'compression' to 'brotli': it must be one of gzip, snappy, lz4, zstd/,
  );
});
