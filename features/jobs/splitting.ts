/**
 * _Splits_ a job: runs its handler's option `after`, and stores the _parts_ that this returns. The
 * job then waits for them like a parent that was published with its parts; see `groups.ts`.
 *
 * One compare-and-swap on the job's record stores the record, a copy of the message and every part.
 * Until it succeeds nothing is stored, so `after` may run again. Afterwards the original message is
 * only a duplicate (`split_messages.ts`), so however often it arrives, one list of parts runs.
 *
 * `created_parts_model_test.ts` checks this protocol under random kills, duplicates and outages.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import { codeOf, messageOf } from "../../core/thrown.ts";
import { tickIn } from "../../internal/util/tick_meta.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { isFullError } from "../../transports/kit/rules.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { precedesCancel } from "./cancel_fields.ts";
import { DEFAULT_DEADLINE_MS, initialDeadline, newGroup, partIdsOf } from "./groups.ts";
import type { JobRun } from "./job_run.ts";
import { computeDueTime, type PreparedMessage } from "./new_job.ts";
import type { PartBuilder } from "./new_parts.ts";
import { checkParts } from "./option_checks.ts";
import { copyAsParent } from "./parent_copy.ts";
import type { Group } from "./part_fields.ts";
import {
  type JobRecord,
  MAX_ID_LENGTH,
  UNFINISHED_RETENTION_MS,
  withoutHandlerData,
} from "./record_format.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import type { Renewals } from "./renewals.ts";
import { belongsToOtherStart } from "./restart_fields.ts";
import { roleOf } from "./split_messages.ts";
import { awaitStore, throwStoreOutage } from "./store_waits.ts";
import type { JobPart } from "./types.ts";

const MAX_PARTS_MIB = 16;
/** A client prepares and stores larger splits one at a time, because each takes much memory. */
const MAX_PARTS_WITHOUT_TURN = 1_000;
/** A store may refuse a large write for good, so this many failures use one of the job's attempts. */
const MAX_FAILED_WRITES = 3;

/** Everything that a split stores, apart from the fields that the record keeps. */
interface Split {
  readonly fields: Pick<JobRecord, "timerId" | "expiresAtMs" | "renewedAtMs"> & {
    readonly group: Group;
  };
  readonly entries: readonly StoredTimer[];
}

export class Splitter {
  readonly #records: Records;
  readonly #parts: PartBuilder;
  readonly #renewals: Renewals;
  /** Resolves when every large split that has begun so far has ended. */
  #lastLargeSplit: Promise<unknown> = Promise.resolve();

  constructor(records: Records, parts: PartBuilder, renewals: Renewals) {
    this.#records = records;
    this.#parts = parts;
    this.#renewals = renewals;
  }

