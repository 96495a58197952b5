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
 * A _parent_ is a job that waits for other jobs, its _parts_. Both are always sent by timers.
 *
 * @module
 */

import { BabelQueueError, PublishUncertainError } from "../../core/errors.ts";
import { projectionOf } from "../../core/projection.ts";
import { codeOf } from "../../core/thrown.ts";
import {
  checkOptions,
  duration,
  type OptionCheck,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { withTimeout } from "../../internal/util/timeouts.ts";
import type { ClientInternals, EncodedMessage } from "../../runtime/api/internals.ts";
import { type MessageDefinition, queueOf } from "../../runtime/api/message.ts";
import {
  acceptAnyValue,
  PUBLISH_CHECKS,
  type PublishOptions,
} from "../../runtime/api/publish_options.ts";
import { reportThrown, rethrowWithIndex } from "../../runtime/publish/publish_errors.ts";
import type { StoredTimer, TimerVersion } from "../companion/store/store.ts";
import { isUncertain } from "../companion/store/store_calls.ts";
import { inheritedCancelTime } from "./cancelling.ts";
import { DirectSends } from "./direct_sends.ts";
import {
  DEFAULT_DEADLINE_MS,
  initialDeadline,
  isMissingParts,
  newGroup,
  partIdsOf,
} from "./groups.ts";
import {
  type Group,
  isFinal,
  type JobRecord,
  statusOf,
  UNFINISHED_RETENTION_MS,
} from "./record_format.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import { withSnapshots } from "./snapshot.ts";
import { addMessageVersion } from "./starts.ts";
import type { JobPart, JobPublishOptions } from "./types.ts";

const MAX_PARTS = 20_000;
/** The time between the timeout of a send and the due time of its fallback. */
const FALLBACK_MARGIN_MS = 15_000;
/** How often a publish that waits for a reconnect checks whether its client has closed. */
const CONNECTION_POLL_MS = 250;

type Message = string | MessageDefinition<unknown, unknown>;
/** A message that has passed its schema and the plugins, and is encoded. */
type PreparedMessage = EncodedMessage & {
  /** The option `at`, in Unix milliseconds. */
  readonly dueAtMs?: number;
  /** Set by `#withMessageVersion`. It is unrelated to the version of a record in the store. */
  readonly messageVersion?: string;
};
type Restart = JobPublishOptions["restart"];
type Route = "plain" | "ordered" | "direct" | "timer";

/** Returns a check that refuses any value but `false`. `requirement` goes into the error. */
function forbiddenOption(requirement: string): OptionCheck {
  return (name, value) => void (value === false || refuseOption(name, value, requirement));
}

function checkRestart(name: string, value: unknown): void {
  if (typeof value === "boolean" || value === "finished") return;
  refuseOption(name, value, 'true, false or "finished"');
}

/**
 * Validates the options of a job, and those of its parts in the option `after`.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function checkJobOptions(rawOptions: JobPublishOptions): JobPublishOptions {
  const refuseCancelable = forbiddenOption("omitted, because jobs.cancel() can cancel any job");
  const { timeoutMs: _timeoutMs, signal: _signal, ...messageChecks } = PUBLISH_CHECKS;
  const partChecks = {
    ...messageChecks,
    cancelable: refuseCancelable,
    messageId: forbiddenOption("omitted, because a part's id is derived from its parent job"),
    message: acceptAnyValue,
    data: acceptAnyValue,
  };
  const checks = {
    ...PUBLISH_CHECKS,
    cancelable: refuseCancelable,
    restart: checkRestart,
    deadlineMs: duration(1),
    after: acceptAnyValue,
  };
  const { after, ...options } = checkOptions(rawOptions, checks);
  if (options.restart !== undefined && options.messageId === undefined) {
    refuseOption("restart", options.restart, "omitted unless 'messageId' is set");
  }
  if (after === undefined) {
    const { deadlineMs } = options;
    if (deadlineMs !== undefined) {
      refuseOption("deadlineMs", deadlineMs, "omitted unless 'after' is set");
    }
    return options;
  }
  if (!Array.isArray(after)) refuseOption("after", after, "an array of parts");
  if (after.length > MAX_PARTS) refuseOption("after.length", after.length, `at most ${MAX_PARTS}`);
  const parts = Array.from(
    after,
    (part, index) => checkOptions(part, partChecks, `after[${index}].`),
  );
  return { ...options, after: parts.map(withSnapshots) };
}

export class JobPublisher {
  readonly #client: ClientInternals;
  readonly #records: Records;
  readonly #directSends: DirectSends;
  #hasWarnedOfDefaultQueue = false;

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
    const { messageId, timeoutMs = 30_000 } = options;
    const records = this.#records;
    /** On the routes `plain` and `ordered`: the entries to clean up after the send. */
    let storedEntries: { recordRef: TimerVersion; fallbacks: StoredTimer[] } | undefined;
    /** Makes a closing client wait for that cleanup. Resolves with false if the fallback stays. */
    let fallbackCleanup: PromiseWithResolvers<boolean> | undefined;
    // `publishInto` calls this with the encoded message. The result is "send" to publish it as
    // usual, "unsent" if the job already exists, or undefined if a timer or `DirectSends` has taken
    // over the delivery.
    const storeJob = async (encoded: PreparedMessage): Promise<void | "unsent" | "send"> => {
      const prepared = this.#withMessageVersion(encoded, restart);
      const { id, key } = prepared;
      const dueAtMs = this.#computeDueTime(prepared);
      const hasGivenId = messageId !== undefined;
      // Once a timer is stored, the job runs even if this call is aborted.
      if (options.signal?.aborted) {
        const text = `Cannot publish to '${prepared.queue}': the publish was cancelled`;
        throw new BabelQueueError("publish_failed", text, { cause: options.signal.reason });
      }
      // The first try assumes an unused id, which saves a read. A conflict reads and tries again.
      for (let existingJob: VersionedRecord = {};; existingJob = await records.read(id)) {
        if (!shouldStart(prepared, existingJob.record, restart)) {
          if (!this.#mayStillBeUndone(prepared, existingJob.record!, timeoutMs)) return "unsent";
          await this.#awaitConnection(id, timeoutMs, options.signal);
          continue;
        }
        const route = hasGivenId ? this.#routeForGivenId(prepared, existingJob, restart) : "plain";
        const timerDueAtMs = route === "timer" ? dueAtMs : dueAtMs + timeoutMs + FALLBACK_MARGIN_MS;
        const timers = hasGivenId ? [this.#buildTimer(prepared, timerDueAtMs, existingJob)] : [];
        const record = this.#buildWaitingRecord(prepared, dueAtMs, {
          timerId: route === "timer" ? timers[0]!.id : undefined,
          ...inheritedFields(existingJob.record, prepared),
        });
        const storedJob = await records.replace(id, existingJob, { record, timers }).catch(
          (error) => {
            // A generated id has no timer, so the job cannot run even if the write did succeed.
            throw hasGivenId ? toPublishError(error, records) : error;
          },
        );
        if (storedJob === undefined) continue;
        if (route === "timer") return;
        if (route === "direct") {
          const { queue, body, headers } = prepared;
          const message = {
            queue,
            id,
            body,
            ...(headers && { headers }),
            ...(key != null && { key }),
          };
          return await this.#directSends.send(message, storedJob, timers[0]!, timeoutMs);
        }
        storedEntries = { recordRef: records.refOf(id, storedJob.version!), fallbacks: timers };
        if (route === "ordered") {
          fallbackCleanup ??= Promise.withResolvers();
          this.#directSends.pendingFallbacks.track(fallbackCleanup.promise);
        }
        return "send";
      }
    };
    try {
      const id = await this.#client.publishInto(storeJob, message, data, options);
      await this.#directSends.remove(storedEntries?.fallbacks ?? []);
      return id;
    } catch (error) {
      // Undo the write, unless the broker may have the message after all.
      const isCertainFailure = storedEntries !== undefined && codeOf(error) !== "publish_uncertain";
      if (isCertainFailure) {
        await this.#directSends.remove([storedEntries!.recordRef, ...storedEntries!.fallbacks]);
      }
      fallbackCleanup?.resolve(isCertainFailure);
      throw error;
    } finally {
      fallbackCleanup?.resolve(true);
    }
  }

  /**
   * Returns true if the publish that stored `record` may still be waiting for the broker on the
   * route `ordered`. If that publish fails, it removes the job, so a repeat must not succeed yet.
   */
  #mayStillBeUndone({ key }: PreparedMessage, record: JobRecord, timeoutMs: number): boolean {
    if (key == null || this.#client.connected()) return false;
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
    const isIdUsed = existingJob.version !== undefined;
    if (delayMs || isIdUsed) return "timer";
    // Workers send timers concurrently, so a timer would not keep the order of a key. But
    // `restart: "finished"` promises no order, and cannot use an ordinary publish, which would send
    // the original body without the field that `#withMessageVersion` has added.
    if (key != null && restart !== "finished") return "ordered";
    return this.#directSends.isBrokerDown ? "timer" : "direct";
  }

  /**
   * Stores a parent, and then its parts. This is not atomic, but a repeat with the same id adds the
   * missing parts.
   *
   * @param cancelIncompleteJob Called if a part was not stored and the id is generated, because no
   *   repeat can complete such a job.
   */
  async publishGroup(
    message: Message,
    data: unknown,
    jobOptions: JobPublishOptions,
    cancelIncompleteJob: (id: string) => Promise<unknown>,
  ): Promise<string> {
    const { after = [], deadlineMs, restart, ...options } = jobOptions;
    const records = this.#records;
    const prepared = this.#withMessageVersion(await this.#prepare(message, data, options), restart);
    const { id } = prepared;
    const reportAndThrow = (error: unknown): never => {
      reportThrown(this.#client, prepared.queue, error);
      throw error;
    };
    const throwWriteError = (error: Error): never => reportAndThrow(toPublishError(error, records));
    // The loop repeats only if another writer changes the parent's record first.
    while (true) {
      const existingJob = options.messageId === undefined
        ? {}
        : await records.read(id).catch(reportAndThrow);
      const startsNewJob = shouldStart(prepared, existingJob.record, restart);
      if (!startsNewJob && isFinal(existingJob.record?.state)) return id;
      const group = startsNewJob ? newGroup(after.length) : existingJob.record!.group;
      if (group?.total !== after.length) {
        // The id belongs to an unfinished job with a different number of parts. With "finished",
        // the publish is dropped as a duplicate, unless that job's own publish was incomplete.
        const isDuplicate = restart === "finished" &&
          !await isMissingParts(records, existingJob.record!, options.signal).catch(reportAndThrow);
        if (isDuplicate) return id;
        const existingPartCount = group?.total ?? 0;
        const remedy = restart === "finished"
          ? ", some of which are not stored. To store the missing parts, publish the job " +
            `again with its original ${existingPartCount} parts`
          : "";
        const reason = existingPartCount === 0
          ? "that id belongs to an unfinished job without parts"
          : `an unfinished job with that id is already waiting for ${existingPartCount} ` +
            `parts${remedy}`;
        throw new BabelQueueError(
          "invalid_option",
          `Cannot publish job '${id}' with ${after.length} parts: ${reason}`,
        );
      }
      const parts = await this.#prepareParts(after, partIdsOf(group), options);
      this.#warnOfDefaultQueue(after, parts, options.queue);
      const parentWrite = startsNewJob
        ? this.#buildParentWrite(prepared, group, parts, deadlineMs, existingJob)
        : undefined;
      const { expiresAtMs } = parentWrite?.record ?? existingJob.record!;
      const partWrites = parts.map((part) => {
        const timer = this.#buildTimer(part, this.#computeDueTime(part));
        const record = this.#buildWaitingRecord(part, timer.dueAtMs, {
          timerId: timer.id,
          parentId: id,
        });
        // The parent reads its parts' results, so their records must last as long as its own.
        const extendedRecord = {
          ...record,
          expiresAtMs: Math.max(record.expiresAtMs, expiresAtMs),
        };
        return { id: part.id, record: extendedRecord, timers: [timer] };
      });
      options.signal?.throwIfAborted();
      if (parentWrite) {
        const written = await records.replace(id, existingJob, parentWrite).catch(throwWriteError);
        if (written === undefined) continue;
      }
      // One key lets the writes be batched. Each expects no record (`{}`), so a part that an
      // earlier publish has stored stays as it is.
      const batchKey = {};
      const results = await Promise.allSettled(
        partWrites.map((write) => records.replace(write.id, {}, write, batchKey)),
      );
      const failure = results.find((result) => result.status === "rejected");
      if (failure === undefined) return id;
      if (options.messageId === undefined) await cancelIncompleteJob(id).catch(() => {});
      return throwWriteError(failure.reason);
    }
  }

  /**
   * Builds a parent's record and timer. The timer is due at the deadline for the parts, and
   * `groups.ts` brings it forward when the last part ends.
   */
  #buildParentWrite(
    prepared: PreparedMessage,
    emptyGroup: Omit<Group, "notBeforeMs">,
    parts: readonly PreparedMessage[],
    deadlineMs: number | undefined,
    existingJob: VersionedRecord,
  ): { record: JobRecord; timers: StoredTimer[] } {
    const notBeforeMs = this.#computeDueTime(prepared);
    const nowMs = this.#records.now();
    const partDueTimes = parts.map((part) => this.#computeDueTime(part));
    const dueAtMs = Math.max(notBeforeMs, initialDeadline(partDueTimes, deadlineMs, nowMs));
    const timer = this.#buildTimer(prepared, dueAtMs, existingJob);
    const group = { ...emptyGroup, notBeforeMs, deadlineMs: deadlineMs ?? DEFAULT_DEADLINE_MS };
    const record = this.#buildWaitingRecord(prepared, timer.dueAtMs, {
      timerId: timer.id,
      group,
      ...inheritedFields(existingJob.record, prepared),
    });
    return { record, timers: [timer] };
  }

  /**
   * Warns once if a parent names a queue and a part does not. Parts do not inherit the queue, and
   * the default queue may have no worker.
   */
  #warnOfDefaultQueue(
    parts: readonly JobPart[],
    preparedParts: readonly PreparedMessage[],
    parentQueue: string | undefined,
  ): void {
    const { queue: defaultQueue } = this.#client;
    if (
      this.#hasWarnedOfDefaultQueue || parentQueue === undefined || parentQueue === defaultQueue
    ) return;
    this.#hasWarnedOfDefaultQueue = parts.some((part, index) =>
      (part.queue ?? queueOf(part.message)) === undefined &&
      preparedParts[index]!.queue === defaultQueue
    );
    if (!this.#hasWarnedOfDefaultQueue) return;
    const message =
      `a job is being published to '${parentQueue}', but its parts go to the default queue ` +
      `'${defaultQueue}', because parts do not inherit the job's queue. To choose their queue, ` +
      "set 'queue' on each part";
    this.#client.emit({ level: "warn", type: "warning", code: "partsOnDefaultQueue", message });
  }

  /** Prepares all parts before any write, so that nothing is stored if a part is invalid. */
  async #prepareParts(
    parts: readonly JobPart[],
    ids: readonly string[],
    { signal, timeoutMs, traceId }: PublishOptions,
  ): Promise<PreparedMessage[]> {
    const inherited = { signal, timeoutMs, traceId };
    const results = await Promise.allSettled(
      parts.map(({ message, data, ...partOptions }, index) => {
        const options = { ...inherited, ...partOptions, messageId: ids[index] } as PublishOptions;
        return this.#prepare(message as Message, data, options).catch(
          rethrowWithIndex(index, "after"),
        );
      }),
    );
    return results.map((result) => {
      if (result.status === "rejected") throw result.reason;
      return result.value;
    });
  }

  /** Runs the steps of a publish, but captures the encoded message instead of sending it. */
  async #prepare(
    message: Message,
    data: unknown,
    options: PublishOptions,
  ): Promise<PreparedMessage> {
    let prepared: PreparedMessage | undefined;
    const capture = (encoded: PreparedMessage): Promise<void> =>
      Promise.resolve(void (prepared = encoded));
    await this.#client.publishInto(capture, message, data, options);
    if (prepared !== undefined) return prepared;
    throw new BabelQueueError(
      "publish_failed",
      "Cannot publish a job: a plugin skipped the publish",
    );
  }

  /**
   * With `restart: "finished"`, an id runs again after it has succeeded. Each such message gets a
   * unique version in its `meta`, so that workers can tell it from a duplicate of an earlier one.
   */
  #withMessageVersion(prepared: PreparedMessage, restart: Restart): PreparedMessage {
    if (restart !== "finished") return prepared;
    return { ...prepared, ...addMessageVersion(prepared.body, this.#records.link) };
  }

  #computeDueTime({ dueAtMs, delayMs = 0 }: PreparedMessage): number {
    const nowMs = this.#records.now();
    return Math.ceil(Math.max(nowMs, dueAtMs ?? nowMs + delayMs));
  }

  #buildTimer(
    { queue, body, headers, key }: PreparedMessage,
    dueAtMs: number,
    existingJob?: VersionedRecord,
  ): StoredTimer {
    const { writer } = this.#records.link;
    const message = {
      body,
      ...(headers && { headers }),
      ...(key !== undefined && { key }),
      // A broker that detects duplicates may remember the id from the earlier job, and would drop
      // the message. `writeId` gives it a new id to compare.
      ...(existingJob?.version !== undefined && { timer: { writeId: writer.nextId() } }),
    };
    return writer.timerOf(queue, message, dueAtMs, { isNew: true });
  }

  #buildWaitingRecord(
    prepared: PreparedMessage,
    dueAtMs: number,
    extraFields: Partial<JobRecord>,
  ): JobRecord {
    const updatedAtMs = this.#records.now();
    const expiresAtMs = dueAtMs + UNFINISHED_RETENTION_MS;
    return {
      state: "waiting",
      attempt: 0,
      queue: prepared.queue,
      urn: urnOf(prepared),
      messageVersion: prepared.messageVersion,
      updatedAtMs,
      expiresAtMs,
      ...extraFields,
    };
  }
}

