/**
 * The Kafka publisher writes one batch of a topic at a time, and everything that comes meanwhile is the
 * next batch. So the order is kept, and under load a request carries many records.
 *
 * @module
 */

import {
  BabelQueueError,
  type Clock,
  closedError,
  failedOutcome,
  type PublishOutcome,
  systemClock,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import type { KafkaClient, OutgoingRecord, WriteOptions } from "./client.ts";
import {
  isAboutARecord,
  isLeaderLost,
  isNoLeader,
  isRefused,
  isTooLarge,
  PartialWriteError,
  textOf,
} from "./errors.ts";

/** Most records of one batch. */
const MAX_BATCH = 500;
/** Most bytes of one batch; a broker refuses more than about a million for a partition. */
export const MAX_BATCH_BYTES: number = 900_000;
/** Cost of a record beside its bytes. */
const RECORD_BYTES = 80;
/** Wait of a record for a leader of its partition, in milliseconds. */
const LEADER_TIMEOUT_MS = 10_000;
/** Interval between the tries meanwhile, in milliseconds. */
const LEADER_INTERVAL_MS = 500;

/** Records that are written together. */
interface Waiting {
  readonly records: readonly OutgoingRecord[];
  readonly written: PromiseWithResolvers<void>;
  /** True when its first refusal is the caller's to deal with. */
  readonly together: boolean;
  /** True when it continues a received record, which its producer may have compressed to fit. */
  readonly continues: boolean;
  /** When it began to wait for a leader. */
  leaderlessAtMs?: number;
  sent: boolean;
  /** True when an earlier try lost its leader: no later error proves that it is not written. */
  mayBeWritten?: true;
  /** True when its publisher waits no longer. */
  over: boolean;
}

/** A write that was cancelled; `sent` says whether it was under way. */
export class CancelledError extends Error {
  /** True when it was under way. */
  readonly sent: boolean;

  /** @param sent True when it was sent. */
  constructor(sent: boolean) {
    super(sent ? "no answer came in time" : "it was called off before it was sent");
    this.sent = sent;
  }
}

/** A write failed, but an earlier try of it may have succeeded. */
class UncertainWriteError extends Error {}

/** The writes of a transport. */
export class Publisher {
  readonly #client: KafkaClient;
  readonly #clock: Clock;
  readonly #options: WriteOptions;
  readonly #topics: Map<string, Waiting[]> = new Map();
  /** Records without a leader, and what came behind them: in order, by topic and key. */
  readonly #leaderless: Map<string, Waiting[]> = new Map();
  readonly #over: AbortController = new AbortController();
  readonly #running: Set<Promise<void>> = new Set();
  #ended: Error | undefined;

  /**
   * @param client The client.
   * @param clock The clock.
   * @param options Options of every write.
   */
  constructor(client: KafkaClient, clock: Clock = systemClock, options: WriteOptions = {}) {
    this.#client = client;
    this.#clock = clock;
    this.#options = options;
  }

  /**
   * Writes records of one topic, in order.
   *
   * @param records The records.
   * @param signal Cancels the unsent records, and waits no longer for the rest.
   * @param continues True for copies of received records: one that is too large is compressed.
   * @returns One promise a record.
   */
  write(
    records: readonly OutgoingRecord[],
    signal?: AbortSignal,
    continues: boolean = false,
  ): Promise<void>[] {
    const all = records.map((record) => newWaiting([record], false, continues));
    const promises = all.map(({ written }) => written.promise);
    if (this.#ended !== undefined || signal?.aborted) {
      const error = this.#ended ?? new CancelledError(false);
      for (const { written } of all) written.reject(error);
      return promises;
    }
    for (const waiting of all) this.#add(waiting);
    if (signal === undefined) return promises;
    const cancel = (): void => {
      for (const waiting of all) this.#cancel(waiting);
    };
    signal.addEventListener("abort", cancel, { once: true });
    let open = promises.length;
    const settled = (): void => {
      if (--open === 0) signal.removeEventListener("abort", cancel);
    };
    for (const promise of promises) promise.then(settled, settled);
    return promises;
  }

  /**
   * Writes copies of received records to one topic in one request, and never some of them alone: after a refusal, what
   * comes next is the caller's to say.
   *
   * @param records The records.
   */
  async writeTogether(records: readonly OutgoingRecord[]): Promise<void> {
    if (this.#ended !== undefined) throw this.#ended;
    const waiting = newWaiting(records, true, true);
    this.#add(waiting);
    await waiting.written.promise;
  }

  /** Waits for what is under way. */
  async drained(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running);
  }

  /** Refuses everything from now on, and what waits. */
  end(): void {
    this.#ended = closedError("write to Kafka", "the transport is closed");
    this.#over.abort();
    for (const queue of [...this.#topics.values(), ...this.#leaderless.values()]) {
      for (const waiting of queue.splice(0)) fail(waiting, this.#ended);
    }
  }

  #add(waiting: Waiting): void {
    if (this.#leaderless.size > 0) {
      // Behind those that it may not overtake.
      const before = this.#leaderless.get(partitionKeyOf(waiting));
      if (before !== undefined) return void before.push(waiting);
    }
    const topic = topicOf(waiting);
    const queue = this.#topics.get(topic);
    if (queue !== undefined) return void queue.push(waiting);
    const started = [waiting];
    this.#topics.set(topic, started);
    const run = this.#run(topic, started).finally(() => this.#running.delete(run));
    this.#running.add(run);
  }

  #cancel(waiting: Waiting): void {
    waiting.over = true;
    for (
      const queue of [
        this.#topics.get(topicOf(waiting)),
        this.#leaderless.get(partitionKeyOf(waiting)),
      ]
    ) {
      if (queue?.includes(waiting)) queue.splice(queue.indexOf(waiting), 1);
    }
    fail(waiting, new CancelledError(waiting.sent || waiting.mayBeWritten === true));
  }

  async #run(topic: string, queue: Waiting[]): Promise<void> {
    // Publishes of one tick share a request. "produce, 100 calls at a time" of bench/kafka.bench.ts sends
    // 10 requests for 1,000 messages with this wait, and 20 without it.
    await Promise.resolve();
    while (queue.length > 0) await this.#send(nextBatch(queue));
    this.#topics.delete(topic);
  }

  async #send(batch: readonly Waiting[], options: WriteOptions = this.#options): Promise<void> {
    if (batch.length === 0) return;
    if (this.#ended !== undefined) {
      for (const waiting of batch) fail(waiting, this.#ended);
      return;
    }
    for (const waiting of batch) waiting.sent = true;
    try {
      await this.#client.send(batch.flatMap(({ records }) => records), options);
      for (const { written } of batch) written.resolve();
    } catch (error) {
      const left = error instanceof PartialWriteError ? error.left : undefined;
      const failed = new Map<Waiting, unknown>();
      for (const waiting of batch) {
        const which = left === undefined ? undefined : waiting.records.find((one) => left.has(one));
        if (left === undefined) failed.set(waiting, error);
        else if (which === undefined) waiting.written.resolve();
        else failed.set(waiting, left.get(which));
      }
      const leaderless: Waiting[] = [];
      for (const [waiting, cause] of failed) {
        if (waiting.over) continue;
        if (!waiting.together && isLeaderLost(cause)) waiting.mayBeWritten = true;
        // One record may be the reason that all were refused.
        if (batch.length > 1 && isAboutARecord(cause)) await this.#send([waiting]);
        else if (waiting.continues && !options.compression && isTooLarge(cause)) {
          await this.#send([waiting], { compression: "gzip" });
        } else if (isNoLeader(cause) && this.#mayWait(waiting)) leaderless.push(waiting);
        else fail(waiting, cause);
      }
      this.#waitForLeaders(leaderless);
    }
  }

  /** Returns true when a record may wait for a leader any longer. */
  #mayWait(waiting: Waiting): boolean {
    if (this.#ended !== undefined || waiting.together) return false;
    const nowMs = this.#clock.elapsed();
    waiting.leaderlessAtMs ??= nowMs;
    return nowMs - waiting.leaderlessAtMs < LEADER_TIMEOUT_MS;
  }

  /** Records wait for a leader beside those that have one, with everything behind them. */
  #waitForLeaders(records: readonly Waiting[]): void {
    for (const [name, first] of Map.groupBy(records, partitionKeyOf)) {
      for (const waiting of first) waiting.sent = false;
      const waitingHere = this.#leaderless.get(name);
      if (waitingHere !== undefined) {
        waitingHere.unshift(...first);
        continue;
      }
      const queue = this.#topics.get(topicOf(first[0]!)) ?? [];
      const behind = queue.filter((waiting) => partitionKeyOf(waiting) === name);
      for (const waiting of behind) queue.splice(queue.indexOf(waiting), 1);
      const started = [...first, ...behind];
      this.#leaderless.set(name, started);
      const run = this.#runLeaderless(name, started).finally(() => this.#running.delete(run));
      this.#running.add(run);
    }
  }

  async #runLeaderless(name: string, waitingHere: Waiting[]): Promise<void> {
    while (waitingHere.length > 0) {
      // Records that only stood behind the failed ones follow at once.
      if (waitingHere[0]!.leaderlessAtMs !== undefined) {
        await this.#clock.sleep(LEADER_INTERVAL_MS, this.#over.signal);
      }
      await this.#send(nextBatch(waitingHere));
    }
    this.#leaderless.delete(name);
  }
}