  /**
   * Calls `listParts`, and stores the parts unless another delivery has changed the job meanwhile.
   * The run's `role` then shows what has become of the job.
   *
   * @param run Undefined for a message without a usable id.
   * @throws {NonRetriableError} if this message cannot be split.
   */
  async split(
    ctx: MessageContext,
    run: JobRun | undefined,
    listParts: () => unknown,
  ): Promise<void> {
    const refusal = this.#findObstacle(ctx, run);
    if (refusal !== undefined) throw refusalError(ctx, refusal);
    const parts = await listValidParts(ctx, listParts);
    if (parts.length === 0) return;
    if (parts.length <= MAX_PARTS_WITHOUT_TURN) {
      return await this.#prepareAndStore(ctx, run!, parts);
    }

    // The turn is awaited here, and not in a shared queue, to keep the job's own async context.
    const earlierSplits = this.#lastLargeSplit;
    const turn = Promise.withResolvers<void>();
    this.#lastLargeSplit = earlierSplits.then(() => turn.promise);
    const workerRun = ctx["~run"];
    try {
      await ctx.untimed(workerRun.race(earlierSplits));
      if (workerRun.reason) throw workerRun.reason;
      // A plugin that never returns must not keep the turn beyond the job's timeout.
      await workerRun.race(this.#prepareAndStore(ctx, run!, parts));
    } finally {
      turn.resolve();
    }
  }

  async #prepareAndStore(
    ctx: MessageContext,
    run: JobRun,
    parts: readonly JobPart[],
  ): Promise<void> {
    const split = await this.#prepare(ctx, run, parts);
    await ctx.untimed(run.writeInTurn(() => this.#store(ctx, run, split)));
  }

  /** Says why a message can never be split, if so. */
  #findObstacle(ctx: MessageContext, run: JobRun | undefined): string | undefined {
    if (ctx["~isPushed"]) {
      return "a webhook or a serverless function received it, and only a worker can wait for parts";
    }
    if (this.#records.link.host.transport.forCompanion?.staysInPlace?.(ctx.queue)) {
      return `a message cannot leave queue '${ctx.queue}' and return later, because that queue ` +
        "keeps an order or accepts no publishes. Use an ordinary queue";
    }
    if (tickIn(ctx["~extendedMeta"])?.overlap !== undefined) {
      return "its schedule has the option 'overlap', which cannot cover the wait for parts. " +
        "Remove that option, or let the scheduled handler publish the job";
    }
    const written = run?.projection;
    if (run === undefined || written?.messageId !== ctx.messageId) {
      return `its meta.id must have 1 to ${MAX_ID_LENGTH} characters`;
    }
    if ((ctx.delivery.route ?? written.urn) !== written.urn) {
      return "the broker routed it by another URN than the one in its body";
    }
    // The mark follows the handler, so it could not keep a duplicate from running its own parts.
    if (ctx["~run"].hasSharedKey) {
      return "the 'key' of idempotent() does not contain its id, so a duplicate with another id " +
        "would run parts too. Let 'key' return ctx.messageId for this job and its parts, and " +
        "publish duplicates with the same 'messageId'";
    }
    return isTaken(run, run.storedJob.record) ? TAKEN : undefined;
  }

  async #prepare(ctx: MessageContext, run: JobRun, parts: readonly JobPart[]): Promise<Split> {
    const records = this.#records;
    const emptyGroup = newGroup(parts.length);
    let bytes = 0;
    const addToSize = ({ body, headers }: PreparedMessage): void => {
      bytes += body.length + (headers ? JSON.stringify(headers).length : 0);
      if (bytes <= MAX_PARTS_MIB * 2 ** 20) return;
      const cure = "Give them references instead of the data";
      throw refusalError(ctx, `together they exceed ${MAX_PARTS_MIB} MiB. ${cure}`);
    };
    const origin = { urn: ctx.urn, queue: ctx.queue, traceId: ctx.traceId };
    const prepared = await this.#parts.prepareParts(
      parts,
      partIdsOf(emptyGroup),
      origin,
      addToSize,
    );
    const nowMs = records.now();
    const dueTimes = prepared.map((part) => computeDueTime(records, part));
    const delayMs = Math.max(...dueTimes) - nowMs;
    const renewedAtMs = await awaitStore(ctx, this.#renewals.renew(ctx.messageId, run, delayMs));
    const timer = records.link.writer.timerOf(
      ctx.queue,
      copyAsParent(ctx, emptyGroup.seed, records.link),
      Math.max(
        initialDeadline(dueTimes, undefined, nowMs),
        (renewedAtMs ?? 0) + DEFAULT_DEADLINE_MS,
      ),
      { isNew: true },
    );
    // If this job is a part itself, its own parent still needs its record.
    const expiresAtMs = Math.max(
      timer.dueAtMs + UNFINISHED_RETENTION_MS,
      run.storedJob.record?.parentId === undefined ? 0 : run.storedJob.record.expiresAtMs,
    );
    const parent = { id: ctx.messageId, expiresAtMs, partCount: prepared.length };
    // `findInheritedEncryption` reads these two fields in the part's worker.
    const inheritsEncryption = run.sealer ? true : run.storedJob.record?.inheritsEncryption;
    const encryptedParent = run.sealer && { urn: ctx.urn, queue: ctx.queue };
    const partEntries = prepared.flatMap((part) => {
      const { record, timers } = this.#parts.buildWrite(part, parent);
      const encryption = part.queue === ctx.queue ? { inheritsEncryption } : { encryptedParent };
      return [records.entryOf(part.id, { ...record, renewedAtMs, ...encryption }), ...timers];
    });
    const splitFrom = { consumer: run.consumer, createdAtMs: run.createdAtMs ?? null };
    const group = { ...emptyGroup, notBeforeMs: nowMs, splitFrom };
    const fields = { timerId: timer.id, expiresAtMs, renewedAtMs, group };
    return { fields, entries: [timer, ...partEntries] };
  }