/** Returns the fields that a restarted job takes from the record which it replaces. */
function inheritedFields(
  oldRecord: JobRecord | undefined,
  prepared: PreparedMessage,
): Partial<JobRecord> {
  return {
    cancelledAtMs: inheritedCancelTime(oldRecord, prepared.body),
    previous: oldRecord && prepared.messageVersion ? statusOf(prepared.id, oldRecord) : undefined,
  };
}

/**
 * Returns true if the id is unused, or if its job has ended in a state that `restart` may replace.
 * Otherwise the publish is a duplicate.
 *
 * @throws {BabelQueueError} `invalid_option` if a job with another URN has the id; `job_cancelled`
 *   while the message of a cancelled job may still arrive, and would run too.
 */
function shouldStart(
  prepared: PreparedMessage,
  record: JobRecord | undefined,
  restart: Restart = true,
): boolean {
  if (record === undefined) return true;
  const { state, isDropped, urn } = record;
  if (restart && (state === "failed" || (state === "cancelled" && isDropped))) return true;
  if (restart && state === "cancelled") {
    throw new BabelQueueError(
      "job_cancelled",
      `Cannot publish job '${prepared.id}' again yet: the job was cancelled, and its id stays in ` +
        "use until a worker discards the job's message. To publish now, use another id",
    );
  }
  if (urn === undefined || urn === urnOf(prepared)) {
    return restart === "finished" && state === "done";
  }
  throw new BabelQueueError(
    "invalid_option",
    `Cannot publish job '${prepared.id}' as '${urnOf(prepared)}': a '${urn}' job already ` +
      "has that id, and job ids are shared by all queues; include the job's type in the id",
  );
}

/**
 * Chooses the error for a failed write of a timer. If only the answer was lost, the job may still
 * run. The HTTP store of edge functions reports that as `publish_uncertain`. Other stores keep the
 * code `connection`, because existing programs repeat their publish on it.
 */
function toPublishError(error: Error, { link }: Records): Error {
  return link.isAtEdge && isUncertain(error)
    ? new PublishUncertainError(error.message, { cause: error })
    : error;
}

function urnOf({ body }: PreparedMessage): string | undefined {
  return projectionOf(body)?.urn;
}
