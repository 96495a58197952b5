/**
 * Keeps a _tree_ of jobs, a parent with its parts at any depth, alive while any of it is active.
 *
 * A job is _active_ when it ends, defers, retries or creates parts. The time of that activity is
 * now, or the end of its delay. If that is over a day past the record's `renewedAtMs`, the worker
 * _renews_ the tree below the _top_, the highest unfinished parent: default deadlines move to seven
 * days after the activity, and records last seven more. The whole tree is renewed, because a nested
 * parent may be waiting behind the parts of its siblings.
 *
 * Parts are written before their parents, so no parent outlasts a record that it needs. The active
 * job gets its `renewedAtMs` after the top, so its next delivery completes an interrupted renewal.
 *
 * @module
 */

import { isWorkerd } from "../../internal/util/workerd.ts";
import { MAX_DELAY_MS } from "../../runtime/api/retry.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { decodeTimer, DUE_MEMBER, encodeTimer } from "../companion/timers/timer.ts";
import { withMeta } from "../companion/timers/with_meta.ts";
import { DEFAULT_DEADLINE_MS, type Groups, isPartOf, type Part, partIdsIn } from "./groups.ts";
import type { JobRun } from "./job_run.ts";
import type { PartExpiry } from "./part_expiry.ts";
import { isFinal, type JobRecord, UNFINISHED_RETENTION_MS } from "./record_format.ts";
import type { Edit, Records, VersionedRecord } from "./record_store.ts";
import { isForeignTo, seedOf } from "./split_messages.ts";

const RENEWAL_INTERVAL_MS = 86_400_000;
/** Renewals this close together count as one, so that workers do not repeat each other's writes. */
const SAME_RENEWAL_MS = 60_000;
/** Maximum number of records of one level that are in memory at a time. */
const RENEWAL_BATCH_SIZE = 500;

interface Activity {
  readonly id: string;
  readonly atMs: number;
  /** Lets the store calls of the renewal be batched. */
  readonly batchKey: object;
}

export class Renewals {
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #partExpiry: PartExpiry;
  /** The renewals in progress. Two tenants can use the same id, but never the same seed. */
  readonly #runningBySeed: Map<string, Promise<void>> = new Map();

  constructor(records: Records, groups: Groups, partExpiry: PartExpiry) {
    this.#records = records;
    this.#groups = groups;
    this.#partExpiry = partExpiry;
  }

  /**
   * Renews the tree of an active job, if that is due. The caller must treat a rejection as an outage
   * and repeat the call, or results could expire before their parent reads them.
   *
   * @param delayMs The time until the job runs again, or until the last of its new parts is due.
   * @returns The `renewedAtMs` that new parts of this job inherit, if it belongs to a tree.
   */
  async renew(id: string, run: JobRun, delayMs = 0): Promise<number | undefined> {
    const { record } = run.storedJob;
    if (record === undefined || record.state === "cancelled") return undefined;
    const isInTree = record.parentId !== undefined || isUnfinishedParent(record);
    if (!isInTree || isForeignTo(record, run)) return undefined;
    const nowMs = this.#records.now();
    const atMs = nowMs + Math.ceil(Math.min(delayMs, MAX_DELAY_MS));
    // A time in the future comes from a long delay, whose renewal may not have reached the top.
    const { renewedAtMs } = record;
    const wasRenewedInPast = (renewedAtMs ?? Infinity) <= nowMs;
    const lastSureRenewalMs = wasRenewedInPast ? renewedAtMs : run.createdAtMs;
    if (!isStale(lastSureRenewalMs, atMs)) return renewedAtMs ?? lastSureRenewalMs;
    return await this.#renewIfStale({ id, atMs, batchKey: {} });
  }