function newWaiting(
  records: readonly OutgoingRecord[],
  together: boolean,
  continues: boolean,
): Waiting {
  return {
    records,
    written: Promise.withResolvers(),
    together,
    continues,
    sent: false,
    over: false,
  };
}

function fail({ written, mayBeWritten }: Waiting, cause: unknown): void {
  written.reject(mayBeWritten ? new UncertainWriteError(textOf(cause), { cause }) : cause);
}

function topicOf({ records }: Waiting): string {
  return records[0]!.topic;
}

/** Records of one key never overtake each other; those without one have no order. */
function partitionKeyOf({ records }: Waiting): string {
  const { topic, key } = records[0]!;
  return key === null ? topic : `${topic} ${key.join(",")}`;
}

function nextBatch(queue: Waiting[]): Waiting[] {
  let count = 0;
  let bytes = 0;
  let units = 0;
  for (const { records } of queue) {
    bytes += records.reduce((sum, record) => sum + sizeOf(record), 0);
    count += records.length;
    if (units > 0 && (bytes > MAX_BATCH_BYTES || count > MAX_BATCH)) break;
    units++;
  }
  return queue.splice(0, units);
}

/** About how many bytes a record takes on the way. */
export function sizeOf({ value, key, headers }: OutgoingRecord): number {
  const sides = headers.reduce(
    (sum, [name, text]) => sum + 2 * name.length + (text?.length ?? 0),
    0,
  );
  return RECORD_BYTES + (value?.length ?? 0) + (key?.length ?? 0) + sides;
}

/** The outcome of a publish that was written. */
export const CONFIRMED: PublishOutcome = Object.freeze({ status: "confirmed" });

/** The outcome of a publish that failed: not written, or unknown. */
export function outcomeOf(queue: string, record: OutgoingRecord, error: unknown): PublishOutcome {
  const { topic } = record;
  const cancelled = error instanceof CancelledError ? error : undefined;
  const nothing = cancelled !== undefined ? !cancelled.sent : isRefused(error);
  const doing = `publish to '${queue}'${topic === queue ? "" : `, topic '${topic}'`}`;
  if (error instanceof UncertainWriteError) return uncertainOutcome(doing, error, textOf(error));
  if (isTooLarge(error)) {
    const why = `its value has ${record.value?.length ?? 0} bytes, more than the broker ` +
      `takes: 'max.message.bytes' of topic '${topic}', by default 1048588 for a batch with its headers`;
    return tooLargeOutcome(doing, why, error);
  }
  if (error instanceof BabelQueueError) {
    const text = `Cannot ${doing}: ${textOf(error)}`;
    return { status: "failed", error: new BabelQueueError(error.code, text, { cause: error }) };
  }
  return (nothing ? failedOutcome : uncertainOutcome)(doing, error, textOf(error));
}
