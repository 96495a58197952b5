/**
 * One run of a job in a worker, and the writes of its record.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { projectionOf } from "../../core/projection.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { runOf } from "../../runtime/api/other_releases.ts";
import { versionOf } from "../companion/timers/versions.ts";
import { precedesCancel } from "./cancelling.ts";
import { expiryOf, failureOf, type JobRecord, type Retention } from "./record.ts";
import type { Edit, Found, Records } from "./records.ts";
import { isOfOtherStart } from "./starts.ts";

/** A job is stored as `running` once it has lasted so long, and again at this interval. In milliseconds. */
const RUNNING_AFTER_MS = 200;
const HEARTBEAT_MS = 30_000;

/** The fields of a record that a run sets. */
export interface Change extends Pick<JobRecord, "state" | "result"> {
  /** What a failed attempt has thrown, which can be undefined. */
  readonly failure?: { readonly error: unknown };
}

/** Keeps the record of a job up to date while it runs, and notices a cancel. */
export class JobRun {
  /** The record, as this run has last seen it. */
  found: Found;
  /** True once this run has written the record. */
  hasWritten = false;
  /** True once the handler was called. */
  hasStarted = false;
  /** True once the handler has reported new progress after its abort. */
  hasLateProgress = false;
  /** Set when the handler has returned. */
  returned: Pick<JobRecord, "result"> | undefined;
  readonly #records: Records;
  readonly #ctx: MessageContext;
  readonly #retention: Retention;
  readonly #hadFailed: boolean;
  #progress: { readonly value: unknown; readonly text: string; isStored: boolean } | undefined;
  #writing: Promise<unknown> | undefined;
  #isOver = false;
  #messageVersion: string | undefined;

  constructor(records: Records, ctx: MessageContext, found: Found, retention: Retention) {
    this.#records = records;
    this.#ctx = ctx;
    this.#retention = retention;
    this.found = found;
    this.#hadFailed = found.record?.state === "failed";
    this.#saw(found);
  }

  get isCancelled(): boolean {
    return this.found.record?.state === "cancelled";
  }

  /** True when its message was cancelled, and the record belongs to a job that has started anew since. */
  get isSuperseded(): boolean {
    return !this.isCancelled && precedesCancel(this.found.record, this.#ctx.delivery.body);
  }

  /** True when the handler has returned a result, and the record is `done` without one. */
  get lacksResult(): boolean {
    const { record } = this.found;
    return record?.state === "done" && record.result === undefined &&
      this.returned?.result !== undefined;
  }

  get lastProgress(): unknown {
    return this.#lastProgressIn(this.found.record);
  }

  /** `created_at` of its message. */
  get createdAtMs(): number | undefined {
    return projectionOf(this.#ctx.delivery.body)?.createdAtMs ?? undefined;
  }

  get messageVersion(): string {
    return this.#messageVersion ??= versionOf(this.#ctx.delivery.body);
  }

  /** An event can reach two queues, and an id can be used again. Neither may go on from the progress of the other. */
  #lastProgressIn(record: JobRecord | undefined): unknown {
    const last = record?.progress === undefined ? record?.lastProgress : record.progress;
    if (last === undefined || record!.state === "done") return undefined;
    const { queue, progressCreatedAt: createdAtMs = this.createdAtMs } = record!;
    return queue === this.#ctx.queue && createdAtMs === this.createdAtMs ? last : undefined;
  }

  get hasNewProgress(): boolean {
    return this.#progress?.isStored === false;
  }

  /** True for the first write of a redrive, which alone may leave the state `failed`. */
  get #revives(): boolean {
    return this.#hadFailed && !this.hasWritten;
  }

  progress(value: unknown): void {
    const text = JSON.stringify(value);
    // A loop that hangs may repeat its last value.
    if (text !== this.#progress?.text) {
      const run = runOf(this.#ctx);
      run.progressed?.();
      this.hasLateProgress = run.reason !== undefined;
    }
    this.#progress = { value, text, isStored: false };
  }

  /** Stores the state and the progress at each poll, and looks for a cancel, until the result is called. */
  follow(): () => void {
    const { messageId } = this.#ctx;
    const stopListening = this.#records.listen(messageId, () => {
      if (this.#writing === undefined) void this.look();
    });
    void this.#poll();
    return () => {
      this.#isOver = true;
      stopListening();
    };
  }

  async #poll(): Promise<void> {
    const records = this.#records;
    const { clock, link: { host: { closing } } } = records;
    let dueAtMs = clock.elapsed() + RUNNING_AFTER_MS;
    const goesOn = (): boolean => !this.#isOver && !runOf(this.#ctx).reason && !closing.aborted;
    for (let poll = await records.nextPoll(); goesOn(); poll = await records.nextPoll()) {
      // No poll waits for the store, which may be slow or down. The next one tries again.
      if (this.#writing !== undefined) continue;
      if (clock.elapsed() >= dueAtMs || this.hasNewProgress) {
        this.write({ state: "running" }).then(
          () => dueAtMs = clock.elapsed() + HEARTBEAT_MS,
          () => {},
        );
      } else if (poll % 2 === 0 && this.hasWritten && this.found.record?.state !== "done") {
        void this.look();
      }
    }
  }

