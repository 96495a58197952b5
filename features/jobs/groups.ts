/**
 * Makes a _parent_ job wait for other jobs, its _parts_. Each job has a status record in a shared
 * store, and the field `group` of the parent's record tracks the parts.
 *
 * 1. The parent's message is stored as a _timer_, which workers _release_ (send to the broker) when
 *    it is due. At first it is due at the deadline for the parts.
 * 2. A part that ends sets its bit in `group.bits`, so a part that is delivered twice counts once.
 * 3. The write that sets the last bit also brings the timer forward, and the parent runs.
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
import { sleep } from "../../internal/util/time_outs.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { decodeTimer, DUE_MEMBER, encodeTimer } from "../companion/timers/timer.ts";
import { withMeta } from "../companion/timers/versions.ts";
import { type Group, isFinal, type JobRecord, statusOf, UNFINISHED_MS } from "./record.ts";
import type { Edit, Found, Records, Write } from "./records.ts";
import type { JobState, JobStatus } from "./types.ts";

/** The id of a part is a UUID whose last hexadecimal digits are its index. */
const INDEX_DIGITS = 6;
/** Maximum number of records whose expiry is changed per store call. */
const EXPIRY_BATCH_SIZE = 500;
/** How long `isMissingParts` waits for another publish to store more parts, and how it polls. */
const PARTS_GRACE_MS = 3_000;
const PARTS_POLL_MS = 100;

/** The default of `deadlineMs`. */
export const DEFAULT_DEADLINE_MS: number = 7 * 86_400_000;

export function newGroup(total: number): Omit<Group, "notBeforeMs"> {
  const bits = toBase64Text(new Uint8Array(Math.ceil(total / 8)));
  return { seed: uuid().slice(0, -INDEX_DIGITS), total, ended: 0, failed: 0, bits };
}

