/**
 * Turns records into the messages of a `kafkajs` producer, and checks its answer.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { OutgoingRecord, RecordHeaders } from "../../client.ts";
import type { KafkajsMessage } from "./types.ts";
import { NoLeaderError } from "../../errors.ts";

const EMPTY = new Uint8Array(0);

/** A record, and what the client is given for it. */
export interface Written {
  readonly record: OutgoingRecord;
  readonly message: KafkajsMessage;
}

/** Makes the message of each record, and groups them by topic. */
export function byTopic(records: readonly OutgoingRecord[]): Map<string, Written[]> {
  const topics = new Map<string, Written[]>();
  for (const record of records) {
    const written = topics.get(record.topic) ?? [];
    topics.set(record.topic, written);
    const message = {
      key: record.key === null ? null : buffer(record.key),
      value: record.value === null ? null : buffer(record.value),
      timestamp: `${record.timestampMs}`,
      headers: headersOf(record.headers),
    };
    written.push({ record, message });
  }
  return topics;
}

function headersOf(headers: RecordHeaders): KafkajsMessage["headers"] {
  const map: KafkajsMessage["headers"] = Object.create(null);
  for (const [name, value] of headers) {
    const written = typeof value === "string" ? value : buffer(value ?? EMPTY);
    const before = map[name];
    if (before === undefined) map[name] = written;
    else map[name] = Array.isArray(before) ? [...before, written] : [before, written];
  }
  return map;
}

/** The client writes only these as they are. */
function buffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes)
    ? bytes
    : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/**
 * Returns the records whose partition is missing in the answer of a `send`, each with its error. When a
 * partition moves to a node that has answered already, kafkajs leaves it out of its next try and resolves.
 */
export function unanswered(
  sent: readonly Written[],
  answer: unknown,
): (readonly [OutgoingRecord, Error])[] {
  if (!Array.isArray(answer)) return [];
  const answered = new Set(answer.map(({ partition }) => partition));
  return sent.filter(({ message }) => !answered.has(message.partition)).map((
    { record, message },
  ) => {
    const place = { topic: record.topic, partition: message.partition! };
    return [record, new NoLeaderError("write to", place, true)];
  });
}
