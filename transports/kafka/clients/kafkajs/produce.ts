/**
 * Converts records to kafkajs messages, and checks the producer's response for skipped partitions.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { OutgoingRecord, RecordHeaders } from "../../client.ts";
import type { KafkajsMessage } from "./types.ts";
import { NoLeaderError } from "../../errors.ts";

const EMPTY = new Uint8Array(0);

/** A record to write, paired with the kafkajs message that represents it. */
export interface Written {
  readonly record: OutgoingRecord;
  readonly message: KafkajsMessage;
}

/** Converts each record to a message, and groups the pairs by topic. */
export function messagesByTopic(records: readonly OutgoingRecord[]): Map<string, Written[]> {
  const topics = new Map<string, Written[]>();
  for (const record of records) {
    const batch = topics.get(record.topic) ?? [];
    topics.set(record.topic, batch);
    const message = {
      key: record.key === null ? null : toBuffer(record.key),
      value: record.value === null ? null : toBuffer(record.value),
      timestamp: `${record.timestampMs}`,
      headers: headersOf(record.headers),
    };
    batch.push({ record, message });
  }
  return topics;
}

/** A repeated header becomes an array. kafkajs cannot write a null value, so it becomes empty. */
function headersOf(headers: RecordHeaders): KafkajsMessage["headers"] {
  const map: KafkajsMessage["headers"] = Object.create(null);
  for (const [name, value] of headers) {
    const converted = typeof value === "string" ? value : toBuffer(value ?? EMPTY);
    const existing = map[name];
    if (existing === undefined) map[name] = converted;
    else map[name] = Array.isArray(existing) ? [...existing, converted] : [existing, converted];
  }
  return map;
}

/** Wraps bytes without copying, because kafkajs writes only a `Buffer` unchanged. */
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
export function unanswered(
  sent: readonly Written[],
  response: unknown,
): (readonly [OutgoingRecord, Error])[] {
  if (!Array.isArray(response)) return [];
  const answered = new Set(response.map(({ partition }) => partition));
  return sent.filter(({ message }) => !answered.has(message.partition)).map((
    { record, message },
  ) => {
    const target = { topic: record.topic, partition: message.partition! };
    return [record, new NoLeaderError("write to", target, /* mayBeWritten */ true)];
  });
}
