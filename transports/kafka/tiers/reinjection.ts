/**
 * The work of a re-injector: one member of the group, any number of queues.
 *
 * @module
 */

import { backOffMs, settledWithin, type TransportWarningCode } from "@bq/core/transport";
import type { IncomingRecord } from "../client.ts";
import type { BrokerConnection, ConnectionContext } from "../connection.ts";
import { connectionError, textOf } from "../errors.ts";
import { Membership } from "../groups/membership.ts";
import type { ReceivedBatch } from "../groups/received.ts";
import { forwardRecord } from "../message.ts";
import type { ResolvedBroker } from "../options.ts";
import { noLeaderText } from "../partitions.ts";
import { MAX_BATCH_BYTES, type Publisher, sizeOf } from "../publisher.ts";
import { retryTopic } from "./tiers.ts";

/** Most records of a partition that are forwarded in one go. */
const MAX_RUN = 200;
/** Wait before a record that could not be written is tried again, in milliseconds. Contract: K14. */
const RETRY_INTERVAL_MS = 1_000;
/** Longest time for the end of what is under way, in milliseconds. */
const DRAIN_TIMEOUT_MS = 10_000;

/** The parts of a re-injection. */
export interface ReinjectionSetup {
  /** The tiers, the group, how a member works. */
  readonly broker: ResolvedBroker;
  /** The queues. */
  readonly queues: readonly string[];
  /** The connection. */
  readonly connection: Pick<BrokerConnection, "client" | "open" | "lost">;
  /** The writer. */
  readonly publisher: Publisher;
  /** Clock, jitter and events. */
  readonly context: ConnectionContext;
}

/**
 * When a record's wait is over: its own time plus the tier's, but never longer from now than the tier
 * and never before now. A record without a time that could be used waits for the whole tier.
 * Contract: K40, K41.
 *
 * @param timestampMs The record's time.
 * @param tierMs The tier's delay, from the configuration.
 * @param nowMs When it was received.
 */
export function dueMs(timestampMs: number, tierMs: number, nowMs: number): number {
  const usable = Number.isFinite(timestampMs) && timestampMs >= 0;
  if (!usable) return nowMs + tierMs;
  return Math.min(Math.max(timestampMs + tierMs, nowMs), nowMs + tierMs);
}

/** Serves the tiers of some queues. */
export class Reinjection {
  readonly #setup: ReinjectionSetup;
  readonly #tiers: ReadonlyMap<string, number>;
  readonly #membership: Membership;
  readonly #working: Set<Promise<void>> = new Set();
  readonly #due: WeakMap<IncomingRecord, number> = new WeakMap();
  #signal: AbortSignal = new AbortController().signal;
  #wake: () => void = () => {};