export function partIdsOf({ seed, total }: Pick<Group, "seed" | "total">): string[] {
  return Array.from(
    { length: total },
    (_, index) => seed + index.toString(16).padStart(INDEX_DIGITS, "0"),
  );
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

/** The id of a part, and its new state. */
type PartChange = readonly [id: string, state: JobState];

/** The changes of one job's parts that are not stored yet. */
interface ChangeBatch {
  readonly changes: PartChange[];
  readonly stored: Promise<void>;
}

/** Serializes this client's writes to the record of one parent. */
interface WriteQueue {
  /** The batch that still accepts changes, because its write has not begun. */
  nextBatch?: ChangeBatch | undefined;
  /** Resolves when the last queued write has finished. It never rejects. */
  tail: Promise<unknown>;
  /** The parent's record after the previous write, which saves the next write a read. */
  cachedParent?: Found;
}

/** Reads and updates parents and their parts for one client. */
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
   */
  partChanged(
    id: string,
    { parentId, state }: Pick<JobRecord, "parentId" | "state">,
  ): Promise<void> {
    if (parentId === undefined) return Promise.resolve();
    // On Cloudflare Workers (workerd), a write dies with the request that began it, so other
    // requests must not depend on it.
    if (isWorkerd()) return this.#storeChanges(parentId, [[id, state]]).then(() => {});
    // A store may choose a tenant's database by the async context, and a batch is written in the
    // context of its first part. So batch by seed: two tenants can use the same parent id, but
    // never the same seed.
    const seed = id.slice(0, -INDEX_DIGITS);
    const writes = this.#writeQueuesBySeed.get(seed) ?? { tail: Promise.resolve() };
    this.#writeQueuesBySeed.set(seed, writes);
    if (writes.nextBatch === undefined) {
      const changes: PartChange[] = [];
      const stored = writes.tail.then(async () => {
        writes.nextBatch = undefined;
        writes.cachedParent = await this.#storeChanges(parentId, changes, writes.cachedParent);
      });
      writes.nextBatch = { changes, stored };
      writes.tail = stored.catch(() => {}).then(() =>
        writes.nextBatch ?? this.#writeQueuesBySeed.delete(seed)
      );
    }
    writes.nextBatch.changes.push([id, state]);
    return writes.nextBatch.stored;
  }

  /**
   * Sets the missing bits of parts that have ended, so that the parent `id` does not wait for them.
   * Such a part is left behind by a retry that is interrupted after it has cleared the bit.
   */
  async recount(id: string): Promise<void> {
    const { group } = (await this.#records.read(id)).record ?? {};
    if (group === undefined) return;
    const ended = (await this.#readUnmarkedParts(group)).filter(({ record }) =>
      isFinal(record?.state)
    );
    if (ended.length > 0) {
      await this.#storeChanges(id, ended.map(({ id, record }) => [id, record!.state]));
    }
  }

  /** Applies changes to the parent's record with a compare-and-swap, and returns the result. */
  async #storeChanges(
    parentId: string,
    changes: readonly PartChange[],
    cached?: Found,
  ): Promise<Found> {
    const edit: Edit = (parent) => parent && this.#buildParentWrite(parent, changes);
    const found = await this.#records.change(parentId, edit, cached);
    // `change` returns `cached` itself if the edit found nothing to write. No swap has checked its
    // version then, and it may be stale, so try again with a fresh read.
    return found === cached ? await this.#records.change(parentId, edit) : found;
  }

  /**
   * Returns the parent's next record, with its timer if the last part has ended. Returns undefined
   * if there is nothing to write.
   */
  async #buildParentWrite(
    parent: JobRecord,
    changes: readonly PartChange[],
  ): Promise<Write | undefined> {
    const { group: before, state } = parent;
    if (before === undefined || state === "cancelled") return undefined;
    // A part of an earlier job with the same id has another seed.
    const group = withChanges(before, changes.filter(([id]) => id.startsWith(before.seed)));
    if (group.bits === before.bits && group.failed === before.failed) return undefined;
    const nowMs = this.#records.now();
    // The timer counts as released once all parts had ended or the parent has started. If a part
    // runs again after that, `deadlineAtMs` makes workers hold the parent back. It is not set
    // earlier, because it would also stop a parent whose timer an operator sends ahead of time.
    const wasReleased = before.ended === before.total || state !== "waiting" || parent.attempt > 0;
    const mustWaitAgain = wasReleased && changes.some(([, state]) => !isFinal(state));
    const record = {
      ...parent,
      group: mustWaitAgain
        ? { ...group, deadlineAtMs: deadlineAfterRedrive(parent, nowMs) }
        : group,
      updatedAtMs: isFinal(state) ? parent.updatedAtMs : nowMs,
    };
    const isDue = group.ended === group.total && state === "waiting";
    return { record, timers: isDue ? await this.#timerBroughtForward(parent) : [] };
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
    // The bits may be stale, since a 0.7.0 worker does not set bits in a failed parent. So check
    // the parts' own records.
    return (await this.#readUnmarkedParts(group)).some(({ record }) => !isFinal(record?.state));
  }

  /** Reads the records of the parts whose bit is not set. */
  #readUnmarkedParts(group: Group): Promise<(Found & { id: string })[]> {
    const endedBits = fromBase64(group.bits)!;
    return this.#readRecords(partIdsOf(group).filter((_, index) => !hasBit(endedBits, index)));
  }

  /**
   * Returns true if the parent's timer is not due yet and holds a message other than `body`. That
   * happens when a dead letter is redriven after its job was restarted.
   */
  async #isSupersededByTimer(timerId: string, body: Uint8Array): Promise<boolean> {
    const stored = await this.#records.readTimer(timerId);
    const timer = stored && decodeTimer(stored.data);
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
  async #timerBroughtForward({ timerId, group }: JobRecord): Promise<StoredTimer[]> {
    const stored = await this.#records.readTimer(timerId!);
    const timer = stored && decodeTimer(stored.data);
    const dueAtMs = Math.max(this.#records.now(), group!.notBeforeMs);
    if (timer === undefined || timer.dueAtMs <= dueAtMs) return [];
    // Monitoring counts a message's age from this field of `meta`. Update it, so that the wait for
    // the parts does not look like a backlog.
    const message = { ...timer.message, body: withMeta(timer.message.body, DUE_MEMBER, dueAtMs) };
    const version = this.#records.link.writer.nextId();
    return [{ ...stored!, version, dueAtMs, data: encodeTimer({ ...timer, dueAtMs, message }) }];
  }

  /** Reads the parts' statuses. A part whose publisher died before storing it is `waiting`. */
  async partsOf({ group, updatedAtMs }: JobRecord): Promise<JobStatus[]> {
    return (await this.#readParts(group)).map(({ id, record }) =>
      record ? statusOf(id, record) : { id, state: "waiting", attempt: 0, updatedAtMs }
    );
  }

  /**
   * Makes the records of done and failed parts expire with their parent's record. The store keeps a
   * record as a timer that is due at its expiry, so `postpone` sets the new time.
   */
  async expireParts({ group, expiresAtMs }: JobRecord): Promise<void> {
    const records = this.#records;
    const timers = (await this.#readParts(group))
      .filter(({ record }) => record?.state === "done" || record?.state === "failed")
      .map(({ id, version }) => records.refOf(id, version!));
    while (timers.length > 0) {
      const batch = timers.splice(0, EXPIRY_BATCH_SIZE);
      await records.call(
        "store jobs",
        (store, signal) => store.postpone(batch, expiresAtMs, signal),
      );
    }
  }

  #readParts(group: Group | undefined): Promise<(Found & { id: string })[]> {
    return this.#readRecords(group ? partIdsOf(group) : []);
  }

  #readRecords(ids: readonly string[]): Promise<(Found & { id: string })[]> {
    // Reads with the same key may be batched into one call of the store.
    const batchKey = {};
    return Promise.all(ids.map(async (id) => ({ id, ...await this.#records.read(id, batchKey) })));
  }
}

/** Returns a group with the bits and counts of its parts' new states. */
function withChanges(group: Group, changes: readonly PartChange[]): Group {
  const endedBits = fromBase64(group.bits)!;
  const storedFailedBits = fromBase64(group.failedBits ?? "")!;
  const failedBits = storedFailedBits.length > 0
    ? storedFailedBits
    : new Uint8Array(endedBits.length);
  let { ended, failed = 0 } = group;
  for (const [id, state] of changes) {
    const index = parseInt(id.slice(-INDEX_DIGITS), 16);
    ended += setBit(endedBits, index, isFinal(state));
    failed += setBit(failedBits, index, state === "failed");
  }
  const counted = { ...group, ended, bits: toBase64Text(endedBits) };
  // A group stored by 0.7.0 has no failure count, and a count started now could be too low.
  if (group.failed === undefined) return counted;
  return { ...counted, failed, failedBits: failed > 0 ? toBase64Text(failedBits) : undefined };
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
function deadlineAfterRedrive(
  { group, state, attempt, expiresAtMs }: JobRecord,
  nowMs: number,
): number {
  // The record of a waiting parent expires `UNFINISHED_MS` after its original deadline.
  const { deadlineMs = DEFAULT_DEADLINE_MS, deadlineAtMs = expiresAtMs - UNFINISHED_MS } = group!;
  const hasRun = state === "failed" || attempt > 0;
  return hasRun ? Math.max(deadlineAtMs, nowMs + deadlineMs) : deadlineAtMs;
}
