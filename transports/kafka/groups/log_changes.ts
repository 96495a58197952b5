/**
 * Decides where a Kafka partition goes on when its log has changed under a member: records were deleted, the log
 * was truncated, or the topic was created again.
 *
 * @module
 */

import type { PartitionOffset, PartitionRange } from "../client.ts";

/** A broker without topic ids sends none, or zeros. */
const NO_ID = /^[0-]*$/;

/** What one member knows of the logs of its topics. It outlives a consumer. */
export class LogChanges {
  readonly #warn: (message: string) => void;
  /** Every id that each topic has had. A broker that lags can report an earlier one again. */
  readonly #ids: Map<string, Set<string>> = new Map();

  constructor(warn: (message: string) => void) {
    this.#warn = warn;
  }

  /** Notes the id of a topic. Returns true, and warns, when it proves that the topic was created again. */
  isNewTopic(topic: string, id: string): boolean {
    const ids = this.#ids.get(topic) ?? new Set();
    if (NO_ID.test(id) || ids.has(id)) return false;
    this.#ids.set(topic, ids.add(id));
    if (ids.size === 1) return false;
    this.#warn(
      `'${topic}' was deleted and created again, so the group starts again at offset 0; records ` +
        "that it had not read of the old topic are lost",
    );
    return true;
  }

  /** Warns of an offset that is outside its log, and returns the one at which to go on. */
  resume({ topic, partition, offset }: PartitionOffset, { low, high }: PartitionRange): bigint {
    const place = `partition ${partition} of '${topic}'`;
    if (offset < low) {
      this.#warn(
        `Kafka has deleted offsets ${offset} to ${low - 1n} of ${place} before the group read ` +
          "them; raise 'retention.ms' and 'retention.bytes' of the topic, or run more workers",
      );
      return low;
    }
    const ends = `${place} ends at offset ${high}, below the group's ${offset}`;
    // Kafka deletes the commits with their topic. So under its first id, this is the log that the group has read.
    if (this.#ids.get(topic)?.size === 1) {
      this.#warn(
        `${ends}, as after a truncation; the group goes on at that end and skips what was ` +
          "written below it since; to read that, stop the workers and reset the group's offset",
      );
      return high;
    }
    this.#warn(`${ends}; the group starts again at offset ${low}`);
    return low;
  }
}
