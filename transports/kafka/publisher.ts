/**
 * Publishes records to Kafka in order, for the transport and for the _re-injector_, which moves
 * delayed records from the retry topics back to their queue when they are due.
 *
 * A `PublishWindow` groups writes into batches, and _ends_ each write, that is, gives it its final
 * outcome by its deadline: confirmed, failed (not stored) or uncertain (possibly stored). Each
 * topic has one batch in flight at a time, and the writes that arrive meanwhile form the next
 * batch. This preserves their order, and under load it lets one request carry many records.
 *
 * A partition without a leader must not block its whole topic. So its writes are _deferred_: they
 * move to an in-memory _retry queue_ for their topic and key. Later writes with that key join the
 * same queue, while writes with other keys proceed.
 *
 * @module
 */

import {
  BabelQueueError,
  Batcher,
  type BatchLimits,
  type Clock,
  failedOutcome,
  markRefusal,
  type PendingPublish,
  type PublishOutcome,
  PublishWindow,
  raceAbort,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import type { KafkaClient, OutgoingRecord, WriteOptions } from "./client.ts";
import {
  brokerSettingAdvice,
  CREATE_TOPIC_ADVICE,
  isBadRecord,
  isNoLeader,
  isProducerStartFailure,
  isTooLarge,
  isUnknownTopic,
  mayBeWrittenDespite,
  missingAclAdvice,
  PartialWriteError,
  provesNothingWritten,
  textOf,
  toConnectionError,
} from "./errors.ts";

/** By default, a broker refuses a batch of more than about a million bytes for one partition. */
export const MAX_BATCH_BYTES: number = 900_000;
/** `maxOpen: 1` allows only one batch in flight, which keeps the writes in order. */
const BATCH_LIMITS: BatchLimits = { maxItems: 500, maxBytes: MAX_BATCH_BYTES, maxOpen: 1 };
/** An estimate of what the protocol adds to each record. */
const RECORD_OVERHEAD_BYTES = 80;
/**
 * How long a write is retried while its partition has no leader. The publish then fails, even if
 * its `timeoutMs` is longer.
 */
const LEADER_TIMEOUT_MS = 10_000;
const LEADER_RETRY_INTERVAL_MS = 500;

/**
 * A larger copy is compressed without a first try. A broker does not refuse a request above its
 * `socket.request.max.bytes`, but cuts the connection, and the client then encodes it again and again.
 */
const MAX_UNCOMPRESSED_COPY_BYTES = 16 * 2 ** 20;

const GZIP: WriteOptions = { compression: "gzip" };

const CONFIRMED: PublishOutcome = Object.freeze({ status: "confirmed" });

/** Records for one topic that share one outcome. Only the re-injector puts several in a write. */
interface Write {
  readonly queue: string;
  /** Never empty. After a partial failure, only the unconfirmed records remain. */
  records: readonly OutgoingRecord[];
  /**
   * True for a copy of a received record, such as a retry. The original may have fit within the
   * broker's size limit only because it was compressed, so an oversized copy is retried with gzip.
   */
  readonly isCopy: boolean;
  /**
   * The time, by `Clock.elapsed`, at which the write stops waiting for its partition to get a
   * leader. It is set when the wait begins. `-Infinity` makes the write fail without waiting.
   */
  leaderUntilMs?: number;
  /** True if an earlier attempt may have been stored. Any later failure is then uncertain. */
  mayBeWritten?: boolean;
}

/** A `Write`, in the field `message`, with the state that the window tracks until it ends. */
type PendingWrite = PendingPublish<Write>;

/** Batches and sends the writes of one transport or one standalone re-injector. */
export class Publisher {
  readonly #client: KafkaClient;
  readonly #clock: Clock;
  readonly #writeOptions: WriteOptions;
  readonly #closeController: AbortController = new AbortController();
  readonly #window: PublishWindow<Write>;
  /** The deferred writes, by `toOrderingKey`. Each `Batcher` sends one batch at a time. */
  readonly #retryQueues: Map<string, Batcher<PendingWrite>> = new Map();

  constructor(client: KafkaClient, clock: Clock, options: WriteOptions) {
    this.#client = client;
    this.#clock = clock;
    this.#writeOptions = options;
    this.#window = new PublishWindow<Write>({
      closed: this.#closeController.signal,
      limits: BATCH_LIMITS,
      bytesOf: estimateWriteBytes,
      // Batch by topic, not by queue, because a queue's records also go to its retry topics.
      laneOf: ({ records }) => records[0]!.topic,
      // If a write is not confirmed, the unsent writes of the same `publish` call, topic and key
      // fail too, so that they cannot overtake it. Records without a key are not ordered this way.
      unitOf: (write) => write.records[0]!.key === null ? undefined : toOrderingKey(write),
      send: (_, batch) => this.#sendOrDefer(batch),
    });
  }

  /**
   * Writes records in order, and returns an outcome for each record. Set `isCopy` for copies of
   * received records, so that they are compressed if they are too large.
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

  /**
   * Writes copies of received records to one topic in a single request, and throws unless all are
   * confirmed. It does not wait for a missing leader, because the re-injector retries by itself.
   *
   * @param onConfirmed Called before it throws, with the index of each record that the broker has
   *   confirmed nevertheless, as when only one partition has lost its leader.
   */
  async writeTogether(
    records: readonly OutgoingRecord[],
    onConfirmed: (index: number) => void,
  ): Promise<void> {
    const queue = records[0]!.topic;
    const write = { queue, records, isCopy: true, leaderUntilMs: -Infinity };
    const [outcome] = await this.#window.publish(queue, [write]);
    if (outcome!.status === "confirmed") return;
    const unconfirmed = new Set(write.records);
    for (const [index, record] of records.entries()) {
      if (!unconfirmed.has(record)) onConfirmed(index);
    }
    throw outcome!.error;
  }

  /** Waits for the pending publishes until `signal` aborts, and then ends any that remain. */
  async close(signal: AbortSignal): Promise<void> {
    await raceAbort(this.#window.drained(), signal, () => {});
    this.#closeController.abort();
  }

  /**
   * Sends a topic's batch, and defers the writes that must wait for a leader. A write whose key
   * already has a retry queue is deferred unsent, so that it cannot overtake the writes there.
   */
  async #sendOrDefer(batch: readonly PendingWrite[]): Promise<void> {
    const writesToSend = this.#retryQueues.size === 0 ? batch : batch.filter((pending) => {
      const hasRetryQueue = this.#retryQueues.has(toOrderingKey(pending.message));
      if (hasRetryQueue) this.#defer(pending);
      return !hasRetryQueue;
    });
    for (const pending of await this.#attemptWrites(writesToSend)) this.#defer(pending);
  }

  /**
   * Sends writes in one request, and ends each with its outcome. A refused write is resent alone or
   * compressed if that may help. Returns the writes that stay pending to wait for a leader.
   */
  async #attemptWrites(
    writes: readonly PendingWrite[],
    options = this.#firstOptionsFor(writes),
  ): Promise<PendingWrite[]> {
    const batch = writes.filter(({ ended }) => !ended);
    if (batch.length === 0) return [];
    for (const pending of batch) pending.sent = true;
    const errorByWrite = new Map<PendingWrite, unknown>();
    const startMs = this.#clock.elapsed();
    try {
      await this.#client.send(batch.flatMap(({ message }) => message.records), options);
    } catch (error) {
      // A partial failure lists the unwritten records, each with its own cause. Any other error
      // applies to every record.
      const errorByRecord = error instanceof PartialWriteError ? error.left : undefined;
      for (const pending of batch) {
        const failedRecords = pending.message.records.filter((record) =>
          errorByRecord?.has(record) ?? true
        );
        if (failedRecords.length === 0) continue;
        pending.message.records = failedRecords;
        errorByWrite.set(pending, errorByRecord?.get(failedRecords[0]!) ?? error);
      }
    }
    for (const pending of batch) if (!errorByWrite.has(pending)) pending.end(CONFIRMED);
    const writesAwaitingLeader: PendingWrite[] = [];
    for (const [pending, cause] of errorByWrite) {
      const write = pending.message;
      write.mayBeWritten ||= mayBeWrittenDespite(cause);
      // Before its first write, the client requests a producer id from an arbitrary broker. If that
      // broker is down, a later attempt may reach another, so wait as for a missing leader.
      const hasNoProducerYet = isProducerStartFailure(cause) &&
        !toConnectionError("write", cause).fatal;
      if (hasNoProducerYet) write.leaderUntilMs ??= startMs + LEADER_TIMEOUT_MS;
      const canWaitingHelp = hasNoProducerYet || isNoLeader(cause);
      if (canWaitingHelp) markRefusal(cause, "later");
      if (batch.length > 1 && isBadRecord(cause)) {
        // One bad record makes the broker refuse its whole batch, so try each write by itself.
        writesAwaitingLeader.push(...await this.#attemptWrites([pending]));
      } else if (write.isCopy && !options.compression && isTooLarge(cause)) {
        writesAwaitingLeader.push(...await this.#attemptWrites([pending], GZIP));
      } else if (canWaitingHelp && this.#clock.elapsed() < this.#ensureLeaderDeadline(write)) {
        // The publish may time out during the wait. `sent` then decides its outcome: uncertain if
        // true, and failed if false.
        pending.sent = write.mayBeWritten;
        pending.error = cause;
        writesAwaitingLeader.push(pending);
      } else {
        const outcome = toPublishOutcome(write.queue, write.records[0]!, cause, write.mayBeWritten);
        // A record that can never be written must not fail the later records with the same key.
        const sparesLaterWrites = isBadRecord(cause);
        pending.end(outcome, sparesLaterWrites);
      }
    }
    return writesAwaitingLeader;
  }

  #firstOptionsFor(writes: readonly PendingWrite[]): WriteOptions {
    const hasHugeCopy = writes.some(({ message }) =>
      message.isCopy && estimateWriteBytes(message) > MAX_UNCOMPRESSED_COPY_BYTES
    );
    return hasHugeCopy && !this.#writeOptions.compression ? GZIP : this.#writeOptions;
  }

  /** Returns the write's deadline for finding a leader. The first call sets the deadline. */
  #ensureLeaderDeadline(write: Write): number {
    return write.leaderUntilMs ??= this.#clock.elapsed() + LEADER_TIMEOUT_MS;
  }

  /** Moves a write out of the batches of its topic, into the retry queue of its key. */
  #defer(pending: PendingWrite): void {
    const orderingKey = toOrderingKey(pending.message);
    const retryQueue = this.#retryQueues.get(orderingKey) ?? new Batcher<PendingWrite>({
      ...BATCH_LIMITS,
      bytesOf: ({ message }) => estimateWriteBytes(message),
      send: (batch) => this.#retryUntilEnded(batch),
      onIdle: () => this.#retryQueues.delete(orderingKey),
    });
    this.#retryQueues.set(orderingKey, retryQueue);
    this.#ensureLeaderDeadline(pending.message);
    // Tells the window that this write stays pending, and must not hold up the topic's next batch.
    pending.deferred = true;
    retryQueue.add(pending);
  }

  async #retryUntilEnded(batch: readonly PendingWrite[]): Promise<void> {
    for (
      let remaining = batch;
      remaining.length > 0;
      remaining = await this.#attemptWrites(remaining)
    ) {
      // A write without an error was deferred only to keep its order, so send it without a pause.
      if (remaining[0]!.error === undefined) continue;
      await this.#clock.sleep(LEADER_RETRY_INTERVAL_MS, this.#closeController.signal);
    }
  }
}

