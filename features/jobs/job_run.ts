/**
 * Keeps a job's stored _record_ (state, progress and result) up to date during one _run_: one pass
 * of the job's message through the plugins and the handler. `JobWorker` drives the run.
 *
 * Other writers compete for the record: a cancel, a duplicate of the message, or the next attempt.
 * So every write is a compare-and-swap, and `#nextRecord` decides whether the change still applies.
 * The writes of one run are serialized. If a read or write shows a cancel, the run is aborted.
 *
 * `ctx["~run"]` is the worker's own state for the same run. Its `reason` is set once the run aborts.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { type Projection, projectionOf } from "../../core/projection.ts";
import type { JobTransactionState } from "../../internal/util/job_transaction.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { MAX_DELAY_MS } from "../../runtime/api/retry.ts";
import { versionOf } from "../companion/timers/versions.ts";
import { precedesCancel } from "./cancel_fields.ts";
import type { Part } from "./groups.ts";
import { lostMessageFlag } from "./lost_messages.ts";
import { type HandlerOutput, hasOutput } from "./output_fields.ts";
import {
  isFinal,
  type JobRecord,
  lifetimeOf,
  type Retention,
  toErrorFields,
  UNFINISHED_RETENTION_MS,
} from "./record_format.ts";
import { stringifyStored } from "./record_json.ts";
import type { Edit, Records, VersionedRecord } from "./record_store.ts";
import type { Sealer } from "./sealing.ts";
import {
  hasOtherUrn,
  isForeignTo,
  isOwnedBy,
  type MessageOfJob,
  type Role,
  roleOf,
  seedIn,
} from "./split_messages.ts";

/** A _heartbeat_ stores the state `running`. A job that finishes before the first one skips it. */
const FIRST_HEARTBEAT_MS = 200;
const HEARTBEAT_INTERVAL_MS = 30_000;
/**
 * When a delayed job becomes due, its record must last at least this much longer. The records of a
 * parent's parts do not follow the parent's retry delay.
 */
const MIN_RETENTION_WHEN_DUE_MS = UNFINISHED_RETENTION_MS / 2;

export interface RunChange extends Pick<JobRecord, "state" | "wasSkipped">, HandlerOutput {
  /** What a failed attempt threw. It is wrapped because the thrown value can be undefined. */
  readonly failure?: { readonly error: unknown };
  /** The time until the job's next run, which the record must outlast. */
  readonly delayMs?: number;
}

/** A value that the handler has reported as its progress. */
interface Progress {
  readonly value: unknown;
  /** The value's JSON, which is compared to detect a change. */
  readonly text: string;
  /** In a run with a `sealer`: what to store for the value. Unset until it has been encrypted. */
  sealed?: { readonly value: unknown } | undefined;
  isStored: boolean;
}

export class JobRun implements MessageOfJob, JobTransactionState {
  /** The record and its version, as this run last read or wrote them. */
  storedJob: VersionedRecord;
  /** True once a write of this run has completed, even if it had nothing to change. */
  hasWritten = false;
  hasStarted = false;
  /** True once the handler has reported new progress after its signal aborted. */
  hasLateProgress = false;
  hasWarnedOfProgress = false;
  /** Set when the handler has returned. It is `{}` if the handler returned nothing. */
  handlerOutput: HandlerOutput | undefined;
  /** Set once the handler has personal data. Its result and progress are then stored encrypted. */
  sealer: Sealer | undefined;
  /** A parent's done parts, as read before its handler. The next poll discards them as stale. */
  recentParts: readonly Part[] | undefined;
  handler: unknown;
  transaction: JobTransactionState["transaction"];
  readonly #records: Records;
  readonly #ctx: MessageContext;
  readonly #retention: Retention;
  readonly #wasFailedAtStart: boolean;
  #progress: Progress | undefined;
  /** The latest progress that may be stored. With a `sealer`, it can be older than `#progress`. */
  #storableProgress: { readonly value: unknown } | undefined;
  /** Resolves when all queued writes have finished, and never rejects. Undefined while idle. */
  #writeQueueTail: Promise<unknown> | undefined;
  #messageVersion: string | undefined;

  constructor(
    records: Records,
    ctx: MessageContext,
    storedJob: VersionedRecord,
    retention: Retention,
  ) {
    this.#records = records;
    this.#ctx = ctx;
    this.#retention = retention;
    this.storedJob = storedJob;
    this.#wasFailedAtStart = storedJob.record?.state === "failed";
    this.#rememberAndAbortIfCancelled(storedJob);
  }

  get isCancelled(): boolean {
    return this.storedJob.record?.state === "cancelled";
  }

