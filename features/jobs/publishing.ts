/**
 * Publishes jobs. A job is a message plus a _record_ of its state. Records are kept in the
 * _companion_, a store alongside the broker. It also keeps _timers_: stored messages that workers
 * send to the broker when they are due, as from an outbox.
 *
 * A caller who gives the job's id may repeat the publish, which must neither lose nor duplicate the
 * job. So its record and a timer are stored atomically, with a compare-and-swap. If the publisher
 * sends the message itself, that timer is a _fallback_ in case the publisher dies. It is due after
 * the send has timed out, and is removed when the broker confirms.
 *
 * A message takes one of five routes:
 *
 * 1. `withRecord`: the companion is on the broker's own server, and the job can start now. The write
 *    of the record also queues the message, so there is no timer. See `sending_writes.ts`.
 * 2. `plain`: the id is generated. It is an ordinary publish, without a timer.
 * 3. `ordered`: the id is given and unused, and the message has a key and no delay. It is an
 *    ordinary publish with a fallback. As with `plain`, a failure of the broker reaches the caller.
 * 4. `direct`: as `ordered`, but with no order to keep. `DirectSends` sends the message, and leaves
 *    it to the fallback if the broker fails, so the publish still succeeds.
 * 5. `timer`: only the timer delivers the message. This covers all other given ids: the job is
 *    delayed, the id was used before, or the broker is known to be down.
 *
 * A relay starts the job of an outbox row like one with a given id; see `outbox_rows.ts`.
 * `group_publishing.ts` publishes a job that waits for other jobs, its _parts_.
 *
 * @module
 */

import { BabelQueueError, ConnectionError, PublishUncertainError } from "../../core/errors.ts";
import { withTimeout } from "../../internal/util/timeouts.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import type { SentMessage, StoredTimer } from "../companion/store/store.ts";
import { isUncertain } from "../companion/store/store_calls.ts";
import { eraseReplacedParts } from "./erasing.ts";
import { DirectSends } from "./direct_sends.ts";
import { mayLackMessage } from "./lost_messages.ts";
import {
  buildTimer,
  buildWaitingRecord,
  computeDueTime,
  inheritedFields,
  type Message,
  type PreparedMessage,
  type Restart,
  shouldStart,
  toPublishError,
  withMessageVersion,
} from "./new_job.ts";
import {
  assertSurelySpent,
  awaitsEndOfJob,
  type ClaimedRow,
  isSpent,
  postponeNextRun,
  withSpentRow,
} from "./outbox_rows.ts";
import { PendingSend } from "./pending_send.ts";
import type { JobRecord } from "./record_format.ts";
import type { Records, VersionedRecord, Write } from "./record_store.ts";
import { holdsId } from "./restart_fields.ts";
import { type RepeatResult, sendOrRepeat } from "./sending_writes.ts";
import type { JobPublishOptions } from "./types.ts";

/** The time between the timeout of a send and the due time of its fallback. */
const FALLBACK_MARGIN_MS = 15_000;
/** How often a publish that waits for a reconnect checks whether its client has closed. */
const CONNECTION_POLL_MS = 250;
const DEFAULT_TIMEOUT_MS = 30_000;

type Route = "withRecord" | "plain" | "ordered" | "direct" | "timer";

interface Start {
  readonly restart: Restart;
  readonly hasGivenId: boolean;
  readonly timeoutMs: number;
  readonly signal?: AbortSignal | undefined;
  /** The outbox row that the job comes from. */
  readonly row?: ClaimedRow;
  /** Starts that pass the same object may share their calls of the store. */
  readonly batchKey?: object;
}

/** A job whose record is stored, and what is left to do for its message. */
type StoredJob = { readonly route: "withRecord" } | UnsentJob;

interface UnsentJob {
  readonly route: Exclude<Route, "withRecord">;
  readonly prepared: PreparedMessage;
  readonly job: VersionedRecord;
  readonly timers: readonly StoredTimer[];
  /** The record of an earlier job with the same id. */
  readonly replaced: JobRecord | undefined;
}

