/**
 * Makes a _parent_ job wait for other jobs, its _parts_. Each job has a status record in a shared
 * store, and the field `group` of the parent's record tracks the parts.
 *
 * 1. The parent's message is stored as a _timer_, which workers _release_ (send to the broker) when
 *    it is due. At first it is due at the deadline for the parts, which `renewals.ts` moves.
 * 2. A part that ends sets its bit in `group.bits`, so a part that is delivered twice counts once.
 * 3. The write that sets the last bit also brings the timer forward. The parent then runs, if
 *    `part_check.ts` finds that its parts are done.
 *
 * An operator can redrive a failed part, which clears its bit. The parent's timer may be gone by
 * then, so a worker that receives a parent asks `awaitsParts` whether it must still wait.
 *
 * A part's id is the group's _seed_, a random prefix, plus the part's index. A parent that is
 * restarted under the same id gets a new seed, so its old parts no longer count.
 *
 * @module
 */

import { fromBase64, toBase64Text } from "../../core/base64.ts";
import { uuid } from "../../core/uuid.ts";
import { sleep } from "../../internal/util/timeouts.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { decodeTimer, DUE_MEMBER, encodeTimer } from "../companion/timers/timer.ts";
import { withMeta } from "../companion/timers/with_meta.ts";
import type { Group } from "./part_fields.ts";
import { isFinal, type JobRecord, statusOf, UNFINISHED_RETENTION_MS } from "./record_format.ts";
import type { Edit, Records, VersionedRecord, Write } from "./record_store.ts";
import type { JobState, JobStatus } from "./types.ts";

/** The id of a part is a UUID whose last hexadecimal digits are its index. */
const PART_INDEX_DIGITS = 6;
/** `isMissingParts` gives up when no further part has appeared for this long. */
const PARTS_GRACE_MS = 3_000;
const PARTS_POLL_MS = 100;

/** How long a parent without the option `deadlineMs` waits for its next part to end. */
export const DEFAULT_DEADLINE_MS: number = 7 * 86_400_000;

/**
 * Returns when a new parent stops waiting for parts that are due at the given times.
 *
 * @param deadlineMs The publish option. It counts from now, unless no part would be due by then.
 */
export function initialDeadline(
  partDueTimes: readonly number[],
  deadlineMs: number | undefined,
  nowMs: number,
): number {
  if (partDueTimes.length === 0) return 0;
  if (deadlineMs === undefined) return Math.max(...partDueTimes) + DEFAULT_DEADLINE_MS;
  const firstDueAtMs = Math.min(...partDueTimes);
  return (nowMs + deadlineMs <= firstDueAtMs ? firstDueAtMs : nowMs) + deadlineMs;
}

/** Returns when a parent that has already run stops waiting, if it waits for its parts again. */
export function repeatedDeadline({ group, renewedAtMs = 0 }: JobRecord, nowMs: number): number {
  const { deadlineMs } = group!;
  if (deadlineMs !== undefined) return nowMs + deadlineMs;
  // After a long delay, the tree is renewed ahead of time, and no activity before then moves this.
  return Math.max(nowMs, renewedAtMs) + DEFAULT_DEADLINE_MS;
}

export function newGroup(total: number): Omit<Group, "notBeforeMs"> {
  const bits = toBase64Text(new Uint8Array(Math.ceil(total / 8)));
  return { seed: uuid().slice(0, -PART_INDEX_DIGITS), total, ended: 0, failed: 0, bits };
}

export function partIdsOf({ seed, total }: Pick<Group, "seed" | "total">): string[] {
  return Array.from(
    { length: total },
    (_, index) => seed + index.toString(16).padStart(PART_INDEX_DIGITS, "0"),
  );
}

/** Returns the ids of a job's own parts. A job that is no parent has none. */
export function partIdsIn(record: JobRecord | undefined): string[] {
  return record?.group ? partIdsOf(record.group) : [];
}

/** Returns false for a part whose parent is cancelled, was restarted or has expired. */
export function isPartOf(id: string, parent: JobRecord | undefined): boolean {
  return parent?.group !== undefined && parent.state !== "cancelled" &&
    id.startsWith(parent.group.seed);
}

/**
 * Returns true if a parent waits for parts that were never stored, because its publish failed
 * halfway. A publish that is still in progress looks the same, so this waits as long as more parts
 * keep appearing.
 */