  /** True if this message was cancelled, and the id has since been restarted as a new job. */
  get isSuperseded(): boolean {
    return !this.isCancelled && precedesCancel(this.storedJob.record, this.#ctx.delivery.body);
  }

  /** True when the handler has returned a result, and the record is `done` without one. */
  get isResultMissing(): boolean {
    const { record } = this.storedJob;
    return record?.state === "done" && addsResult(record, this.completion);
  }

  /** The change that ends the job after a successful run. Only a parent needs to know of a skip. */
  get completion(): RunChange {
    const { wasSkippedByMark } = this.#ctx["~run"];
    const wasSkipped = this.storedJob.record?.parentId !== undefined && wasSkippedByMark;
    return { ...this.handlerOutput, state: "done", wasSkipped: wasSkipped || undefined };
  }

  /** What this message is to the job's record, as last seen. */
  get role(): Role {
    return roleOf(this, this.storedJob.record);
  }

  /** True if this message has waited for parts, even if their records are gone. */
  get isParent(): boolean {
    return this.seed !== undefined || this.parentRecord !== undefined;
  }

  /** The job's record, if it lists the parts of this message. */
  get parentRecord(): JobRecord | undefined {
    const { record } = this.storedJob;
    return record?.group && isOwnedBy(record, this) ? record : undefined;
  }

  get seed(): string | undefined {
    return seedIn(this.#ctx["~extendedMeta"]);
  }

  get urn(): string {
    return this.#ctx.urn;
  }

  get consumer(): string {
    return this.#ctx["~copyFor"] ?? this.#ctx.queue;
  }

  /** The stored progress from which the handler may resume, if any. */
  get lastProgress(): unknown {
    return this.#findResumableProgress(this.storedJob.record);
  }

  /** The fields in the message's body. A canonical body is not parsed again for them. */
  get projection(): Projection | null {
    return projectionOf(this.#ctx.delivery.body, this.#ctx["~extendedMeta"] === undefined);
  }

  get createdAtMs(): number | undefined {
    return this.projection?.createdAtMs ?? undefined;
  }

  get messageVersion(): string {
    return this.#messageVersion ??= versionOf(this.#ctx.delivery.body);
  }

  /**
   * Returns the record's latest progress, unless the job is done or the progress came from another
   * message with this id. Ids coincide when an event reaches two queues, or when an id is reused.
   */
  #findResumableProgress(record: JobRecord | undefined): unknown {
    const progress = record?.progress === undefined ? record?.lastProgress : record.progress;
    if (progress === undefined || record!.state === "done") return undefined;
    if (!isOwnedBy(record, this)) return undefined;
    const { queue, progressCreatedAt: createdAtMs = this.createdAtMs } = record!;
    return queue === this.#ctx.queue && createdAtMs === this.createdAtMs ? progress : undefined;
  }

  get hasNewProgress(): boolean {
    return this.#progress?.isStored === false;
  }

  /** True until a redriven job's first write, which may take the record out of `failed`. */
  get #isRevivingFailedJob(): boolean {
    return this.#wasFailedAtStart && !this.hasWritten;
  }

  /** Returns true if the record would be gone, or close to its expiry, after a delay. */
  expiresSoonAfter(delayMs: number): boolean {
    const { record } = this.storedJob;
    // Without a record, a cancel would create one that lasts for the usual retention.
    const remainingMs = record ? record.expiresAtMs - this.#records.now() : UNFINISHED_RETENTION_MS;
    return remainingMs - delayMs < MIN_RETENTION_WHEN_DUE_MS;
  }

  /** Buffers a progress value until the next write. */
  progress(value: unknown): void {
    const json = stringifyStored(value);
    // A stuck loop may keep reporting the same value, so only a new value counts as activity.
    const isNew = json !== this.#progress?.text;
    if (isNew) {
      const workerRun = this.#ctx["~run"];
      workerRun.progressed();
      this.hasLateProgress = workerRun.reason !== undefined;
    }
    const sealed = isNew ? undefined : this.#progress!.sealed;
    this.#progress = { value, text: json, sealed, isStored: false };
  }

  /**
   * Starts storing the state and progress periodically, and checking for a cancel. It also checks
   * whenever this process writes the record through the same companion. Returns a function that
   * stops both the polling and the listening.
   */
  startPolling(): () => void {
    const records = this.#records;
    const { clock, link: { host: { closing } } } = records;
    let heartbeatAtMs = clock.elapsed() + FIRST_HEARTBEAT_MS;
    const onPoll = (poll: number): void => {
      this.recentParts = undefined;
      if (this.#ctx["~run"].reason || closing.aborted) return;
      stopPolling = records.onNextPoll(onPoll);
      // A poll never awaits the store, which may be slow or down. A later poll tries again.
      if (this.#writeQueueTail !== undefined) return;
      if (clock.elapsed() >= heartbeatAtMs || this.hasNewProgress) {
        this.write({ state: "running" }).then(
          () => heartbeatAtMs = clock.elapsed() + HEARTBEAT_INTERVAL_MS,
          () => {},
        );
      } else if (poll % 2 === 0 && this.hasWritten && this.storedJob.record?.state !== "done") {
        // Check for a cancel on even polls only, so that the reads of all runs share a batch.
        void this.checkForCancel();
      }
    };
    let stopPolling = records.onNextPoll(onPoll);
    const stopListening = records.listen(this.#ctx.messageId, () => {
      if (this.#writeQueueTail === undefined) void this.checkForCancel();
    });
    return () => {
      stopPolling();
      stopListening();
    };
  }

  /** Reads the record, to notice a cancel. It never rejects. */
  async checkForCancel(): Promise<void> {
    const jobBeforeRead = this.storedJob;
    const fetchedJob = await this.#records.read(this.#ctx.messageId).catch(() => jobBeforeRead);
    // The id may be restarted as soon as this job is done. Keep the old record then, because this
    // run still needs it to expire the job's parts.
    if (this.storedJob.record?.state === "done" && isForeignTo(fetchedJob.record, this)) {
      return;
    }
    // If `this.storedJob` changed during the read, the result may be stale. Then accept only a cancel.
    if (this.storedJob === jobBeforeRead || fetchedJob.record?.state === "cancelled") {
      this.#rememberAndAbortIfCancelled(fetchedJob);
    }
  }

  #rememberAndAbortIfCancelled(storedJob: VersionedRecord): void {
    this.storedJob = storedJob;
    if (!this.isCancelled) return;
    const message = `Cannot continue job '${this.#ctx.messageId}': it was cancelled`;
    // The handler may ignore the abort for a long time. Store its attempt number now, so that the
    // job does not look as if it never started.
    if (this.hasStarted && !this.#ctx["~run"].reason) {
      void this.#storeAttemptOfCancelledJob(storedJob).catch(() => {});
    }
    this.#ctx["~run"].cancel(new BabelQueueError("job_cancelled", message));
  }

  #storeAttemptOfCancelledJob(storedJob: VersionedRecord): Promise<unknown> {
    const { messageId, attempt } = this.#ctx;
    const edit: Edit = (record) =>
      record?.state === "cancelled" && record.attempt < attempt &&
        !isForeignTo(record, this)
        ? { record: { ...record, attempt } }
        : undefined;
    return this.#records.change(messageId, edit, storedJob);
  }

  /** Queues a change of the record. It is skipped if `#nextRecord` finds it no longer applies. */
  write(change: RunChange): Promise<void> {
    const store = (storable: RunChange): Promise<VersionedRecord> => {
      const edit: Edit = (record) => {
        const next = this.#nextRecord(record, storable);
        return next && { record: next };
      };
      return this.#records.change(this.#ctx.messageId, edit, this.storedJob);
    };
    return this.writeInTurn(() => this.sealer?.sealOutput(change).then(store) ?? store(change));
  }

  /** Runs a write after this run's earlier ones, and keeps the record that it returns. */
  writeInTurn(write: () => Promise<VersionedRecord>): Promise<void> {
    // Even an idle queue waits for a microtask, in which an abort listener may report progress.
    const writing = (this.#writeQueueTail ?? Promise.resolve()).then(async () => {
      const progress = this.#progress;
      if (this.sealer && progress) await sealProgress(this.sealer, progress);
      const storable = this.sealer ? progress?.sealed : progress;
      if (storable?.value !== undefined || !this.sealer) this.#storableProgress = storable;
      const storedJob = await write();
      if (storable) progress!.isStored = true;
      this.hasWritten = true;
      this.#rememberAndAbortIfCancelled(storedJob);
    });
    const clearIfLast = (): void => {
      if (this.#writeQueueTail === tail) this.#writeQueueTail = undefined;
    };
    const tail: Promise<void> = writing.then(clearIfLast, clearIfLast);
    this.#writeQueueTail = tail;
    return writing;
  }

  /**
   * Stores the last progress of an interrupted run, and sets a requeued job back to `waiting`. It
   * does not retry after a conflict, so that it never overwrites a later run.
   */
  saveInterrupted(isRequeued: boolean): Promise<unknown> | undefined {
    if (!this.hasNewProgress && !(isRequeued && this.hasWritten)) return this.#writeQueueTail;
    return this.writeInTurn(async () => {
      const record = this.#nextRecord(this.storedJob.record, {
        state: isRequeued ? "waiting" : "running",
      });
      const id = this.#ctx.messageId;
      // The final `true` allows the write even if the store has reached its size limit.
      const storedJob = record &&
        await this.#records.replace(id, this.storedJob, { record }, undefined, true);
      return storedJob ?? this.storedJob;
    });
  }

  /** Returns the record with `change` applied, or undefined if the record must stay as it is. */
  #nextRecord(
    record: JobRecord | undefined,
    { failure, delayMs = 0, ...change }: RunChange,
  ): JobRecord | undefined {
    if (isForeignTo(record, this)) return undefined;
    // Another URN's job may have ended during this run. Only a redrive may change a job's URN.
    if (hasOtherUrn(record, this) && !this.#isRevivingFailedJob) return undefined;
    // A parent whose record has expired would not own a new one, so it stores only how it ends.
    if (record === undefined && this.seed !== undefined && !isFinal(change.state)) return undefined;
    const { attempt, queue, urn } = this.#ctx;
    const oldFields: Partial<JobRecord> = record ?? {};
    const { state, progress: storedProgress } = oldFields;
    // A duplicate of the message may have been skipped as already processed, and stored `done`
    // first, without a result. Add this run's result.
    if (state === "done" && addsResult(record!, change)) {
      const { result, resultError } = change;
      return { ...record!, result, resultError, wasSkipped: undefined };
    }
    // A success overrides `failed`: a duplicate may have failed or been dropped during this run.
    const mayLeaveFailed = this.#isRevivingFailedJob ||
      (change.state === "done" && this.handlerOutput !== undefined);
    if (state === "done" || state === "cancelled" || (state === "failed" && !mayLeaveFailed)) {
      return undefined;
    }
    // The write after a timeout is not awaited, so a later attempt may have written first.
    if (
      change.state === "retrying" && !this.#isRevivingFailedJob &&
      attempt < (oldFields.attempt ?? 0)
    ) {
      return undefined;
    }
    // `progress` shows only the current attempt. Older progress moves to `lastProgress`, so that a
    // handler can still resume from it.
    const resumePoint = this.#findResumableProgress(record);
    const progressOfThisAttempt = attempt === oldFields.attempt && resumePoint === storedProgress
      ? storedProgress
      : undefined;
    const ownProgress = this.#storableProgress;
    const progress = ownProgress ? ownProgress.value : progressOfThisAttempt;
    const isLastProgressObsolete = progress !== undefined || change.state === "done";
    const updatedAtMs = this.#records.now();
    const cappedDelayMs = Math.ceil(Math.min(delayMs, MAX_DELAY_MS));
    const startsJob = state === undefined || state === "failed";
    const mayLackMessage = startsJob
      ? lostMessageFlag(this.#records.link, this.#ctx)
      : oldFields.mayLackMessage;
    const errorFields = failure &&
      toErrorFields(failure.error, updatedAtMs, this.#records.link.host);
    // Listings read records in the order of their expiry, so only a long delay is added to it.
    const isLongDelay = UNFINISHED_RETENTION_MS - delayMs < MIN_RETENTION_WHEN_DUE_MS;
    const { group, parentId, expiresAtMs = 0 } = oldFields;
    const addedMs = isLongDelay ? cappedDelayMs : 0;
    const lifetime = lifetimeOf(
      { state: change.state, group, parentId, expiresAtMs, updatedAtMs: updatedAtMs + addedMs },
      this.#retention,
    );
    const changedFields = {
      error: errorFields?.error,
      cause: errorFields?.cause,
      attempt,
      queue,
      urn,
      progress,
      mayLackMessage: isFinal(change.state) ? undefined : mayLackMessage,
      lastProgress: isLastProgressObsolete ? undefined : resumePoint,
      progressCreatedAt: ownProgress ? this.createdAtMs : oldFields.progressCreatedAt,
      retryAtMs: change.state === "retrying" ? updatedAtMs + cappedDelayMs : undefined,
      updatedAtMs,
    };
    // This runs for every job, and each further spread would copy the record slowly.
    return Object.assign({ ...record }, change, changedFields, lifetime) as JobRecord;
  }
}

/** Returns true if a done record lacks the outcome of its handler, and `change` has it. */
function addsResult(record: JobRecord, change: RunChange): boolean {
  if (record.result !== undefined) return false;
  const hasHandlerRun = change.state === "done" && !change.wasSkipped;
  return hasOutput(change) || (record.wasSkipped === true && hasHandlerRun);
}

/** Leaves the progress unsealed in a key service's outage, so that the state is still written. */
async function sealProgress(sealer: Sealer, progress: Progress): Promise<void> {
  progress.sealed ??= await sealer.sealProgress(progress.value).then(
    (value) => ({ value }),
    () => undefined,
  );
}
