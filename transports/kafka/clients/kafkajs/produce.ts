/**
 * Converts records to kafkajs messages, and checks the producer's response for skipped partitions.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { OutgoingRecord, RecordHeaders } from "../../client.ts";
import type { KafkajsMessage } from "./types.ts";
import { NoLeaderError } from "../../errors.ts";

const EMPTY_BYTES = new Uint8Array(0);

export interface RecordWithMessage {
  readonly record: OutgoingRecord;
  readonly message: KafkajsMessage;
}

/** Converts each record to a message, and groups the pairs by topic. */
export function messagesByTopic(
  records: readonly OutgoingRecord[],
): Map<string, RecordWithMessage[]> {
  const batchesByTopic = new Map<string, RecordWithMessage[]>();
  for (const record of records) {
    const batch = batchesByTopic.get(record.topic) ?? [];
    batchesByTopic.set(record.topic, batch);
    const message = {
      key: record.key === null ? null : toBuffer(record.key),
      value: record.value === null ? null : toBuffer(record.value),
      timestamp: `${record.timestampMs}`,
      headers: toKafkajsHeaders(record.headers),
    };
    batch.push({ record, message });
  }
  return batchesByTopic;
}

/** A repeated header becomes an array. kafkajs cannot write a null value, so it becomes empty. */
function toKafkajsHeaders(headers: RecordHeaders): KafkajsMessage["headers"] {
  const byName: KafkajsMessage["headers"] = Object.create(null);
  for (const [name, value] of headers) {
    const encoded = typeof value === "string" ? value : toBuffer(value ?? EMPTY_BYTES);
    const existing = byName[name];
    if (existing === undefined) byName[name] = encoded;
    else byName[name] = Array.isArray(existing) ? [...existing, encoded] : [existing, encoded];
  }
  return byName;
}

/** Wraps bytes in a `Buffer` without copying. kafkajs would not write other byte arrays as is. */
function toBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes)
    ? bytes
    : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/**
 * Returns the records whose partition is missing from the response to a `send`, each with an error.
 * If a partition moves to a broker that has already responded, kafkajs leaves it out of the retry
 * and still resolves.
 */
export function findUnconfirmed(
  sent: readonly RecordWithMessage[],
  response: unknown,
): (readonly [OutgoingRecord, Error])[] {
  if (!Array.isArray(response)) return [];
  const confirmedPartitions = new Set(response.map(({ partition }) => partition));
  return sent.filter(({ message }) => !confirmedPartitions.has(message.partition)).map((
    { record, message },
  ) => {
    const target = { topic: record.topic, partition: message.partition! };
    return [record, new NoLeaderError("write to", target, /* mayBeWritten */ true)];
  });
}
