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
 * After its record is stored, a message takes one of four routes:
 *
 * 1. `plain`: the id is generated. It is an ordinary publish, without a timer.
 * 2. `ordered`: the id is given and unused, and the message has a key and no delay. It is an
 *    ordinary publish with a fallback. As with `plain`, a failure of the broker reaches the caller.
 * 3. `direct`: as `ordered`, but with no order to keep. `DirectSends` sends the message, and leaves
 *    it to the fallback if the broker fails, so the publish still succeeds.
 * 4. `timer`: only the timer delivers the message. This covers all other given ids: the job is
 *    delayed, the id was used before, or the broker is known to be down.
 *
 * A relay starts the job of an outbox row like one with a given id; see `outbox_rows.ts`.
 * `group_publishing.ts` publishes a job that waits for other jobs, its _parts_.
 *
 * @module
 */

import { BabelQueueError, PublishUncertainError } from "../../core/errors.ts";
import { withTimeout } from "../../internal/util/timeouts.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { eraseReplacedParts } from "./erasing.ts";
import { DirectSends } from "./direct_sends.ts";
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
import { isSpent, type JobRow, withSpentRow } from "./outbox_rows.ts";
import { PendingSend } from "./pending_send.ts";
import { holdsId, type JobRecord } from "./record_format.ts";
import type { Records, VersionedRecord, Write } from "./record_store.ts";
import type { JobPublishOptions } from "./types.ts";

/** The time between the timeout of a send and the due time of its fallback. */
const FALLBACK_MARGIN_MS = 15_000;
/** How often a publish that waits for a reconnect checks whether its client has closed. */
const CONNECTION_POLL_MS = 250;
const DEFAULT_TIMEOUT_MS = 30_000;

type Route = "plain" | "ordered" | "direct" | "timer";

/** How one job is to be started. */
interface Start {
  readonly restart: Restart;
  readonly hasGivenId: boolean;
  readonly timeoutMs: number;
  readonly signal?: AbortSignal | undefined;
  /** The outbox row that the job comes from. */
  readonly row?: JobRow;
  /** Starts that pass the same object may share their calls of the store. */
  readonly batchKey?: object;
}

/** A job whose record is stored, but whose message is not sent yet. */
interface StoredJob {
  readonly prepared: PreparedMessage;
  readonly route: Route;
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
    // usual, "unsent" if the job already exists, or undefined if a timer or `DirectSends` has taken
    // over the delivery.
    const storeJob = async (encoded: PreparedMessage): Promise<void | "unsent" | "send"> => {
      // Once a timer is stored, the job runs even if this call is aborted.
      if (signal?.aborted) {
        const text = `Cannot publish to '${encoded.queue}': the publish was cancelled`;
        throw new BabelQueueError("publish_failed", text, { cause: signal.reason });
      }
      const stored = await this.#store(encoded, start);
      if (stored === undefined) return "unsent";
      const { route, job, timers } = stored;
      if (route === "timer" || route === "direct") return await this.#handOver(stored, timeoutMs);
      pendingSend.begin(this.#records.refOf(encoded.id, job.version!), timers);
      return "send";
    };
    try {
      const id = await this.#client.publishInto(storeJob, message, data, options);
      await pendingSend.confirm();
      return id;
    } catch (error) {
      const undoing = pendingSend.fail(error);
      if (undoing !== undefined) await undoing;
      throw error;
    } finally {
      pendingSend.end();
    }
  }

  /** Starts the job of an outbox row, unless the row is spent or a duplicate. */
  async startRow(row: JobRow, message: PreparedMessage, batchKey: object): Promise<void> {
    const timeoutMs = DEFAULT_TIMEOUT_MS;
    const start = { restart: row.restart, timeoutMs, hasGivenId: true, row, batchKey };
    // The message has no key, so it never takes the route `ordered`.
    const stored = await this.#store(message, start);
    if (stored !== undefined) await this.#handOver(stored, timeoutMs);
  }

  /** Returns true if the broker was reachable before, and is not now. */
  checkBrokerDown(): boolean {
    return this.#directSends.checkBrokerDown();
  }

  /** Stores a job's record, and its timer if it has one. Returns undefined if no job is started. */
  async #store(encoded: PreparedMessage, start: Start): Promise<StoredJob | undefined> {
    const { restart, timeoutMs, signal, hasGivenId, row, batchKey } = start;
    const records = this.#records;
    const prepared = withMessageVersion(records, encoded, restart);
    const { id } = prepared;
    // The first try assumes an unused id, which saves a read. A conflict reads and tries again.
    for (let existingJob: VersionedRecord = {};; existingJob = await records.read(id, batchKey)) {
      if (row !== undefined && isSpent(row, existingJob)) return undefined;
      if (!shouldStart(prepared, existingJob.record, records.now(), restart)) {
        if (!this.#mayStillBeUndone(prepared, existingJob.record!, timeoutMs)) return undefined;
        await this.#awaitConnection(id, timeoutMs, signal);
        continue;
      }
      const route = hasGivenId ? this.#routeForGivenId(prepared, existingJob, restart) : "plain";
      const write = this.#buildWrite(prepared, existingJob, route, start);
      const job = await records.replace(id, existingJob, write, batchKey).catch((error) => {
        // A generated id has no timer, so the job cannot run even if the write did succeed.
        throw hasGivenId ? toPublishError(error, records) : error;
      });
      if (job === undefined) continue;
      return { prepared, route, job, timers: write.timers, replaced: existingJob.record };
    }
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
    const timers = route === "plain"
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
    { prepared, route, job, timers, replaced }: StoredJob,
    timeoutMs: number,
  ): Promise<void> {
    if (route === "timer") return await eraseReplacedParts(this.#records, replaced).catch(() => {});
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

  #routeForGivenId(
    { delayMs, key }: PreparedMessage,
    existingJob: VersionedRecord,
    restart: Restart,
  ): Route {
    const { record, version } = existingJob;
    const isIdUsed = record ? holdsId(record, this.#records.now()) : version !== undefined;
    if (delayMs || isIdUsed) return "timer";
    // Workers send timers concurrently, so a timer would not keep the order of a key. But
    // `restart: "finished"` promises no order, and cannot use an ordinary publish, which would send
    // the original body without the field that `withMessageVersion` has added.
    if (key != null && restart !== "finished") return "ordered";
    const isBrokerDown = this.#directSends.checkBrokerDown();
    return isBrokerDown ? "timer" : "direct";
  }
}
