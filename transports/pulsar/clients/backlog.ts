/**
 * Counts and browses the _backlog_: the entries that the transport's subscription has not
 * acknowledged. An _entry_ is one message, or one batch of them.
 *
 * The broker's statistics count entries, and miss some delayed messages. `cheapSize` accepts that,
 * whereas `Backlog` also reads the messages.
 *
 * @module
 */

import { type Clock, Once, type Peeked, type QueueSize } from "@bq/core/transport";
import { type Admin, inspectionError, type SubscriptionStats } from "./admin_api.ts";
import { parsePeekCursor, type PeekCursor, readBacklog } from "./reader.ts";
import type { Topic } from "../connecting/topics.ts";
import { isUnsupported } from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";

/** Maximum number of messages per partition that `size` reads in order to find delayed ones. */
const SIZE_SAMPLE_LIMIT = 1_000;

interface ReaderSetup {
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  /** Aborted when the transport closes. */
  readonly signal: AbortSignal;
}

/** Reads the backlog of any topic. Methods throw `unsupported` if the admin API refuses. */
export class Backlog {
  readonly #admin: Admin;
  readonly #readerSetup: ReaderSetup;
  readonly #warn: (message: string) => void;
  /** The topics for which `size` has already warned that its count may be too low. */
  readonly #undercountedTopics: Once = new Once();

  constructor(admin: Admin, readerSetup: ReaderSetup, warn: (message: string) => void) {
    this.#admin = admin;
    this.#readerSetup = readerSetup;
    this.#warn = warn;
  }

  /**
   * Counts the subscription's backlog, or all entries of the topic if the subscription is missing.
   *
   * @param reportGaps Adds `unknown`, the counts that may be wrong, or `missing` for a topic that
   *   does not exist. Also counts each message of a batch, among the messages that were read.
   */
  async size(topic: Topic, reportGaps: boolean = false): Promise<QueueSize> {
    const size = { ready: 0, delayed: 0, inFlight: 0 };
    const unknownCounts = new Set<"delayed" | "inFlight">();
    for (const partition of await this.#admin.listPartitions(topic)) {
      const stats = await this.#admin.getSubscriptionStats(
        partition,
        "stats?getPreciseBacklog=true",
      );
      const backlog = stats?.msgBacklog ??
        (await this.#admin.internalStats(partition))?.numberOfEntries;
      if (backlog === undefined) {
        // A missing partition is skipped, but a missing unpartitioned topic is reported.
        if (reportGaps && partition === topic) return { ...size, missing: true };
        continue;
      }
      const inFlight = stats?.unackedMessages ?? 0;
      size.inFlight += inFlight;
      if (backlog <= inFlight) continue;
      if (stats && mayUndercountInFlight(stats)) unknownCounts.add("inFlight");
      // The broker counts a message as delayed only once it has read it for a consumer. So read the
      // start of the backlog to find the delayed messages.
      let hasBatches = false;
      const sampledStates = await Array.fromAsync(
        this.#readMessages([partition], SIZE_SAMPLE_LIMIT),
        ({ id, state }) => {
          // Only the later messages of a batch have a positive index in their id.
          hasBatches ||= parsePeekCursor(topic.name, id!).index > 0;
          return state;
        },
      ).catch((error) => isUnsupported(error) ? [] : Promise.reject(error));
      const hasReadAll = sampledStates.length > 0 && sampledStates.length < SIZE_SAMPLE_LIMIT;
      // The broker counts a batch as one message. A subscriber that stops after the current backlog
      // (a snapshot) needs that count, because it adds the rest of each batch itself on arrival.
      // Tools set `reportGaps`, and get the number of messages read if that is higher.
      const waitingCount =
        (reportGaps && hasBatches ? Math.max(backlog, sampledStates.length) : backlog) -
        inFlight;
      if (reportGaps && hasBatches && !hasReadAll) this.#warnOfUndercount(topic);
      const delayedInSample = sampledStates.filter((state) => state === "delayed").length;
      const delayed = Math.min(Math.max(delayedInSample, stats?.msgDelayed ?? 0), waitingCount);
      size.delayed += delayed;
      size.ready += waitingCount - delayed;
      if (!hasReadAll && delayed < waitingCount) unknownCounts.add("delayed");
    }
    return reportGaps ? { ...size, unknown: [...unknownCounts] } : size;
  }

