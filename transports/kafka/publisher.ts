/**
 * Publishes records to Kafka, in order.
 *
 * A `PublishWindow` groups the writes into batches, and _ends_ each write with one outcome by its
 * deadline: confirmed, failed (not stored) or uncertain (perhaps stored). One batch of a topic is
 * in flight at a time, and what comes meanwhile forms the next. So the order is kept, and under
 * load a request carries many records.
 *
 * A partition without a leader must not block its whole topic. So its writes are _deferred_: they
 * move to an in-memory _retry queue_ for their topic and key. Later writes of that key line up
 * behind them, while other keys go on.
 *
 * Besides the transport, the _re-injector_ publishes here. It moves delayed records from the retry
 * topics back to their work topic when they are due.
 *
 * @module
 */

import {
  BabelQueueError,
  Batcher,
  type BatchLimits,
  type Clock,
  failedOutcome,
  firstOf,
  type PendingPublish,
  type PublishOutcome,
  PublishWindow,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import type { KafkaClient, OutgoingRecord, WriteOptions } from "./client.ts";
import {
  connectionError,
  CREATE_TOPIC_ADVICE,
  isAboutARecord,
  isNoLeader,
  isProducerStartFailure,
  isTooLarge,
  isUnknownTopic,
  mayBeWrittenDespite,
  missingAclAdvice,
  PartialWriteError,
  provesNothingWritten,
  textOf,
} from "./errors.ts";

/** A broker refuses more than about a million bytes for a partition. */
export const MAX_BATCH_BYTES: number = 900_000;
const LIMITS: BatchLimits = { maxItems: 500, maxBytes: MAX_BATCH_BYTES, maxOpen: 1 };
/** An estimate of what the protocol adds to each record. */
const RECORD_OVERHEAD_BYTES = 80;
/** Wait of a record for a leader of its partition, in milliseconds. */
const LEADER_TIMEOUT_MS = 10_000;
/** Interval between the tries meanwhile, in milliseconds. */
const LEADER_RETRY_MS = 500;

const CONFIRMED: PublishOutcome = Object.freeze({ status: "confirmed" });

/** Records of one topic that have one outcome. Only the re-injector writes more than one at a time. */
interface Write {
  readonly queue: string;
  readonly records: readonly OutgoingRecord[];
  /**
   * True for a copy of a received record, such as a retry. The original may have fitted the
   * broker's limit only because it was compressed, so a copy that is too large is tried with gzip.
   */
  readonly isCopy: boolean;
  /** When it stops waiting for a leader. Set when the wait begins; -Infinity forbids a wait. */
  leaderUntilMs?: number;
  /** True when an earlier try may have been stored. No later error proves that it is not written. */
  mayBeWritten?: boolean;
}

type Pending = PendingPublish<Write>;

/** The writes of a transport or a re-injector. */
export class Publisher {
  readonly #client: KafkaClient;
  readonly #clock: Clock;
  readonly #options: WriteOptions;
  readonly #ended: AbortController = new AbortController();
  readonly #window: PublishWindow<Write>;
  /** The deferred writes, by `orderingKeyOf`. Each `Batcher` sends one batch at a time. */
  readonly #retryQueues: Map<string, Batcher<Pending>> = new Map();

  constructor(client: KafkaClient, clock: Clock, options: WriteOptions) {
    this.#client = client;
    this.#clock = clock;
    this.#options = options;
    this.#window = new PublishWindow<Write>({
      closed: this.#ended.signal,
      limits: LIMITS,
      bytesOf,
      // Each _lane_ has its own batches. A queue needs several, because it also has retry topics.
      laneOf: ({ records }) => records[0]!.topic,
      // When a write is not confirmed, the unsent ones of the same `publish` call, topic and key
      // fail, so that they do not overtake it. Records without a key have no such order.
      unitOf: (write) => write.records[0]!.key === null ? undefined : orderingKeyOf(write),
      send: (_, batch) => this.#send(batch),
    });
  }

  /**
   * Writes records in order, each with an outcome of its own.
   *
   * @param isCopy True for copies of received records. One that is too large is compressed.
   */
  publish(
    queue: string,
    records: readonly OutgoingRecord[],
    signal: AbortSignal | undefined,
    isCopy: boolean,
  ): Promise<readonly PublishOutcome[]> {
    const writes = records.map((record) => ({ queue, records: [record], isCopy }));
    return this.#window.publish(queue, writes, signal);
  }

  /** Writes copies of received records to one topic in one request. The caller tries again after a failure. */
  async writeTogether(records: readonly OutgoingRecord[]): Promise<void> {
    const queue = records[0]!.topic;
    const write = { queue, records, isCopy: true, leaderUntilMs: -Infinity };
    const [outcome] = await this.#window.publish(queue, [write]);
    if (outcome!.status !== "confirmed") throw outcome!.error;
  }

  /** Waits for the open publishes until `signal` aborts, and ends what is left. */
  async close(signal: AbortSignal): Promise<void> {
    await firstOf(this.#window.drained(), signal, () => {});
    this.#ended.abort();
  }

  async #send(batch: readonly Pending[]): Promise<void> {
    const sendable = this.#retryQueues.size === 0 ? batch : batch.filter((pending) => {
      const isBehind = this.#retryQueues.has(orderingKeyOf(pending.message));
      if (isBehind) this.#defer(pending);
      return !isBehind;
    });
    for (const pending of await this.#write(sendable)) this.#defer(pending);
  }

  /** Sends one request and ends its writes. Returns those that must wait for a leader instead. */
  async #write(given: readonly Pending[], options = this.#options): Promise<Pending[]> {
    const batch = given.filter(({ ended }) => !ended);
    if (batch.length === 0) return [];
    for (const pending of batch) pending.sent = true;
    const failed = new Map<Pending, unknown>();
    const startMs = this.#clock.elapsed();
    try {
      await this.#client.send(batch.flatMap(({ message }) => message.records), options);
    } catch (error) {
      // A partial failure lists its records, each with a cause. Any other error concerns them all.
      const unwritten = error instanceof PartialWriteError ? error.left : undefined;
      for (const pending of batch) {
        const record = pending.message.records.find((one) => unwritten?.has(one) ?? true);
        if (record !== undefined) failed.set(pending, unwritten?.get(record) ?? error);
      }
    }
    for (const pending of batch) if (!failed.has(pending)) pending.end(CONFIRMED);
    const leaderless: Pending[] = [];
    for (const [pending, cause] of failed) {
      const write = pending.message;
      write.mayBeWritten ||= mayBeWrittenDespite(cause);
      // Before its first write, the client asks an arbitrary broker for a producer id. If that one
      // is down, a later try may reach another, so the write waits as it would for a leader.
      const hasNoProducerYet = isProducerStartFailure(cause) &&
        !connectionError("write", cause).fatal;
      if (hasNoProducerYet) write.leaderUntilMs ??= startMs + LEADER_TIMEOUT_MS;
      const mayWait = hasNoProducerYet || isNoLeader(cause);
      if (batch.length > 1 && isAboutARecord(cause)) {
        // One bad record makes the broker refuse its whole batch, so try each write by itself.
        leaderless.push(...await this.#write([pending]));
      } else if (write.isCopy && !options.compression && isTooLarge(cause)) {
        leaderless.push(...await this.#write([pending], { compression: "gzip" }));
      } else if (mayWait && this.#clock.elapsed() < this.#ensureLeaderDeadline(write)) {
        // If the caller's deadline passes during the wait, `sent` makes the outcome uncertain.
        pending.sent = write.mayBeWritten;
        pending.error = cause;
        leaderless.push(pending);
      } else {
        const outcome = outcomeOf(write.queue, write.records[0]!, cause, write.mayBeWritten);
        // A record that can never be written does not fail the later ones of its key.
        const failsAlone = isAboutARecord(cause);
        pending.end(outcome, failsAlone);
      }
    }
    return leaderless;
  }

  #ensureLeaderDeadline(write: Write): number {
    return write.leaderUntilMs ??= this.#clock.elapsed() + LEADER_TIMEOUT_MS;
  }

  /** Moves a write out of the batches of its topic, into the retry queue of its key. */
  #defer(pending: Pending): void {
    const name = orderingKeyOf(pending.message);
    const retryQueue = this.#retryQueues.get(name) ?? new Batcher<Pending>({
      ...LIMITS,
      bytesOf: ({ message }) => bytesOf(message),
      send: (batch) => this.#retryUntilEnded(batch),
      onIdle: () => this.#retryQueues.delete(name),
    });
    this.#retryQueues.set(name, retryQueue);
    this.#ensureLeaderDeadline(pending.message);
    // Tells the window to leave this write open when `#send` returns, and to send the next batch.
    pending.deferred = true;
    retryQueue.add(pending);
  }

  async #retryUntilEnded(batch: readonly Pending[]): Promise<void> {
    for (let left = batch; left.length > 0; left = await this.#write(left)) {
      // A write without an error was only queued behind failed ones, so it needs no pause.
      if (left[0]!.error === undefined) continue;
      await this.#clock.sleep(LEADER_RETRY_MS, this.#ended.signal);
    }
  }
}

