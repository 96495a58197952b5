/**
 * Reads the stored _record_ of a job whose message a worker has received. If the message is a new
 * job that reuses the id of a cancelled or failed one, it replaces the old record first.
 *
 * @module
 */

import type { MessageContext, WaitingJobs } from "../../runtime/api/context.ts";
import { isNewJobAfterCancel, precedesExpiry } from "./cancel_fields.ts";
import { type JobRecord, UNFINISHED_RETENTION_MS } from "./record_format.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import { isNewJobAfterOldFailure, restartedRecord, restartIf } from "./restarting.ts";
import { StartReads } from "./start_reads.ts";
import { awaitStore, throwStoreOutage } from "./store_waits.ts";

export class JobReader {
  readonly #records: Records;
  /** One for each of the client's workers. */
  readonly #startReads: WeakMap<WaitingJobs, StartReads> = new WeakMap();
  #hasLastReadFailed = false;

  constructor(records: Records) {
    this.#records = records;
  }

  /** Reads the job's record. If an early read has found the job waiting, it needs no promise. */
  read(ctx: MessageContext): VersionedRecord | Promise<VersionedRecord> {
    const { calls } = this.#records.link;
    // Fail fast, or an unresponsive store would keep each job in its slot until the call times out.
    // The worker's polling for due timers notices when the store is back.
    if (this.#hasLastReadFailed && calls.isDown) throwStoreOutage(calls.error);
    const read = this.#readBeforeRun(ctx);
    if (!(read instanceof Promise) && read.record?.state === "waiting") return read;
    return awaitStore(ctx, this.#restartIfNew(ctx, Promise.resolve(read)));
  }

  /** Awaits a job's record, and replaces it if the message is a new job with an old job's id. */
  async #restartIfNew(
    ctx: MessageContext,
    read: Promise<VersionedRecord>,
  ): Promise<VersionedRecord> {
    let job = await read.catch((error) => {
      this.#hasLastReadFailed = true;
      throw error;
    });
    this.#hasLastReadFailed = false;
    if (job.expiredCancel) job = await this.#applyExpiredCancel(ctx, job, job.expiredCancel);
    const isNewJob = (record: JobRecord | undefined): boolean =>
      isNewJobAfterCancel(record, ctx.delivery.body) ||
      isNewJobAfterOldFailure(record, ctx, this.#records.now());
    return isNewJob(job.record) ? await restartIf(this.#records, ctx, job, isNewJob) : job;
  }

  #readBeforeRun(ctx: MessageContext): VersionedRecord | Promise<VersionedRecord> {
    // One job's read can serve others only if the store's server does not depend on the caller.
    const waiting = this.#records.link.calls.place && ctx["~waitingJobs"];
    if (waiting === undefined) return this.#records.read(ctx.messageId);
    const reads = this.#startReads.get(waiting) ?? new StartReads(this.#records, waiting);
    this.#startReads.set(waiting, reads);
    return reads.read({ id: ctx.messageId, delivery: ctx.delivery });
  }

  /**
   * Renews an expired cancel for a message that it concerns. A later message is a new job, which
   * inherits the time of the cancel, so that the cancelled message still does not run.
   */
  #applyExpiredCancel(
    ctx: MessageContext,
    job: VersionedRecord,
    cancelled: JobRecord,
  ): Promise<VersionedRecord> {
    const record = precedesExpiry(cancelled, ctx.delivery.body)
      ? { ...cancelled, expiresAtMs: this.#records.now() + UNFINISHED_RETENTION_MS }
      : restartedRecord(this.#records, ctx, cancelled);
    return this.#records.change(ctx.messageId, (current) => current ? undefined : { record }, job);
  }
}
