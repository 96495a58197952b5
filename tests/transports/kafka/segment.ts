/**
 * Corrupts a record batch in the broker's log segment on disk. A broker rejects most corrupt
 * batches from a producer, but serves its own files without validating them.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { crc32c } from "@platformatic/wasm-utils/bundled";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { shell } from "../../fixtures/brokers/shell.ts";

/** The byte offsets of fields within a record batch. */
export const FIELDS = { crc: 17, attributes: 21, count: 57, records: 61 } as const;

const FIRST_SEGMENT = "00000000000000000000.log";
/** Overwrites the file `$1` at position `$2` with the octal-escaped bytes `$3`. */
const OVERWRITE_SCRIPT = `printf '%b' "$3" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none`;

/**
 * Rewrites the batch that starts at `offset` in a partition.
 *
 * @param broker The broker, started by the test.
 * @param partition The partition, as `topic-number`.
 * @param offset First offset of the batch.
 * @param change Modifies the batch's bytes in place.
 * @param fixChecksum True to recompute the batch's checksum after the change.
 */
export async function corruptSegment(
  broker: RunningBroker,
  partition: string,
  offset: bigint,
  change: (batch: Buffer) => void,
  fixChecksum: boolean,
): Promise<void> {
  const file = `${await broker.folder}/data/${partition}/${FIRST_SEGMENT}`;
  const log = readFileSync(file);
  // A batch starts with 12 bytes: its first offset (8 bytes), and the length of the rest (4 bytes).
  for (let at = 0; at < log.length; at += 12 + log.readInt32BE(at + 8)) {
    if (log.readBigInt64BE(at) !== offset) continue;
    const batch = Buffer.from(log.subarray(at, at + 12 + log.readInt32BE(at + 8)));
    change(batch);
    if (fixChecksum) batch.writeUInt32BE(crc32c(batch.subarray(FIELDS.attributes)), FIELDS.crc);
    const bytes = [...batch].map((byte) => `\\0${byte.toString(8)}`).join("");
    const { code, stderr } = await shell(OVERWRITE_SCRIPT, file, `${at}`, bytes);
    if (code !== 0) throw new Error(`Cannot write to '${file}': ${stderr}`);
    return;
  }
  throw new Error(`Cannot find a batch at offset ${offset} in '${file}'`);
}