/** Joins a write's topic and the bytes of its key, if it has one, into a string. */
function toOrderingKey({ records }: Write): string {
  const { topic, key } = records[0]!;
  return key === null ? topic : `${topic} ${key.join(",")}`;
}

function estimateWriteBytes({ records }: Write): number {
  return records.reduce((sum, record) => sum + estimateRecordBytes(record), 0);
}

/**
 * Estimates a record's size on the wire. Header names are strings that have not been encoded yet,
 * so each character is counted as two bytes.
 */
export function estimateRecordBytes({ value, key, headers }: OutgoingRecord): number {
  const headerBytes = headers.reduce(
    (sum, [name, headerValue]) => sum + 2 * name.length + (headerValue?.length ?? 0),
    0,
  );
  return RECORD_OVERHEAD_BYTES + (value?.length ?? 0) + (key?.length ?? 0) + headerBytes;
}

/**
 * Converts the client's error for a write into a failed or an uncertain outcome, with advice.
 *
 * @param mayBeWritten True if an attempt may have stored the record, whatever `error` says.
 */
export function toPublishOutcome(
  queue: string,
  record: OutgoingRecord,
  error: unknown,
  mayBeWritten: boolean = false,
): PublishOutcome {
  const { topic } = record;
  const action = `publish to '${queue}'${topic === queue ? "" : `, topic '${topic}'`}`;
  if (mayBeWritten) return uncertainOutcome(action, error, textOf(error));
  if (isTooLarge(error)) {
    const reason = `its value has ${record.value?.length ?? 0} bytes, more than the broker ` +
      `takes: 'max.message.bytes' of topic '${topic}', by default 1048588 for a batch with its headers`;
    return tooLargeOutcome(action, reason, error);
  }
  if (error instanceof BabelQueueError) {
    const message = `Cannot ${action}: ${textOf(error)}`;
    return { status: "failed", error: new BabelQueueError(error.code, message, { cause: error }) };
  }
  if (isUnknownTopic(error)) {
    return failedOutcome(
      action,
      error,
      `the topic '${topic}' does not exist; ${CREATE_TOPIC_ADVICE}`,
    );
  }
  const advice = missingAclAdvice(error, topic) ?? brokerSettingAdvice(error);
  const reason = advice === undefined ? textOf(error) : `${textOf(error)}; ${advice}`;
  return (provesNothingWritten(error) ? failedOutcome : uncertainOutcome)(action, error, reason);
}