  #warnOfUndercount({ name }: Topic): void {
    if (!this.#undercountedTopics.first(name)) return;
    this.#warn(
      `the message count for '${name}' may be too low, because the broker counts a batch as one ` +
        "message",
    );
  }

  /** Reads up to `max` messages of the backlog, without acknowledging any. */
  async *peek(topic: Topic, max: number, after?: PeekCursor): AsyncIterable<Peeked> {
    const warnOfEarlyEnd = (): void =>
      this.#warn(
        `browsing '${topic.name}' stopped before the topic's last entry. Some messages are ` +
          "therefore missing from the result, unless the last entry is only an internal broker " +
          "marker",
      );
    yield* this.#readMessages(await this.#admin.listPartitions(topic), max, after, warnOfEarlyEnd);
  }

  /**
   * Reads the backlog one partition after another, starting after the cursor `from`. `onShort`
   * is called if a partition's reader stops receiving before the last entry.
   */
  async *#readMessages(
    partitions: readonly Topic[],
    max: number,
    from?: PeekCursor,
    onShort?: () => void,
  ): AsyncIterable<Peeked> {
    const setup = { ...this.#readerSetup, onShort };
    let remaining = max;
    for (const [partitionIndex, topic] of partitions.entries()) {
      if (remaining <= 0) return;
      if (from !== undefined && partitionIndex < from.part) continue;
      const after = partitionIndex === from?.part ? from : undefined;
      const stats = await this.#admin.internalStats(topic);
      if (stats === undefined) continue;
      try {
        for await (
          const message of readBacklog({ ...setup, topic, stats, part: partitionIndex, after })
        ) {
          yield message;
          remaining--;
          if (remaining <= 0) return;
        }
      } catch (error) {
        throw inspectionError(topic, error);
      }
    }
  }
}

/** Counts from statistics alone. Unlike `Backlog.size`, it sends no request per partition. */
export async function cheapSize(admin: Admin, topic: Topic): Promise<QueueSize> {
  const partitioned = await admin.partitions(topic) > 0;
  const partitions = await admin.getStats(topic, partitioned);
  if (partitions.length === 0) return { ready: 0, delayed: 0, inFlight: 0, missing: true };
  const allStats = partitions.flatMap((stats) => admin.findSubscription(stats) ?? []);
  const sum = (field: "msgBacklog" | "msgDelayed" | "unackedMessages"): number =>
    allStats.reduce((total, stats) => total + stats[field], 0);
  const backlog = allStats.length > 0
    ? sum("msgBacklog")
    : await admin.countEntries(topic, partitioned);
  const inFlight = sum("unackedMessages");
  const waitingCount = Math.max(0, backlog - inFlight);
  const delayed = Math.min(sum("msgDelayed"), waitingCount);
  const unknownCounts = waitingCount > 0 && allStats.some(mayUndercountInFlight)
    ? ["inFlight" as const]
    : [];
  const limitation =
    "Pulsar counts a batch as one message, and counts a delayed message as ready until the " +
    "broker has read it for a consumer";
  return {
    ready: waitingCount - delayed,
    delayed,
    inFlight,
    unknown: unknownCounts,
    ...(waitingCount > delayed && { limitation }),
  };
}

/** True if in-flight messages may be uncounted: only `Shared` and `Key_Shared` count them. */
function mayUndercountInFlight({ consumers, type }: SubscriptionStats): boolean {
  return consumers.length > 0 && !type?.endsWith("Shared");
}