export async function isMissingParts(
  records: Records,
  parent: JobRecord,
  signal: AbortSignal | undefined,
): Promise<boolean> {
  const { state, group } = parent;
  if (state !== "waiting" || group === undefined || group.ended === group.total) return false;
  const { clock, link } = records;
  let missingIds = partIdsOf(group);
  let giveUpAtMs = clock.elapsed() + PARTS_GRACE_MS;
  while (true) {
    const batchKey = {};
    const parts = await Promise.all(missingIds.map((id) => records.read(id, batchKey)));
    const stillMissingIds = missingIds.filter((_, index) => parts[index]!.version === undefined);
    if (stillMissingIds.length === 0) return false;
    if (stillMissingIds.length < missingIds.length) giveUpAtMs = clock.elapsed() + PARTS_GRACE_MS;
    if (clock.elapsed() >= giveUpAtMs || link.host.closing.aborted) return true;
    missingIds = stillMissingIds;
    await sleep(clock, PARTS_POLL_MS, link.host.closing);
    signal?.throwIfAborted();
  }
}

/** A part's record, which is absent if it was never stored or has expired. */
export type Part = VersionedRecord & { readonly id: string };

/** Returns the parts' statuses. A part whose publisher died before storing it is `waiting`. */
export function statusesOf(parts: readonly Part[], { updatedAtMs }: JobRecord): JobStatus[] {
  return parts.map(({ id, record }) =>
    record ? statusOf(id, record) : { id, state: "waiting", attempt: 0, updatedAtMs }
  );
}

/** Returns a function that says whether the parent has counted the part at an index as ended. */
export function endedFlagsOf({ bits }: Group): (index: number) => boolean {
  const endedBits = fromBase64(bits)!;
  return (index) => hasBit(endedBits, index);
}

/**
 * Returns a function that says whether the parent has counted the part at an index as done or
 * cancelled. A group that has no count of failures cannot tell, and so has no such part.
 */
export function endedWithoutFailureFlagsOf(group: Group): (index: number) => boolean {
  const hasEnded = endedFlagsOf(group);
  const failedBits = fromBase64(group.failedBits ?? "")!;
  return (index) => group.failed !== undefined && hasEnded(index) && !hasBit(failedBits, index);
}

type PartChange = readonly [id: string, state: JobState, receivedFrom?: string | undefined];

/** The changes of one parent's parts that share a write. `stored` settles when that write does. */
interface ChangeBatch {
  readonly changes: PartChange[];
  readonly stored: Promise<JobRecord | undefined>;
}

/** Serializes this client's writes to the record of one parent. */
interface WriteQueue {
  /** The batch that still accepts changes, because its write has not begun. */
  nextBatch?: ChangeBatch | undefined;
  /** Resolves when the last queued write has finished. It never rejects. */
  tail: Promise<unknown>;
  /** The parent's record after the previous write, which saves the next write a read. */
  cachedParent?: VersionedRecord;
}

export class Groups {
  readonly #records: Records;
  readonly #writeQueuesBySeed: Map<string, WriteQueue> = new Map();

  constructor(records: Records) {
    this.#records = records;
  }

  /**
   * Records in the parent that a part has ended, or runs again. All workers compete for the
   * parent's record, so each worker makes one write at a time, with all the changes that have
   * accumulated. The benchmark `a group of 10,000 parts` measures this.
   *
   * @param receivedFrom The queue from which a worker received the part, if a worker has ended it.
   * @returns The record that has the parent's id afterwards, if any.
   */
  recordPartChange(
    id: string,
    { parentId, state }: Pick<JobRecord, "parentId" | "state">,
    receivedFrom?: string,
  ): Promise<JobRecord | undefined> {
    if (parentId === undefined) return Promise.resolve(undefined);
    // On Cloudflare Workers (workerd), a write dies with the request that began it, so other
    // requests must not depend on it.
    if (isWorkerd()) {
      return this.#storeChanges(parentId, [[id, state, receivedFrom]]).then(({ record }) => record);
    }
    // A store may choose a tenant's database by the async context, and a batch is written in the
    // context of its first part. So batch by seed: two tenants can use the same parent id, but
    // never the same seed.
    const seed = id.slice(0, -PART_INDEX_DIGITS);
    const queue = this.#writeQueuesBySeed.get(seed) ?? { tail: Promise.resolve() };
    this.#writeQueuesBySeed.set(seed, queue);
    if (queue.nextBatch === undefined) {
      const changes: PartChange[] = [];
      const stored = queue.tail.then(async () => {
        queue.nextBatch = undefined;
        queue.cachedParent = await this.#storeChanges(parentId, changes, queue.cachedParent);
        return queue.cachedParent.record;
      });
      queue.nextBatch = { changes, stored };
      // Forget the queue after this write, unless another batch is waiting by then.
      queue.tail = stored.catch(() => {}).then(() => {
        if (queue.nextBatch === undefined) this.#writeQueuesBySeed.delete(seed);
      });
    }
    queue.nextBatch.changes.push([id, state, receivedFrom]);
    return queue.nextBatch.stored;
  }

