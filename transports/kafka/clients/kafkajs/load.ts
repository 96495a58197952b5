/**
 * Loads kafkajs on demand, and adds the compression codecs that it does not include.
 *
 * @module
 */

import { importClient, rethrow } from "@bq/core/transport";
import type { Buffer } from "node:buffer";
import { COMPRESSIONS, loadCodecs } from "../../records/codecs.ts";

/** Returns the package's default export, the only one with every member on every platform. */
export async function loadKafkajs(): Promise<typeof import("kafkajs")> {
  return (await importClient("kafkajs", () => import("kafkajs").catch(rethrow), "2")).default;
}

interface KafkajsCodec {
  compress(encoder: { readonly buffer: Buffer }): Promise<Buffer>;
  decompress(data: Buffer): Promise<Buffer>;
}

/**
 * Adds snappy, lz4 and zstd to kafkajs. Its codec table is shared by the whole process, so a codec
 * that is already registered is not replaced.
 */
export async function registerCodecs(): Promise<void> {
  const kafkajs = await loadKafkajs();
  const { byNumber } = await loadCodecs();
  const table = kafkajs.CompressionCodecs as unknown as Record<number, () => KafkajsCodec>;
  for (const codecId of Object.values(COMPRESSIONS)) {
    const codec = byNumber.get(codecId);
    if (codec === undefined || isImplemented(table[codecId])) continue;
    const adapter: KafkajsCodec = {
      compress: async ({ buffer }) => await codec.compress(buffer),
      decompress: async (data) => await codec.decompress(data),
    };
    table[codecId] = () => adapter;
  }
}

/** For a codec that is not implemented, the table holds a factory that throws. */
function isImplemented(factory: (() => KafkajsCodec) | undefined): boolean {
  try {
    return factory?.() !== undefined;
  } catch {
    return false;
  }
}
