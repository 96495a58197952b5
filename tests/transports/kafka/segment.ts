/**
 * Spoils a batch where the broker keeps it. Brokers refuse to take most broken batches, and deliver
 * what lies on their disk without a look at it.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { crc32c } from "@platformatic/wasm-utils/bundled";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { shell } from "../../fixtures/brokers/shell.ts";

/** Fields of a batch, by where they begin. */
export const FIELDS = { crc: 17, attributes: 21, count: 57, records: 61 } as const;

const SEGMENT = "00000000000000000000.log";
const WRITE = `printf '%b' "$3" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none`;

/**
 * Changes the batch of a partition that begins at an offset.
 *
 * @param broker The broker, started by the test.
 * @param partition The partition, as `topic-number`.
 * @param offset First offset of the batch.
 * @param change Changes its bytes.
 * @param sound Whether its checksum is made right again.
 */
export async function corruptSegment(
  broker: RunningBroker,
  partition: string,
  offset: bigint,
  change: (batch: Buffer) => void,
  sound: boolean,
): Promise<void> {
  const file = `${await broker.folder}/data/${partition}/${SEGMENT}`;
  const log = readFileSync(file);
  for (let at = 0; at < log.length; at += 12 + log.readInt32BE(at + 8)) {
    if (log.readBigInt64BE(at) !== offset) continue;
    const batch = Buffer.from(log.subarray(at, at + 12 + log.readInt32BE(at + 8)));
    change(batch);
    if (sound) batch.writeUInt32BE(crc32c(batch.subarray(FIELDS.attributes)), FIELDS.crc);
    const bytes = [...batch].map((byte) => `\\0${byte.toString(8)}`).join("");
    const { code, stderr } = await shell(WRITE, file, `${at}`, bytes);
    if (code !== 0) throw new Error(`Cannot write to '${file}': ${stderr}`);
    return;
  }
  throw new Error(`Cannot find a batch at offset ${offset} in '${file}'`);
}