  /**
   * Sets the missing bits of parts that have ended, so that the parent `id` does not wait for them.
   * An operator's retry leaves such a part if it stops between clearing the bit and restarting it.
   *
   * @param shouldCount Says which states count. By default, all final ones do.
   */
  async recount(
    id: string,
    shouldCount: (state: JobState | undefined) => boolean = isFinal,
  ): Promise<void> {
    const { group } = (await this.#records.read(id)).record ?? {};
    if (group === undefined) return;
    const endedParts = (await this.#readPartsWithoutBit(group)).filter(({ record }) =>
      shouldCount(record?.state)
    );
    if (endedParts.length > 0) {
      await this.#storeChanges(id, endedParts.map(({ id, record }) => [id, record!.state]));
    }
  }

  /** Applies changes to the parent's record with a compare-and-swap, and returns the result. */
  async #storeChanges(
    parentId: string,
    changes: readonly PartChange[],
    cachedParent?: VersionedRecord,
  ): Promise<VersionedRecord> {
    const edit: Edit = (parent) => parent && this.#buildParentWrite(parent, changes);
    const newParent = await this.#records.change(parentId, edit, cachedParent);
    // `change` returns `cachedParent` itself if the edit found nothing to write. The store has not
    // checked its version then, and it may be stale, so try again with a fresh read.
    return newParent === cachedParent ? await this.#records.change(parentId, edit) : newParent;
  }

