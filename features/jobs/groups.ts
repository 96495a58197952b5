/**
 * A job that waits for its parts. Its message is a timer that is due at its deadline, and the write that ends the last
 * part moves that timer to the present. Its record has a bit for each part, so a part that ends twice counts once.
 * A part that is redriven clears its bit.
 *
 * @module
 */

import { fromBase64, toBase64Text } from "../../core/base64.ts";
import { uuid } from "../../core/uuid.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { decodeTimer, DUE_MEMBER, encodeTimer } from "../companion/timers/timer.ts";
import { withMeta } from "../companion/timers/versions.ts";
import { type Group, isFinal, type JobRecord, statusOf, UNFINISHED_MS } from "./record.ts";
import type { Edit, Found, Records, Write } from "./records.ts";
import type { JobState, JobStatus } from "./types.ts";

/** The id of a part is a UUID whose last hexadecimal digits are its index. */
const INDEX_DIGITS = 6;
/** The most records whose expiry one call changes. */
const MAX_POSTPONED = 500;

/** The default of `deadlineMs`. */
export const DEFAULT_DEADLINE_MS: number = 7 * 86_400_000;

export function newGroup(total: number): Omit<Group, "notBeforeMs"> {
  const bits = toBase64Text(new Uint8Array(Math.ceil(total / 8)));
  return { seed: uuid().slice(0, -INDEX_DIGITS), total, ended: 0, failed: 0, bits };
}

export function partIdsOf({ seed, total }: Pick<Group, "seed" | "total">): string[] {
  return Array.from(
    { length: total },
    (_, at) => seed + at.toString(16).padStart(INDEX_DIGITS, "0"),
  );
}

/** Returns false for a part whose parent is cancelled, has started anew or has expired. */
export function isPartOf(id: string, parent: JobRecord | undefined): boolean {
  return parent?.group !== undefined && parent.state !== "cancelled" &&
    id.startsWith(parent.group.seed);
}

/** The id of a part, and its new state. */
type PartChange = readonly [id: string, state: JobState];

/** The changes of one job's parts that are not stored yet. */
interface Ending {
  readonly changes: PartChange[];
  readonly stored: Promise<void>;
}

/** The groups of one client. */
export class Groups {
  readonly #records: Records;
  /** For each seed: the parts that wait for the next write, and the end of the last one. */
  readonly #lines: Map<
    string,
    { next?: Ending | undefined; last: Promise<unknown>; found?: Found }
  > = new Map();

  constructor(records: Records) {
    this.#records = records;
  }