  /** Reads the record, to notice a cancel. It never rejects. */
  async look(): Promise<void> {
    const before = this.found;
    const found = await this.#records.read(this.#ctx.messageId).catch(() => before);
    // The id may restart as soon as this job is done, while this run still needs its own record to expire its parts.
    if (this.found.record?.state === "done" && isOfOtherStart(found.record, this)) return;
    if (this.found === before || found.record?.state === "cancelled") this.#saw(found);
  }

  #saw(found: Found): void {
    this.found = found;
    if (!this.isCancelled) return;
    const text = `Cannot go on with job '${this.#ctx.messageId}': it was cancelled`;
    // The handler may go on for long, and meanwhile the job must not look as if it had never started.
    if (this.hasStarted && !runOf(this.#ctx).reason) void this.#noteStart(found).catch(() => {});
    runOf(this.#ctx).cancel(new BabelQueueError("job_cancelled", text));
  }

  #noteStart(found: Found): Promise<unknown> {
    const { messageId, attempt } = this.#ctx;
    const edit: Edit = (record) =>
      record?.state === "cancelled" && record.attempt < attempt && !isOfOtherStart(record, this)
        ? { record: { ...record, attempt } }
        : undefined;
    return this.#records.change(messageId, edit, found);
  }

  /** Changes the record after the earlier writes of this run, unless it is final. */
  write(change: Change): Promise<void> {
    const edit: Edit = (record) => {
      const next = this.#changed(record, change);
      return next && { record: next };
    };
    return this.#inTurn(() => this.#records.change(this.#ctx.messageId, edit, this.found));
  }

  #inTurn(write: () => Promise<Found>): Promise<void> {
    const written = (this.#writing ?? Promise.resolve()).then(async () => {
      const progress = this.#progress;
      const found = await write();
      if (progress) progress.isStored = true;
      this.hasWritten = true;
      this.#saw(found);
    });
    const ended = (): void => void (this.#writing === writing && (this.#writing = undefined));
    const writing: Promise<void> = this.#writing = written.then(ended, ended);
    return written;
  }

  /** Stores the last progress of a run that is cut off. It tries once, so that it never overwrites a later run. */
  saveLast(isRequeued: boolean): Promise<unknown> | undefined {
    if (!this.hasNewProgress && !(isRequeued && this.hasWritten)) return this.#writing;
    return this.#inTurn(async () => {
      const record = this.#changed(this.found.record, {
        state: isRequeued ? "waiting" : "running",
      });
      const id = this.#ctx.messageId;
      const written = record &&
        await this.#records.replace(id, this.found, { record }, undefined, true);
      return written ?? this.found;
    });
  }

  #changed(record: JobRecord | undefined, { failure, ...change }: Change): JobRecord | undefined {
    if (isOfOtherStart(record, this)) return undefined;
    const { attempt, queue, urn } = this.#ctx;
    const { error: _error, cause: _cause, progress: earlier, ...kept } = record ??
      {} as Partial<JobRecord>;
    const { state } = kept;
    // A duplicate that has found the idempotency mark may have been first, and it has no result.
    if (state === "done" && kept.result === undefined && change.result !== undefined) {
      return { ...record!, result: change.result };
    }
    // A duplicate may have failed, or was dropped, while this run was succeeding.
    const mayRevive = this.#revives || (change.state === "done" && this.returned !== undefined);
    if (state === "done" || state === "cancelled" || (state === "failed" && !mayRevive)) {
      return undefined;
    }
    // The write after a timeout is not awaited, so the next attempt may have overtaken it.
    if (change.state === "retrying" && !this.#revives && attempt < (kept.attempt ?? 0)) {
      return undefined;
    }
    // The status shows the progress of the present attempt, and a handler may go on from that of any.
    const last = this.#lastProgressIn(record);
    const shown = attempt === kept.attempt && last === earlier ? earlier : undefined;
    const progress = this.#progress ? this.#progress.value : shown;
    const isPast = progress !== undefined || change.state === "done";
    const updatedAtMs = this.#records.now();
    const changed = {
      urn,
      ...kept,
      ...change,
      ...(failure && failureOf(failure.error, updatedAtMs, this.#records.link.host)),
      attempt,
      queue,
      progress,
      lastProgress: isPast ? undefined : last,
      progressCreatedAt: this.#progress ? this.createdAtMs : kept.progressCreatedAt,
      updatedAtMs,
    };
    return { ...changed, expiresAtMs: expiryOf(changed, this.#retention) };
  }
}