export class JobPublisher {
  readonly #client: ClientInternals;
  readonly #records: Records;
  readonly #directSends: DirectSends;

  constructor(client: ClientInternals, records: Records) {
    this.#client = client;
    this.#records = records;
    this.#directSends = new DirectSends(client, records);
  }

  /** Publishes a job without parts. */
  async publishOne(
    message: Message,
    data: unknown,
    jobOptions: JobPublishOptions,
  ): Promise<string> {
    const { restart, ...options } = jobOptions;
    const { messageId, signal, timeoutMs = DEFAULT_TIMEOUT_MS } = options;
    const start = { restart, signal, timeoutMs, hasGivenId: messageId !== undefined };
    const pendingSend = new PendingSend(this.#directSends);
    // `publishInto` calls this with the encoded message. The result is "send" to publish it as
    // usual, "unsent" if the job already exists, or undefined if the message is sent, or a timer or
    // `DirectSends` has taken over the delivery.
    const storeJob = async (encoded: PreparedMessage): Promise<void | "unsent" | "send"> => {
      // Once a timer is stored, the job runs even if this call is aborted.
      if (signal?.aborted) throw cancelledError(encoded.queue, signal);
      const stored = await this.#store(encoded, start);
      if (stored === undefined) return "unsent";
      if (stored.route === "withRecord") return;
      const { route, job, timers } = stored;
      if (route === "timer" || route === "direct") return await this.#handOver(stored, timeoutMs);
      pendingSend.begin(this.#records.refOf(encoded.id, job.version!), timers);
      return "send";
    };
    storeJob.allowsLoneSurrogate = true;
    try {
      const id = await this.#client.publishInto(storeJob, message, data, options);
      const cleanup = pendingSend.confirm();
      if (cleanup !== undefined) await cleanup;
      return id;
    } catch (error) {
      const undoing = pendingSend.fail(error);
      if (undoing !== undefined) await undoing;
      throw error;
    } finally {
      pendingSend.end();
    }
  }

  /**
   * Starts the job of an outbox row, unless the row is spent or a duplicate.
   *
   * @throws {DeferError} if the row must wait for the end of the job that committed it.
   */
  async startRow(row: ClaimedRow, message: PreparedMessage, batchKey: object): Promise<void> {
    const timeoutMs = DEFAULT_TIMEOUT_MS;
    const start = { restart: row.restart, timeoutMs, hasGivenId: true, row, batchKey };
    // The message has no key, so it never takes the route `ordered`.
    const stored = await this.#store(message, start);
    if (stored !== undefined && stored.route !== "withRecord") {
      await this.#handOver(stored, timeoutMs);
    }
  }

  /** Returns true if the broker was reachable before, and is not now. */
  checkBrokerDown(): boolean {
    return this.#directSends.checkBrokerDown();
  }

  /** Stores a job's record, and its timer if it has one. Returns undefined if no job is started. */
  async #store(encoded: PreparedMessage, start: Start): Promise<StoredJob | undefined> {
    const { restart, timeoutMs, signal, row, batchKey } = start;
    const records = this.#records;
    const prepared = withMessageVersion(records, encoded, restart);
    const { id } = prepared;
    let mayHaveStarted = false;
    // The first try assumes an unused id, which saves a read. A conflict reads and tries again.
    for (let existingJob: VersionedRecord = {};; existingJob = await records.read(id, batchKey)) {
      if (row !== undefined && isSpent(row, existingJob)) {
        assertSurelySpent(row, existingJob, records.now());
        return undefined;
      }
      // A write whose answer was lost has started this very message, which may even be done.
      const { messageVersion } = existingJob.record ?? {};
      if (messageVersion !== undefined && messageVersion === prepared.messageVersion) {
        return undefined;
      }
      if (!shouldStart(prepared, existingJob.record, records.now(), restart)) {
        if (row !== undefined && awaitsEndOfJob(row, existingJob)) throw postponeNextRun(row);
        if (!this.#mayStillBeUndone(prepared, existingJob.record!, timeoutMs)) return undefined;
        await this.#awaitConnection(id, timeoutMs, signal);
        continue;
      }
      // The job that has ended may be the one that this call has started, so do not restart it.
      if (mayHaveStarted) {
        throw new ConnectionError(`Cannot confirm job '${id}': the connection was lost`);
      }
      const route = this.#chooseRoute(prepared, existingJob, start);
      if (route === "withRecord") {
        const result = await this.#storeAndSend(prepared, existingJob, start);
        // Only an earlier try of this write can have taken a generated id.
        const wasSentByEarlierTry = !start.hasGivenId &&
          (result === "conflict" || result === "unsure");
        if (wasSentByEarlierTry) await this.#confirmEarlierTry(id, batchKey);
        if (result === "sent" || wasSentByEarlierTry) return { route };
        mayHaveStarted = result === "unsure";
      } else {
        const stored = await this.#storeUnsent(prepared, existingJob, route, start);
        if (stored !== undefined) return stored;
      }
    }
  }

  /** @throws {PublishUncertainError} unless the job with a generated id still has its message. */
  async #confirmEarlierTry(id: string, batchKey: object | undefined): Promise<void> {
    const text = `Cannot confirm job '${id}': the connection was lost`;
    const { record } = await this.#records.read(id, batchKey).catch((cause) => {
      throw new PublishUncertainError(text, { cause });
    });
    if (mayLackMessage(record)) throw new PublishUncertainError(text);
  }

  /** Writes the record of a job whose message is sent afterwards. Returns undefined for a conflict. */
  async #storeUnsent(
    prepared: PreparedMessage,
    existingJob: VersionedRecord,
    route: UnsentJob["route"],
    start: Start,
  ): Promise<UnsentJob | undefined> {
    const records = this.#records;
    const write = this.#buildWrite(prepared, existingJob, route, start);
    const job = await records.replace(prepared.id, existingJob, write, start.batchKey).catch(
      (error) => {
        // A generated id has no timer, so the job cannot run even if the write did succeed.
        throw start.hasGivenId ? toPublishError(error, records) : error;
      },
    );
    return job && { prepared, route, job, timers: write.timers, replaced: existingJob.record };
  }

  /** Takes the route `withRecord`. */
  async #storeAndSend(
    prepared: PreparedMessage,
    existingJob: VersionedRecord,
    start: Start,
  ): Promise<RepeatResult> {
    const records = this.#records;
    const { hasGivenId, signal, batchKey } = start;
    const { record } = this.#buildWrite(prepared, existingJob, "withRecord", start);
    const send = records.prepareSend(prepared.id, existingJob, record, toSent(prepared), {
      caller: batchKey,
      calledOff: () => signal?.aborted ? cancelledError(prepared.queue, signal) : undefined,
    });
    return await sendOrRepeat(send, records.link, signal).catch((error) => {
      // A caller with its own id repeats the publish. Any other must know that the job may run.
      if (hasGivenId || !isUncertain(error)) throw error;
      throw new PublishUncertainError(error.message, { cause: error });
    });
  }

  #buildWrite(
    prepared: PreparedMessage,
    existingJob: VersionedRecord,
    route: Route,
    { timeoutMs, row }: Start,
  ): Required<Write> {
    const records = this.#records;
    const dueAtMs = computeDueTime(records, prepared);
    const timerDueAtMs = route === "timer" ? dueAtMs : dueAtMs + timeoutMs + FALLBACK_MARGIN_MS;
    const timers = route === "plain" || route === "withRecord"
      ? []
      : [buildTimer(records, prepared, timerDueAtMs, existingJob)];
    const inherited = inheritedFields(existingJob, prepared);
    const record = buildWaitingRecord(records, prepared, dueAtMs, {
      timerId: route === "timer" ? timers[0]!.id : undefined,
      ...inherited,
      ...(row && { spentRows: withSpentRow(row, inherited.spentRows) }),
    });
    return { record, timers };
  }

  /** Completes the route `timer` or `direct`. The job is stored, so this never rejects. */
  async #handOver(
    { prepared, route, job, timers, replaced }: UnsentJob,
    timeoutMs: number,
  ): Promise<void> {
    if (route === "timer") {
      this.#records.link.releaser.watchIfUnserved?.(prepared.queue, timers[0]!.dueAtMs);
      return await eraseReplacedParts(this.#records, replaced).catch(() => {});
    }
    const { queue, id, body, headers, key } = prepared;
    const message = { queue, id, body, ...(headers && { headers }), ...(key != null && { key }) };
    await this.#directSends.send(message, job, timers[0]!, timeoutMs);
  }

  /**
   * Returns true if the publish that stored `record` may still be waiting for the broker on the
   * route `ordered`. If that publish fails, it removes the job, so a repeat must not succeed yet.
   */
  #mayStillBeUndone({ key }: PreparedMessage, record: JobRecord, timeoutMs: number): boolean {
    // Only `restart: "finished"` stores a `messageVersion`, and it never takes that route.
    if (key == null || record.messageVersion !== undefined) return false;
    if (this.#client.connected()) return false;
    const isRecent = this.#records.now() - record.updatedAtMs < timeoutMs + FALLBACK_MARGIN_MS;
    return isRecent && record.state === "waiting" && record.timerId === undefined;
  }

  /** @throws {PublishUncertainError} if the broker stays unreachable for a repeat of job `id`. */
  async #awaitConnection(id: string, timeoutMs: number, signal?: AbortSignal): Promise<void> {
    const client = this.#client;
    const { host } = this.#records.link;
    const waitUntilConnected = async (deadline: AbortSignal): Promise<void> => {
      while (!client.connected()) {
        deadline.throwIfAborted();
        // `connect` opens a new client and rejects for a closed one, but awaits no reconnect.
        await host.connect(deadline);
        if (!client.connected()) await client.backOff(CONNECTION_POLL_MS, deadline);
      }
    };
    try {
      await withTimeout(timeoutMs, client.clock, signal, waitUntilConnected);
    } catch (cause) {
      throw new PublishUncertainError(
        `Cannot confirm job '${id}': an earlier publish with that id may still be waiting for ` +
          "the broker, which this client cannot reach. Publish the job again later",
        { cause },
      );
    }
  }

  #chooseRoute(prepared: PreparedMessage, existingJob: VersionedRecord, start: Start): Route {
    const { record, version } = existingJob;
    const { delayMs, key } = prepared;
    const isIdUsed = record ? holdsId(record, this.#records.now()) : version !== undefined;
    const isBrokerDown = this.#directSends.checkBrokerDown();
    // A store call ignores the caller's signal and timeout, which matter while the broker is down.
    const mayStartNow = !delayMs && !isIdUsed && !isBrokerDown;
    if (mayStartNow && this.#records.sending?.accepts(toSent(prepared))) return "withRecord";
    if (!start.hasGivenId) return "plain";
    if (delayMs || isIdUsed) return "timer";
    // Workers send timers concurrently, so a timer would not keep the order of a key. But
    // `restart: "finished"` promises no order, and cannot use an ordinary publish, which would send
    // the original body without the field that `withMessageVersion` has added.
    if (key != null && start.restart !== "finished") return "ordered";
    return isBrokerDown ? "timer" : "direct";
  }
}

function cancelledError(queue: string, signal: AbortSignal): BabelQueueError {
  const text = `Cannot publish to '${queue}': the publish was cancelled`;
  return new BabelQueueError("publish_failed", text, { cause: signal.reason });
}

function toSent(prepared: PreparedMessage): SentMessage {
  return { queue: prepared.queue, message: prepared };
}
