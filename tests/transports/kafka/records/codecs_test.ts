/**
 * Codecs of batches: both ways, what is not theirs, and the table of kafkajs.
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

for (const [name, number] of Object.entries(COMPRESSIONS)) {
  test(`${name} gives back what it took, whatever was decompressed in vain before`, async () => {
    const codec = (await loadCodecs()).byNumber.get(number)!;
    for (const size of SIZES) {
      const data = Buffer.from(Array.from({ length: size }, (_, at) => (at * at) % 251));
      assert.ok(codec.decompress(codec.compress(data)).equals(data), `${size} bytes`);
      const broken = Buffer.alloc(size + 40, 0xa7);
      assert.throws(
        () => codec.decompress(broken),
        new RegExp(`the batch's ${name} data cannot be`),
      );
    }
  });
}

test("the reader accepts Java's framed snappy, and rejects a truncated block", async () => {
  const codec = (await loadCodecs()).byNumber.get(COMPRESSIONS.snappy)!;
  const head = Buffer.from("82534e41505059000000000100000001", "hex");
  const blocks = ["one block, ", "and another"].flatMap((text) => {
    const block = codec.compress(Buffer.from(text));
    const length = Buffer.alloc(4);
    length.writeUInt32BE(block.length);
    return [length, block];
  });
  const framed = Buffer.concat([head, ...blocks]);
  assert.equal(codec.decompress(framed).toString(), "one block, and another");
  assert.throws(() => codec.decompress(framed.subarray(0, -1)), /a block is truncated/);
});

test("codecs that the user gave kafkajs stay, and those that it lacks are given", async () => {
  const { CompressionTypes, CompressionCodecs } = kafkajs as unknown as {
    CompressionTypes: Record<"GZIP" | "Snappy" | "LZ4" | "ZSTD", number>;
    CompressionCodecs: Record<number, () => unknown>;
  };
  const own = (): unknown => ({ own: true });
  const before = { ...CompressionCodecs };
  try {
    CompressionCodecs[CompressionTypes.LZ4] = own;
    CompressionCodecs[CompressionTypes.ZSTD] = () => {
      throw new Error("not implemented");
    };
    await registerCodecs();
    assert.equal(CompressionCodecs[CompressionTypes.LZ4], own);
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

test("a publish for which a given kafkajs has no codec was not sent", () => {
  // What the client throws in place of a codec, here of another copy of it.
  const error = Object.assign(new Error("ZSTD compression not implemented"), {
    name: "KafkaJSNotImplemented",
  });
  const outcome = toPublishOutcome("orders", { topic: "orders" } as OutgoingRecord, error);
  assert.equal(outcome.status, "failed");
  assert.match(outcome.error.message, /'orders': ZSTD compression not implemented/);
});

test("a compression that does not exist is refused", () => {
  assert.throws(
    () => kafka({ compression: "brotli" as "gzip" }),
    /Cannot set option 'compression' to 'brotli': it must be one of gzip, snappy, lz4, zstd/,
  );
});
