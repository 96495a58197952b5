/**
 * Keeps a job's stored _record_ (state, progress and result) up to date during one _run_: one pass
 * of the job's message through the plugins and the handler. `JobWorker` drives the run.
 *
 * Other writers compete for the record: a cancel, a duplicate of the message, or the next attempt.
 * So every write is a compare-and-swap, and `run_changes.ts` decides whether the change still
 * applies. The writes of one run are serialized. If a read or write shows a cancel, the run is
 * aborted.
 *
 * `ctx["~run"]` is the worker's own state for the same run. Its `reason` is set once the run aborts.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { type Projection, projectionOf } from "../../core/projection.ts";
import type { JobTransactionState } from "../../internal/util/job_transaction.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { versionOf } from "../companion/timers/versions.ts";
import { precedesCancel } from "./cancel_fields.ts";
import type { Part } from "./groups.ts";
import type { HandlerOutput } from "./output_fields.ts";
import { ProgressBuffer, sealReport } from "./progress_buffer.ts";
import { type JobRecord, type Retention, UNFINISHED_RETENTION_MS } from "./record_format.ts";
import type { Edit, Records, VersionedRecord } from "./record_store.ts";
import {
  addsResult,
  changedRecord,
  type ChangingRun,
  findResumableProgress,
  judgeChange,
  MIN_RETENTION_WHEN_DUE_MS,
  type RunChange,
  withResult,
} from "./run_changes.ts";
import type { Sealer } from "./sealing.ts";
import { isForeignTo, isOwnedBy, type Role, roleOf, seedIn } from "./split_messages.ts";

export class JobRun implements ChangingRun, JobTransactionState {
  // These fields describe the handler's call, and are set as it starts, runs and returns.
  hasStarted = false;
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
  #storedJob: VersionedRecord;
  #hasWritten = false;
  #hasLateProgress = false;
  /** Created at the first report, because most handlers make none. */
  #progress: ProgressBuffer | undefined;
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
    this.#storedJob = storedJob;
    this.#wasFailedAtStart = storedJob.record?.state === "failed";
    this.#rememberAndAbortIfCancelled(storedJob);
  }

  /** The record and its version, as this run last read or wrote them. */
  get storedJob(): VersionedRecord {
    return this.#storedJob;
  }

  get isCancelled(): boolean {
    return this.#storedJob.record?.state === "cancelled";
  }

  /** True if this message was cancelled, and the id has since been restarted as a new job. */
  get isSuperseded(): boolean {
    return !this.isCancelled && precedesCancel(this.#storedJob.record, this.#ctx.delivery.body);
  }

  /** True when the handler has returned a result, and the record is `done` without one. */
  get isResultMissing(): boolean {
    const { record } = this.#storedJob;
    return record?.state === "done" && addsResult(record, this.completion);
  }

  /** The change that ends the job after a successful run. Only a parent needs to know of a skip. */
  get completion(): RunChange {
    const { wasSkippedByMark } = this.#ctx["~run"];
    const wasSkipped = this.#storedJob.record?.parentId !== undefined && wasSkippedByMark;
    return { ...this.handlerOutput, state: "done", wasSkipped: wasSkipped || undefined };
  }

  /** What this message is to the job's record, as last seen. */
  get role(): Role {
    return roleOf(this, this.#storedJob.record);
  }

  /** True if this message has waited for parts, even if their records are gone. */
  get isParent(): boolean {
    return this.seed !== undefined || this.parentRecord !== undefined;
  }

  /** The job's record, if it lists the parts of this message. */
  get parentRecord(): JobRecord | undefined {
    const { record } = this.#storedJob;
    return record?.group && isOwnedBy(record, this) ? record : undefined;
  }

  get seed(): string | undefined {
    return seedIn(this.#ctx["~extendedMeta"]);
  }

  get urn(): string {
    return this.#ctx.urn;
  }

  get attempt(): number {
    return this.#ctx.attempt;
  }

  get consumer(): string {
    return this.#ctx["~copyFor"] ?? this.#ctx.queue;
  }

  /** The stored progress from which the handler may resume, if any. */
  get lastProgress(): unknown {
    return findResumableProgress(this.#storedJob.record, this, this.#ctx.queue);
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

  get hasNewProgress(): boolean {
    return this.#progress?.latest?.isStored === false;
  }

  /** True once the handler has reported new progress after its signal aborted. */
  get hasLateProgress(): boolean {
    return this.#hasLateProgress;
  }

  get stagedProgress(): { readonly value: unknown } | undefined {
    return this.#progress?.staged;
  }

  /** True once a write of this run has completed, even if it had nothing to change. */
  get hasWritten(): boolean {
    return this.#hasWritten;
  }

  get isWriting(): boolean {
    return this.#writeQueueTail !== undefined;
  }

  get isRevivingFailedJob(): boolean {
    return this.#wasFailedAtStart && !this.#hasWritten;
  }

  /** Returns true if the record would be gone, or close to its expiry, after a delay. */
  expiresSoonAfter(delayMs: number): boolean {
    const { record } = this.#storedJob;
    // Without a record, a cancel would create one that lasts for the usual retention.
    const remainingMs = record ? record.expiresAtMs - this.#records.now() : UNFINISHED_RETENTION_MS;
    return remainingMs - delayMs < MIN_RETENTION_WHEN_DUE_MS;
  }

  /** Buffers a progress value until the next write. */
  progress(value: unknown): void {
    this.#progress ??= new ProgressBuffer();
    const change = this.#progress.report(value);
    // A stuck loop may keep reporting the same value, so only a new value counts as activity.
    if (change === "repeated") return;
    const workerRun = this.#ctx["~run"];
    workerRun.progressed();
    this.#hasLateProgress = workerRun.reason !== undefined;
  }

  /** Reads the record, to notice a cancel. It never rejects. */
  async checkForCancel(): Promise<void> {
    const jobBeforeRead = this.#storedJob;
    const fetchedJob = await this.#records.read(this.#ctx.messageId).catch(() => jobBeforeRead);
    // The id may be restarted as soon as this job is done. Keep the old record then, because this
    // run still needs it to expire the job's parts.
    if (this.#storedJob.record?.state === "done" && isForeignTo(fetchedJob.record, this)) {
      return;
    }
    // If `this.#storedJob` changed during the read, the result may be stale. Then accept only a cancel.
    if (this.#storedJob === jobBeforeRead || fetchedJob.record?.state === "cancelled") {
      this.#rememberAndAbortIfCancelled(fetchedJob);
    }
  }

  #rememberAndAbortIfCancelled(storedJob: VersionedRecord): void {
    this.#storedJob = storedJob;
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
      return this.#records.change(this.#ctx.messageId, edit, this.#storedJob);
    };
    return this.writeInTurn(() => this.sealer?.sealOutput(change).then(store) ?? store(change));
  }

  /** Runs a write after this run's earlier ones, and keeps the record that it returns. */
  writeInTurn(write: () => Promise<VersionedRecord>): Promise<void> {
    // Even an idle queue waits for a microtask, in which an abort listener may report progress.
    const writing = (this.#writeQueueTail ?? Promise.resolve()).then(async () => {
      const report = this.#progress?.latest;
      if (report && this.sealer) await sealReport(this.sealer, report);
      const staging = report && this.#progress!.stage(report, this.sealer !== undefined);
      const storedJob = await write();
      if (report && staging !== "unsealed") report.isStored = true;
      this.#hasWritten = true;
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
    if (!this.hasNewProgress && !(isRequeued && this.#hasWritten)) return this.#writeQueueTail;
    return this.writeInTurn(async () => {
      const record = this.#nextRecord(this.#storedJob.record, {
        state: isRequeued ? "waiting" : "running",
      });
      const id = this.#ctx.messageId;
      // The final `true` allows the write even if the store has reached its size limit.
      const storedJob = record &&
        await this.#records.replace(id, this.#storedJob, { record }, undefined, true);
      return storedJob ?? this.#storedJob;
    });
  }

  /** Returns the record with `change` applied, or undefined if the record must stay as it is. */
  #nextRecord(record: JobRecord | undefined, change: RunChange): JobRecord | undefined {
    switch (judgeChange(record, change, this)) {
      case "skip":
        return undefined;
      case "addResult":
        return withResult(record!, change);
      case "apply":
        return changedRecord(record, change, this, this.#ctx, this.#records, this.#retention);
    }
  }
}