  /** Writes the split, and returns the job's record as it is afterwards. */
  async #store(ctx: MessageContext, run: JobRun, split: Split): Promise<VersionedRecord> {
    const records = this.#records;
    const id = ctx.messageId;
    const failures: unknown[] = [];
    const noteFailure = (error: unknown): undefined =>
      isFullError(error) ? throwStoreOutage(error) : void failures.push(error);
    // A write that failed may still have been stored, so only the record shows what happened.
    for (let job = run.storedJob;; job = await records.read(id).catch(throwStoreOutage)) {
      const { record } = job;
      if (isTaken(run, record)) throw refusalError(ctx, TAKEN);
      if (record?.state === "cancelled" || record?.group !== undefined) return job;
      // The id was cancelled and published again meanwhile, so a worker would drop the copy.
      if (precedesCancel(record, ctx.delivery.body)) return job;
      if (ctx["~run"].reason) throw ctx["~run"].reason;
      if (failures.length === MAX_FAILED_WRITES) throw failures.at(-1);
      if (record?.state === "done" && record.parentId !== undefined) {
        throw refusalError(ctx, "it is a part that its parent has already counted as done");
      }
      const write = { record: this.#toParentRecord(ctx, record, split), timers: split.entries };
      const written = await records.replaceAlone(id, job, write).catch(noteFailure);
      if (written !== undefined) return written;
    }
  }

  #toParentRecord(ctx: MessageContext, record: JobRecord | undefined, split: Split): JobRecord {
    return {
      ...(record && withoutHandlerData(record)),
      state: "waiting",
      attempt: 0,
      queue: ctx.queue,
      urn: ctx.urn,
      updatedAtMs: this.#records.now(),
      ...split.fields,
      // A renewal may have extended a part's record since the split was prepared.
      expiresAtMs: Math.max(split.fields.expiresAtMs, record?.parentId ? record.expiresAtMs : 0),
    };
  }
}

const TAKEN = "another consumer or another publish has the record of that id. Give each consumer " +
  "a job with an id of its own";

/** Returns true if the record's job is not this message's, now or later. */
function isTaken(run: JobRun, record: JobRecord | undefined): boolean {
  const hasPublishedParts = record?.group !== undefined && record.group.splitFrom === undefined;
  return hasPublishedParts || belongsToOtherStart(record, run) ||
    roleOf(run, record) === "stranger";
}

async function listValidParts(ctx: MessageContext, listParts: () => unknown): Promise<JobPart[]> {
  const workerRun = ctx["~run"];
  workerRun.isListingParts = true;
  let parts: unknown;
  try {
    parts = await listParts();
  } finally {
    workerRun.isListingParts = false;
  }
  if (workerRun.reason) throw workerRun.reason;
  try {
    return checkParts(parts);
  } catch (cause) {
    throw codeOf(cause) === "invalid_option" ? refusalError(ctx, messageOf(cause)) : cause;
  }
}

function refusalError({ messageId }: MessageContext, reason: string): NonRetriableError {
  const shortId = messageId.slice(0, MAX_ID_LENGTH);
  return new NonRetriableError(`Cannot create the parts of job '${shortId}': ${reason}`);
}
