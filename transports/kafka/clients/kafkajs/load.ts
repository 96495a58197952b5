/**
 * Loads kafkajs on demand, and adds the compression codecs that it does not include.
 *
 * @module
 */

import { importClient, rethrow } from "@bq/core/transport";
import type { Buffer } from "node:buffer";
import { COMPRESSIONS, loadCodecs } from "../../records/codecs.ts";

/** Returns kafkajs's default export, because its named exports are incomplete on some platforms. */
// @ts-ignore: the client is optional, so its types may be missing
export async function loadKafkajs(): Promise<typeof import("kafkajs")> {
  // @ts-ignore: the client is optional, so its types may be missing
  return (await importClient("kafkajs", () => import("kafkajs").catch(rethrow), "2.2")).default;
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
  const { byNumber: codecsById } = await loadCodecs();
  const codecTable = kafkajs.CompressionCodecs as unknown as Record<number, () => KafkajsCodec>;
  for (const codecId of Object.values(COMPRESSIONS)) {
    const codec = codecsById.get(codecId);
    if (codec === undefined || isImplemented(codecTable[codecId])) continue;
    const adapter: KafkajsCodec = {
      compress: async ({ buffer }) => await codec.compress(buffer),
      decompress: async (data) => await codec.decompress(data),
    };
    codecTable[codecId] = () => adapter;
  }
}

/** For a codec that kafkajs does not implement, its codec table holds a factory that throws. */
function isImplemented(factory: (() => KafkajsCodec) | undefined): boolean {
  try {
    return factory?.() !== undefined;
  } catch {
    return false;
  }
}