  /** @param setup Its options and collaborators. */
  constructor(setup: ReinjectionSetup) {
    this.#setup = setup;
    const { broker, queues, connection, context: { clock } } = setup;
    this.#tiers = new Map(
      queues.flatMap((queue) =>
        broker.tiersMs.map((tierMs, index) =>
          [retryTopic(broker.prefix + queue, index + 1), tierMs] as const
        )
      ),
    );
    this.#membership = new Membership({
      doing: `serve the retry tiers of '${queues.join("', '")}'`,
      // Its partitions are paused while a record waits.
      ahead: false,
      clock,
      consumer: (events) =>
        connection.client.consumer({
          ...broker,
          groupId: broker.reinjectGroupId,
          topics: [...this.#tiers.keys()],
          clock,
          events,
        }),
      received: (records) => this.#received(records),
      available: () => this.#start(),
      lost: () => {},
      restarted: (_, message) => this.#warn(message),
      leaderless: (topic, partitions) => this.#warn(noLeaderText(topic, partitions), "noLeader"),
      undecodable: (message) => this.#warn(message, "undecodableBatch"),
      failed: (error) => {
        connection.lost(error);
        this.#wake();
      },
    });
  }

  /**
   * Works until stopped; joins again as often as it has to.
   *
   * @param signal Ends it.
   * @throws {ConnectionError} with `fatal: true` when trying again cannot help.
   */
  async run(signal: AbortSignal): Promise<void> {
    this.#signal = signal;
    const { connection, context } = this.#setup;
    const stop = (): void => this.#wake();
    signal.addEventListener("abort", stop, { once: true });
    try {
      for (let failures = 0; !signal.aborted;) {
        try {
          await connection.open(signal);
          await this.#membership.join(signal);
          failures = 0;
          await this.#untilWoken();
          if (!signal.aborted) {
            throw this.#membership.failure ?? new Error("the consumer has ended");
          }
        } catch (error) {
          if (signal.aborted) break;
          const cause = connectionError("serve the retry tiers", error);
          if (cause.fatal) throw cause;
          this.#warn(cause.message);
          await context.clock.sleep(backOffMs(++failures, context.random()), signal);
        }
      }
    } finally {
      signal.removeEventListener("abort", stop);
      await this.#end();
    }
  }

  /** Drains the pending writes and leaves the group, within a time-out. */
  async #end(): Promise<void> {
    const end = async (): Promise<void> => {
      await Promise.all([...this.#working]);
      await this.#membership.leave().catch(() => {});
    };
    this.#membership.receiving.close();
    await settledWithin(end(), DRAIN_TIMEOUT_MS, this.#setup.context.clock);
    this.#membership.end();
  }

  async #untilWoken(): Promise<void> {
    if (this.#signal.aborted || !this.#membership.joined) return;
    await new Promise<void>((resolve) => this.#wake = resolve);
  }

  #start(): void {
    for (const received of this.#membership.receiving.take(Infinity)) {
      const work = this.#forward(received).finally(() => this.#working.delete(work));
      this.#working.add(work);
    }
  }

  /**
   * Waits, writes, commits. A write that failed is tried again from its record on, one record at a
   * time, so that nothing overtakes and nothing is written again. Contract: K44.
   */
  async #forward(received: ReceivedBatch): Promise<void> {
    const { clock } = this.#setup.context;
    const first = received.records[0]!;
    await clock.sleep((this.#due.get(first) ?? 0) - clock.now(), this.#signal);
    this.#extend(received);
    let written = 0;
    let committed = 0;
    let together = true;
    while (!this.#signal.aborted && !received.lost) {
      try {
        if (written === committed) {
          const end = together ? received.records.length : written + 1;
          await this.#write(received.records.slice(written, end));
          written = end;
        }
        await this.#membership.commit(received, written);
        committed = written;
        if (committed === received.records.length) return this.#membership.receiving.done(received);
      } catch (error) {
        // What was written and not committed is committed, and not written again.
        if (written === committed) together = false;
        const { topic, partition, offset } = received.records[committed]!;
        const place = `offset ${offset} of partition ${partition} of '${topic}'`;
        this.#warn(`${place} stays and is tried again: ${textOf(error)}`);
        await clock.sleep(RETRY_INTERVAL_MS, this.#signal);
      }
    }
  }

  /** Adds what is due and goes to the same topic, as much as one request carries. */
  #extend(received: ReceivedBatch): void {
    const { clock } = this.#setup.context;
    const [first] = received.records;
    const target = forwardRecord(first!, 0).topic;
    let bytes = sizeOf(first!);
    this.#membership.receiving.extend(received, MAX_RUN, (record) => {
      const due = this.#due.get(record) ?? 0;
      if (due > clock.now() || forwardRecord(record, 0).topic !== target) return false;
      bytes += sizeOf(record);
      return bytes <= MAX_BATCH_BYTES;
    });
  }

  async #write(records: readonly IncomingRecord[]): Promise<void> {
    const { context: { clock }, publisher } = this.#setup;
    const nowMs = clock.now();
    await publisher.writeTogether(records.map((record) => forwardRecord(record, nowMs)));
  }

  #warn(message: string, code: TransportWarningCode = "reinject"): void {
    this.#setup.context.emit({ type: "warning", code, message });
  }

  #received(records: readonly IncomingRecord[]): void {
    const nowMs = this.#setup.context.clock.now();
    for (const record of records) {
      const tierMs = this.#tiers.get(record.topic) ?? 0;
      this.#due.set(record, dueMs(record.timestampMs, tierMs, nowMs));
    }
  }
}