  /** Renews the tree if any unfinished parent above the job needs it. Returns the top's time. */
  async #renewIfStale(activity: Activity): Promise<number | undefined> {
    while (true) {
      const parents = await this.#readUnfinishedParents(activity);
      const top = parents.at(-1);
      if (top === undefined) return undefined;
      if (!parents.some(({ record }) => isStale(record!.renewedAtMs, activity.atMs))) {
        return top.record!.renewedAtMs;
      }
      const { seed } = top.record!.group!;
      // On Cloudflare Workers (workerd), a write dies with the request that began it, so other
      // requests must not depend on it.
      const running = isWorkerd() ? undefined : this.#runningBySeed.get(seed);
      if (running !== undefined) {
        await running;
        continue;
      }
      const renewal = this.#renewTree(top, activity).finally(() =>
        this.#runningBySeed.delete(seed)
      );
      this.#runningBySeed.set(seed, renewal);
      await renewal;
      return Math.max(activity.atMs, top.record!.renewedAtMs ?? 0);
    }
  }

  /** Reads the job and those above it. Returns the unfinished parents among them, lowest first. */
  async #readUnfinishedParents({ id, batchKey }: Activity): Promise<Part[]> {
    const parents: Part[] = [];
    let job = await this.#records.read(id, batchKey);
    while (job.record !== undefined) {
      if (isUnfinishedParent(job.record)) parents.push({ id, ...job });
      const { parentId } = job.record;
      if (parentId === undefined) break;
      job = await this.#records.read(parentId, batchKey);
      if (!isPartOf(id, job.record)) break;
      id = parentId;
    }
    return parents;
  }

  async #renewTree(top: Part, activity: Activity): Promise<void> {
    const activeParts = await this.#renewParts(partIdsIn(top.record), activity);
    const { record } = await this.#renewRecord(top, activity, true);
    // `#renewParts` has extended the active job's record, but its `renewedAtMs` is set last.
    for (const part of activeParts) await this.#renewRecord(part, activity, true);
    // If the top was done meanwhile, these writes may have undone the expiry of its parts.
    if (record?.state !== "done") return;
    const parent = record.parentId === undefined ? {} : await this.#records.read(record.parentId);
    await this.#partExpiry.afterDone(top.id, record, parent.record);
  }

  /** Renews parts and their own parts. Returns the active job, if it is among them and unfinished. */
  async #renewParts(ids: readonly string[], activity: Activity): Promise<Part[]> {
    const activeParts: Part[] = [];
    for (let start = 0; start < ids.length; start += RENEWAL_BATCH_SIZE) {
      const parts = await this.#groups.readRecords(ids.slice(start, start + RENEWAL_BATCH_SIZE));
      const nestedIds = parts.flatMap(({ record }) => partIdsIn(record));
      activeParts.push(...await this.#renewParts(nestedIds, activity));
      await Promise.all(parts.map((part) => {
        const isActive = part.id === activity.id;
        if (isActive && !isFinal(part.record?.state)) activeParts.push(part);
        return this.#renewRecord(part, activity, !isActive);
      }));
    }
    return activeParts;
  }

  /**
   * Extends one record, and its deadline if it waits for parts.
   *
   * @param seen The record as it was before its own parts were renewed.
   * @param setsTime False leaves `renewedAtMs` as it is.
   */
  #renewRecord(
    seen: Part,
    { atMs, batchKey }: Activity,
    setsTime: boolean,
  ): Promise<VersionedRecord> {
    const deadlineAtMs = atMs + DEFAULT_DEADLINE_MS;
    const edit: Edit = async (record) => {
      if (record === undefined) return;
      const isAlreadyRenewed = (record.renewedAtMs ?? 0) >= atMs - SAME_RENEWAL_MS;
      if (isAlreadyRenewed) return;
      const { state, group, parentId } = record;
      const hasSameParts = group?.seed === seen.record?.group?.seed;
      // Once a job without a parent has ended or restarted, this tree no longer decides its expiry.
      if (parentId === undefined && (isFinal(state) || !hasSameParts)) return;
      const nowMs = this.#records.now();
      // Parts that were created meanwhile have not been renewed, and neither has their deadline.
      const timers = hasSameParts ? await this.#buildLaterTimer(record, deadlineAtMs) : [];
      // Older releases stored the default in `deadlineMs` too. A moved timer shows that case.
      const hasDefaultDeadline = group?.deadlineMs === undefined || timers.length > 0;
      // A chosen deadline is derived from the record's expiry, so that stays until it has passed.
      const neededAtMs = hasDefaultDeadline ? deadlineAtMs : nowMs;
      const awaitedUntilMs = group?.deadlineAtMs ?? 0;
      // A parent whose message has already arrived waits until this time, instead of in a timer.
      const extendsWait = hasDefaultDeadline && awaitedUntilMs > nowMs &&
        awaitedUntilMs < deadlineAtMs;
      return {
        record: {
          ...record,
          ...(setsTime && hasSameParts && { renewedAtMs: atMs }),
          ...(extendsWait && { group: { ...group!, deadlineAtMs } }),
          expiresAtMs: Math.max(record.expiresAtMs, neededAtMs + UNFINISHED_RETENTION_MS),
        },
        timers,
      };
    };
    return this.#records.change(seen.id, edit, seen, batchKey);
  }

  /** Returns a waiting parent's timer, due at a later deadline. The list is empty if it must stay. */
  async #buildLaterTimer(
    { state, group, timerId }: JobRecord,
    dueAtMs: number,
  ): Promise<StoredTimer[]> {
    if (state !== "waiting" || group === undefined || group.ended === group.total) return [];
    if ((group.deadlineMs ?? DEFAULT_DEADLINE_MS) !== DEFAULT_DEADLINE_MS) return [];
    const entry = await this.#records.readTimer(timerId!);
    const timer = entry && decodeTimer(entry.data);
    // A timer that is due may be on its way to the broker, and would then be sent twice.
    if (timer === undefined || timer.dueAtMs <= this.#records.now()) return [];
    // A message without a seed comes from a release that also stored the default deadline.
    const isChosen = group.deadlineMs !== undefined && seedOf(timer.message.body) !== undefined;
    if (isChosen || timer.dueAtMs >= dueAtMs) return [];
    // A worker compares this time with its clock, to recognize a parent that was sent early.
    const message = { ...timer.message, body: withMeta(timer.message.body, DUE_MEMBER, dueAtMs) };
    const version = this.#records.link.writer.nextId();
    return [{ ...entry!, version, dueAtMs, data: encodeTimer({ ...timer, dueAtMs, message }) }];
  }
}

function isUnfinishedParent({ state, group }: JobRecord): boolean {
  return group !== undefined && !isFinal(state);
}

function isStale(renewedAtMs: number | undefined, activeAtMs: number): boolean {
  return renewedAtMs === undefined || activeAtMs - renewedAtMs > RENEWAL_INTERVAL_MS;
}
