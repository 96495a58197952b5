/**
 * The compression codecs and the checksum for Kafka record batches. gzip and zstd come from
 * `node:zlib`. snappy, lz4 and CRC-32C come from a WebAssembly package.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import zlib from "node:zlib";
import { importClient, rethrow } from "@bq/core/transport";

/** A compression codec for the records that the transport writes. */
export type Compression = "gzip" | "snappy" | "lz4" | "zstd";

/** The number that identifies each codec in a batch's attributes. */
export const COMPRESSIONS: Readonly<Record<Compression, number>> = {
  gzip: 1,
  snappy: 2,
  lz4: 3,
  zstd: 4,
};

export interface Codec {
  compress(data: Buffer): Buffer;
  /** Throws if the data is not in this codec's format. */
  decompress(data: Buffer): Buffer;
}

/** What reading and writing batches requires. {@linkcode loadCodecs} creates it. */
export interface Codecs {
  crc32c(data: Buffer): number;
  /** The codecs, by their number in {@linkcode COMPRESSIONS}. */
  readonly byNumber: ReadonlyMap<number, Codec>;
}

/** Loads the codecs on demand. A consumer needs them, but a program that only publishes may not. */
export async function loadCodecs(): Promise<Codecs> {
  const { crc32c, lz4Compress, lz4Decompress, snappyCompress, snappyDecompress } =
    await importClient(
      "@platformatic/wasm-utils",
      // @ts-ignore: the client is optional, so its types may be missing
      () => import("@platformatic/wasm-utils/bundled").catch(rethrow),
    );
  const lz4: Codec = { compress: lz4Compress, decompress: wrapErrors("lz4", lz4Decompress) };
  const decompress = wrapErrors("snappy", (data) => decompressSnappy(data, snappyDecompress));
  return {
    crc32c,
    byNumber: new Map([
      [COMPRESSIONS.gzip, GZIP],
      [COMPRESSIONS.snappy, { compress: snappyCompress, decompress }],
      [COMPRESSIONS.lz4, lz4],
      [COMPRESSIONS.zstd, ZSTD],
    ]),
  };
}

const GZIP: Codec = {
  compress: (data) => zlib.gzipSync(data),
  decompress: wrapErrors("gzip", (data) => zlib.gunzipSync(data)),
};

const ZSTD: Codec = {
  compress: (data) => zlib.zstdCompressSync(data),
  decompress: wrapErrors("zstd", (data) => zlib.zstdDecompressSync(data)),
};

/** Wraps `decompress` so that its errors name the codec. A WebAssembly error gives no reason. */
function wrapErrors(name: string, decompress: (data: Buffer) => Buffer): (data: Buffer) => Buffer {
  return (data) => {
    try {
      return decompress(data);
    } catch (error) {
      const detail = error instanceof WebAssembly.RuntimeError
        ? ""
        : `: ${(error as Error).message}`;
      throw new Error(`the batch's ${name} data cannot be decompressed${detail}`, { cause: error });
    }
  };
}

/**
 * Java clients frame snappy data. The header is these magic bytes and two version numbers. Blocks
 * follow it, each preceded by its length in four bytes.
 */
const FRAME_MAGIC = Buffer.from([0x82, 0x53, 0x4e, 0x41, 0x50, 0x50, 0x59, 0x00]);
const FRAME_HEADER_SIZE = 16;

/** Decompresses snappy data that is either a single block or in Java's framing. */
function decompressSnappy(data: Buffer, decompressBlock: (block: Buffer) => Buffer): Buffer {
  if (!data.subarray(0, FRAME_MAGIC.length).equals(FRAME_MAGIC)) return decompressBlock(data);
  const blocks: Buffer[] = [];
  for (let start = FRAME_HEADER_SIZE; start < data.length;) {
    const end = start + 4 + data.readUInt32BE(start);
    if (end > data.length) throw new Error("a block is truncated");
    blocks.push(decompressBlock(data.subarray(start + 4, end)));
    start = end;
  }
  return Buffer.concat(blocks);
}