  /**
   * Returns the parent's next record, with its timer if the last part has ended. Returns undefined
   * if there is nothing to write.
   */
  async #buildParentWrite(
    parent: JobRecord,
    changes: readonly PartChange[],
  ): Promise<Write | undefined> {
    const { group: oldGroup, state } = parent;
    if (oldGroup === undefined || state === "cancelled") return undefined;
    // A part of an earlier job with the same id has another seed.
    const group = applyChanges(oldGroup, changes.filter(([id]) => id.startsWith(oldGroup.seed)));
    if (group.bits === oldGroup.bits && group.failed === oldGroup.failed) return undefined;
    const nowMs = this.#records.now();
    // The parent's timer counts as released if all parts had ended or the parent has started. If a
    // part runs again after that, `deadlineAtMs` tells workers to delay the parent. The field is
    // not set earlier, because it would also delay a parent that an operator sends ahead of time.
    const wasReleased = oldGroup.ended === oldGroup.total || state !== "waiting" ||
      parent.attempt > 0;
    const mustWaitAgain = wasReleased && changes.some(([, state]) => !isFinal(state));
    const record = {
      ...parent,
      group: mustWaitAgain
        ? { ...group, deadlineAtMs: deadlineAfterRedrive(parent, nowMs) }
        : group,
      updatedAtMs: isFinal(state) ? parent.updatedAtMs : nowMs,
    };
    // A parent can have started and still need its timer, if a failover has undone its release.
    const isReadyToRun = group.ended === group.total && !isFinal(state);
    if (!isReadyToRun) return { record };
    // A part on the parent's own queue has waited behind that queue's backlog, so the parent need
    // not wait again. Other parents join the tail, or slow ones would run newest first.
    const takesPlaceOfPart = changes.some(([, , receivedFrom]) => receivedFrom === parent.queue);
    return { record, timers: await this.buildEarlierTimer(parent, takesPlaceOfPart) };
  }

  /**
   * Returns true if a parent's message has arrived but must not run yet, because parts are
   * unfinished after a redrive or a restart. A parent that arrives at its deadline runs without
   * them.
   */
  async awaitsParts({ group, timerId }: JobRecord, body: Uint8Array): Promise<boolean> {
    if (group === undefined || group.ended === group.total) return false;
    const awaitsRedrivenPart = this.#records.now() < (group.deadlineAtMs ?? -Infinity);
    if (!awaitsRedrivenPart && !await this.#isSupersededByTimer(timerId!, body)) return false;
    // The bits may be stale, because a group stored by release 0.7.0 lacks those of parts that
    // ended while the parent was failed. So check the parts' own records.
    return (await this.#readPartsWithoutBit(group)).some(({ record }) => !isFinal(record?.state));
  }

  #readPartsWithoutBit(group: Group): Promise<Part[]> {
    const hasEnded = endedFlagsOf(group);
    return this.readRecords(partIdsOf(group).filter((_, index) => !hasEnded(index)));
  }

  /**
   * Returns true if the parent's timer is not due yet and holds a message other than `body`. That
   * happens when a dead letter is redriven after its job was restarted.
   */
  async #isSupersededByTimer(timerId: string, body: Uint8Array): Promise<boolean> {
    const entry = await this.#records.readTimer(timerId);
    const timer = entry && decodeTimer(entry.data);
    if (timer === undefined || timer.dueAtMs <= this.#records.now()) return false;
    // Compare the bodies, because the timer's own message can arrive early too: an operator may
    // have sent it, and not yet removed the timer.
    const timerBody = timer.message.body;
    return timerBody.length !== body.length ||
      timerBody.some((byte, index) => byte !== body[index]);
  }

  /**
   * Returns the parent's timer, due as soon as the parent's own delay allows. The list is empty if
   * the timer is gone, or is due by then anyway.
   */
  async buildEarlierTimer(
    { timerId, group }: JobRecord,
    takesPlaceOfPart: boolean,
  ): Promise<StoredTimer[]> {
    const entry = await this.#records.readTimer(timerId!);
    const timer = entry && decodeTimer(entry.data);
    const nowMs = this.#records.now();
    const dueAtMs = Math.max(nowMs, group!.notBeforeMs);
    if (timer === undefined || timer.dueAtMs <= dueAtMs) return [];
    // Monitoring counts a message's age from the due time in its `meta`. Update that time, so that
    // the wait for the parts does not look like a backlog.
    const body = withMeta(timer.message.body, DUE_MEMBER, dueAtMs);
    const toHead = takesPlaceOfPart && dueAtMs === nowMs;
    const message = {
      ...timer.message,
      body,
      timer: { ...timer.message.timer, ...(toHead && { toHead }) },
    };
    const version = this.#records.link.writer.nextId();
    return [{ ...entry!, version, dueAtMs, data: encodeTimer({ ...timer, dueAtMs, message }) }];
  }

  async readPartStatuses(parent: JobRecord): Promise<JobStatus[]> {
    return statusesOf(await this.readParts(parent.group), parent);
  }

  readParts(group: Group | undefined): Promise<Part[]> {
    return this.readRecords(group ? partIdsOf(group) : []);
  }

  readRecords(ids: readonly string[]): Promise<Part[]> {
    // Reads with the same key may be batched into one call of the store.
    const batchKey = {};
    return Promise.all(ids.map(async (id) => ({ id, ...await this.#records.read(id, batchKey) })));
  }
}

/** Returns a group with the bits and counts of its parts' new states. */
function applyChanges(group: Group, changes: readonly PartChange[]): Group {
  const endedBits = fromBase64(group.bits)!;
  const storedFailedBits = fromBase64(group.failedBits ?? "")!;
  const failedBits = storedFailedBits.length > 0
    ? storedFailedBits
    : new Uint8Array(endedBits.length);
  let { ended, failed = 0 } = group;
  for (const [id, state] of changes) {
    const index = parseInt(id.slice(-PART_INDEX_DIGITS), 16);
    ended += setBit(endedBits, index, isFinal(state));
    failed += setBit(failedBits, index, state === "failed");
  }
  const nextGroup = { ...group, ended, bits: toBase64Text(endedBits) };
  // Release 0.7.0 stored no failure count, and a count started now could be too low.
  if (group.failed === undefined) return nextGroup;
  return { ...nextGroup, failed, failedBits: failed > 0 ? toBase64Text(failedBits) : undefined };
}

function hasBit(bits: Uint8Array, index: number): boolean {
  return (bits[index >> 3]! & 1 << (index & 7)) !== 0;
}

/** Sets or clears a bit. Returns the change in the number of set bits: 1, 0 or -1. */
function setBit(bits: Uint8Array, index: number, isSet: boolean): number {
  if (hasBit(bits, index) === isSet) return 0;
  bits[index >> 3]! ^= 1 << (index & 7);
  return isSet ? 1 : -1;
}

/**
 * Returns the time until which a parent waits for a redriven part. If the parent has run, its
 * deadline may be long past, so it gets a full `deadlineMs` again.
 */
function deadlineAfterRedrive(parent: JobRecord, nowMs: number): number {
  const { group, state, attempt, expiresAtMs } = parent;
  // The record of a waiting parent expires `UNFINISHED_RETENTION_MS` after its deadline.
  const { deadlineAtMs = expiresAtMs - UNFINISHED_RETENTION_MS } = group!;
  const hasRun = state === "failed" || attempt > 0;
  return hasRun ? Math.max(deadlineAtMs, repeatedDeadline(parent, nowMs)) : deadlineAtMs;
}