  /**
   * Notes in a job that one of its parts has ended, or runs again. All workers compete for that record, so each makes one write at a
   * time, with all the parts that have changed meanwhile. Bench line: `a group of 10,000 parts`.
   */
  partChanged(
    id: string,
    { parentId, state }: Pick<JobRecord, "parentId" | "state">,
  ): Promise<void> {
    if (parentId === undefined) return Promise.resolve();
    // On workerd the request that makes a shared write may end first.
    if (isWorkerd()) return this.#mark(parentId, [[id, state]]).then(() => {});
    // Two tenants can share a parent's id, but not a seed. So the context of any of these parts chooses the right store.
    const seed = id.slice(0, -INDEX_DIGITS);
    const line = this.#lines.get(seed) ?? { last: Promise.resolve() };
    this.#lines.set(seed, line);
    if (line.next === undefined) {
      const changes: PartChange[] = [];
      const stored = line.last.then(async () => {
        line.next = undefined;
        line.found = await this.#mark(parentId, changes, line.found);
      });
      line.next = { changes, stored };
      line.last = stored.catch(() => {}).then(() => line.next ?? this.#lines.delete(seed));
    }
    line.next.changes.push([id, state]);
    return line.next.stored;
  }

  /** Notes the parts that have ended without their bit, as after an interrupted retry. Their job would wait for them. */
  async recount(id: string): Promise<void> {
    const { group } = (await this.#records.read(id)).record ?? {};
    if (group === undefined) return;
    const ended = (await this.#readOpen(group)).filter(({ record }) => isFinal(record?.state));
    if (ended.length > 0) await this.#mark(id, ended.map(({ id, record }) => [id, record!.state]));
  }

  async #mark(parentId: string, changes: readonly PartChange[], known?: Found): Promise<Found> {
    const edit: Edit = (parent) => parent && this.#marked(parent, changes);
    const found = await this.#records.change(parentId, edit, known);
    // Only a write proves that an earlier reading is current.
    return found === known ? await this.#records.change(parentId, edit) : found;
  }

  async #marked(parent: JobRecord, changes: readonly PartChange[]): Promise<Write | undefined> {
    const { group: before, state } = parent;
    if (before === undefined || state === "cancelled") return undefined;
    // A part of an earlier job with the same id has another seed.
    const group = withChanges(before, changes.filter(([id]) => id.startsWith(before.seed)));
    if (group.bits === before.bits && group.failed === before.failed) return undefined;
    const nowMs = this.#records.now();
    // A job that is still a timer waits as that timer, so that it runs when an operator sends it now.
    const wasReleased = before.ended === before.total || state !== "waiting" || parent.attempt > 0;
    const isReopened = wasReleased && changes.some(([, state]) => !isFinal(state));
    const record = {
      ...parent,
      group: isReopened ? { ...group, deadlineAtMs: deadlineAfterRedrive(parent, nowMs) } : group,
      updatedAtMs: isFinal(state) ? parent.updatedAtMs : nowMs,
    };
    const isDue = group.ended === group.total && state === "waiting";
    return { record, timers: isDue ? await this.#dueNow(parent) : [] };
  }

  /** Returns true while a message of a job must wait: a part was redriven, or the job has started anew. */
  async awaitsParts({ group, timerId }: JobRecord, body: Uint8Array): Promise<boolean> {
    if (group === undefined || group.ended === group.total) return false;
    const isReopened = this.#records.now() < (group.deadlineAtMs ?? -Infinity);
    if (!isReopened && !await this.#overtakesTimer(timerId!, body)) return false;
    // A worker of 0.7.0 notes no end in a job that has failed.
    return (await this.#readOpen(group)).some(({ record }) => !isFinal(record?.state));
  }

  #readOpen(group: Group): Promise<(Found & { id: string })[]> {
    const bits = fromBase64(group.bits)!;
    return this.#read(partIdsOf(group).filter((_, index) => !hasBit(bits, index)));
  }

  /** Returns true for a message that comes while its job waits as another, such as a dead letter of an earlier start. */
  async #overtakesTimer(timerId: string, body: Uint8Array): Promise<boolean> {
    const stored = await this.#records.readTimer(timerId);
    const timer = stored && decodeTimer(stored.data);
    if (timer === undefined || timer.dueAtMs <= this.#records.now()) return false;
    // When an operator sends the timer now, its message may arrive before the timer is removed.
    const own = timer.message.body;
    return own.length !== body.length || own.some((byte, at) => byte !== body[at]);
  }

  /** Returns the timer of a parent with its new time, or none if the deadline has made it due already. */
  async #dueNow({ timerId, group }: JobRecord): Promise<StoredTimer[]> {
    const stored = await this.#records.readTimer(timerId!);
    const timer = stored && decodeTimer(stored.data);
    const dueAtMs = Math.max(this.#records.now(), group!.notBeforeMs);
    if (timer === undefined || timer.dueAtMs <= dueAtMs) return [];
    // Tools count the age of the message from this time, so that its wait is no backlog.
    const message = { ...timer.message, body: withMeta(timer.message.body, DUE_MEMBER, dueAtMs) };
    const version = this.#records.link.writer.nextId();
    return [{ ...stored!, version, dueAtMs, data: encodeTimer({ ...timer, dueAtMs, message }) }];
  }

  /** Reads the parts of a job. One that was never stored, because its publisher died, is `waiting`. */
  async partsOf({ group, updatedAtMs }: JobRecord): Promise<JobStatus[]> {
    return (await this.#readParts(group)).map(({ id, record }) =>
      record ? statusOf(id, record) : { id, state: "waiting", attempt: 0, updatedAtMs }
    );
  }

  /** Lets the parts that have ended expire with their job. Until then they were kept beyond its deadline. */
  async expireParts({ group, expiresAtMs }: JobRecord): Promise<void> {
    const records = this.#records;
    const timers = (await this.#readParts(group))
      .filter(({ record }) => record?.state === "done" || record?.state === "failed")
      .map(({ id, version }) => records.timerOf(id, version!));
    while (timers.length > 0) {
      const some = timers.splice(0, MAX_POSTPONED);
      await records.call(
        "store jobs",
        (store, signal) => store.postpone(some, expiresAtMs, signal),
      );
    }
  }

  #readParts(group: Group | undefined): Promise<(Found & { id: string })[]> {
    return this.#read(group ? partIdsOf(group) : []);
  }

  #read(ids: readonly string[]): Promise<(Found & { id: string })[]> {
    const caller = {};
    return Promise.all(ids.map(async (id) => ({ id, ...await this.#records.read(id, caller) })));
  }
}

/** Returns a group with the bits and counts of its parts' new states. */
function withChanges(group: Group, changes: readonly PartChange[]): Group {
  const bits = fromBase64(group.bits)!;
  const failedBits = fromBase64(group.failedBits ?? "")!;
  const failures = failedBits.length > 0 ? failedBits : new Uint8Array(bits.length);
  let { ended, failed = 0 } = group;
  for (const [id, state] of changes) {
    const index = parseInt(id.slice(-INDEX_DIGITS), 16);
    ended += setBit(bits, index, isFinal(state));
    failed += setBit(failures, index, state === "failed");
  }
  const counted = { ...group, ended, bits: toBase64Text(bits) };
  if (group.failed === undefined) return counted;
  return { ...counted, failed, failedBits: failed > 0 ? toBase64Text(failures) : undefined };
}

function hasBit(bits: Uint8Array, index: number): boolean {
  return (bits[index >> 3]! & 1 << (index & 7)) !== 0;
}

/** Returns the change in the number of bits that are set. */
function setBit(bits: Uint8Array, index: number, isSet: boolean): number {
  if (hasBit(bits, index) === isSet) return 0;
  bits[index >> 3]! ^= 1 << (index & 7);
  return isSet ? 1 : -1;
}

/** A job that has failed may be redriven long after its deadline, so its wait begins again. */
function deadlineAfterRedrive(
  { group, state, attempt, expiresAtMs }: JobRecord,
  nowMs: number,
): number {
  const { deadlineMs = DEFAULT_DEADLINE_MS, deadlineAtMs = expiresAtMs - UNFINISHED_MS } = group!;
  const hasRun = state === "failed" || attempt > 0;
  return hasRun ? Math.max(deadlineAtMs, nowMs + deadlineMs) : deadlineAtMs;
}