/** Joins a write's topic and the bytes of its key, if it has one, into a string. */
function orderingKeyOf({ records }: Write): string {
  const { topic, key } = records[0]!;
  return key === null ? topic : `${topic} ${key.join(",")}`;
}

function bytesOf({ records }: Write): number {
  return records.reduce((sum, record) => sum + sizeOf(record), 0);
}

/**
 * Estimates a record's bytes on the wire. The name of a header is a string that is not encoded yet,
 * so it counts as two bytes a character.
 */
export function sizeOf({ value, key, headers }: OutgoingRecord): number {
  const headerBytes = headers.reduce(
    (sum, [name, text]) => sum + 2 * name.length + (text?.length ?? 0),
    0,
  );
  return RECORD_OVERHEAD_BYTES + (value?.length ?? 0) + (key?.length ?? 0) + headerBytes;
}

/** The outcome of a write that the client has rejected. */
export function outcomeOf(
  queue: string,
  record: OutgoingRecord,
  error: unknown,
  mayBeWritten: boolean = false,
): PublishOutcome {
  const { topic } = record;
  const doing = `publish to '${queue}'${topic === queue ? "" : `, topic '${topic}'`}`;
  if (mayBeWritten) return uncertainOutcome(doing, error, textOf(error));
  if (isTooLarge(error)) {
    const why = `its value has ${record.value?.length ?? 0} bytes, more than the broker ` +
      `takes: 'max.message.bytes' of topic '${topic}', by default 1048588 for a batch with its headers`;
    return tooLargeOutcome(doing, why, error);
  }
  if (error instanceof BabelQueueError) {
    const text = `Cannot ${doing}: ${textOf(error)}`;
    return { status: "failed", error: new BabelQueueError(error.code, text, { cause: error }) };
  }
  if (isUnknownTopic(error)) {
    return failedOutcome(
      doing,
      error,
      `the topic '${topic}' does not exist; ${CREATE_TOPIC_ADVICE}`,
    );
  }
  const aclAdvice = missingAclAdvice(error, topic);
  const why = aclAdvice === undefined ? textOf(error) : `${textOf(error)}; ${aclAdvice}`;
  return (provesNothingWritten(error) ? failedOutcome : uncertainOutcome)(doing, error, why);
}
