/**
 * Makes the records of _parts_ expire with the _top_: the job above them that is no part itself.
 * Until the top is done, they are kept for its sake; see `renewals.ts`.
 *
 * An expiry is stored twice: in the record, which readers trust, and as the due time of the store's
 * entry, which sweeps trust. To shorten it, moving the due time is enough, and sends no result to
 * the store again. To lengthen it, the record must be rewritten.
 *
 * @module
 */

import { CallBatcher } from "../companion/store/call_line.ts";
import type { TimerVersion } from "../companion/store/store.ts";
import { type Groups, type Part, partIdsIn } from "./groups.ts";
import { DEFAULT_KEEP_MS, isFinal, type JobRecord, type Retention } from "./record_format.ts";
import type { Edit, Records } from "./record_store.ts";
import { Sealed } from "./sealed.ts";

/** A call is full at this size of its records, because Redis copies each to compare its version. */
const EXPIRY_BATCH_BYTES = 4_194_304;

/** The parts of several parents share a call if they expire within the same span of this length. */
const SHARED_EXPIRY_MS = 10_000;

interface Postponement {
  readonly ref: TimerVersion;
  readonly expiresAtMs: number;
}

export class PartExpiry {
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #retention: Retention;
  readonly #postponements: CallBatcher<Postponement, undefined>;

  constructor(records: Records, groups: Groups, retention: Retention) {
    this.#records = records;
    this.#groups = groups;
    this.#retention = retention;
    this.#postponements = new CallBatcher<Postponement, undefined>(
      records.link.calls,
      records.clock,
      { call: (batch) => this.#postpone(batch), maxBatchBytes: EXPIRY_BATCH_BYTES },
    );
  }

  /**
   * Sets the expiries that follow from a job being done. A top's finished parts expire with it. So
   * does a _late_ part, which is done after its top. Any other job costs no store call.
   *
   * @param parent For a part, its parent's record as read after the part was done, if there is one.
   * @param recentParts For a top, its parts as read before its handler.
   */
  async afterDone(
    id: string,
    record: JobRecord,
    parent: JobRecord | undefined,
    recentParts?: readonly Part[],
  ): Promise<void> {
    if (record.parentId === undefined) {
      // A longer expiry rewrites the parts' results, and the handler may have changed these copies.
      const mayReuse = recentParts?.every((part) => part.record!.expiresAtMs >= record.expiresAtMs);
      const parts = mayReuse ? recentParts! : await this.#groups.readParts(record.group);
      return await this.#expireTrees(parts, record.expiresAtMs);
    }
    const expiresAtMs = await this.#findExpiryOfLatePart(id, record, parent);
    if (expiresAtMs === undefined) return;
    await this.#expireTrees(await this.#groups.readRecords([id]), expiresAtMs);
    // Counting this part has rewritten its parent's entry, which undid an earlier due time.
    if (listsPart(parent, id) && parent.parentId !== undefined) {
      await this.#expire(await this.#groups.readRecords([record.parentId]), expiresAtMs);
    }
  }

  /** Returns undefined if a job above the part may still read it. */
  async #findExpiryOfLatePart(
    id: string,
    { parentId, updatedAtMs }: JobRecord,
    parent: JobRecord | undefined,
  ): Promise<number | undefined> {
    // Walk up to the top, for as long as each ancestor still lists the job below it.
    let childId = id;
    let ancestorId = parentId;
    let ancestor = parent;
    while (listsPart(ancestor, childId)) {
      const { state, outlivesParent, expiresAtMs, parentId: nextId } = ancestor;
      const isTop = nextId === undefined;
      if (isTop) return state === "done" ? expiresAtMs : undefined;
      const mayBeRetried = state === "failed" && outlivesParent;
      if (!isFinal(state) || mayBeRetried) return undefined;
      childId = ancestorId!;
      ancestorId = nextId;
      ancestor = (await this.#records.read(ancestorId)).record;
    }
    // The top has expired or was restarted, so the part is kept like a job of its own.
    return updatedAtMs + Math.ceil(this.#retention.keepMs ?? DEFAULT_KEEP_MS);
  }

  /**
   * Sets the expiry of the finished parts in a list, and of theirs, to any depth. A failed part
   * instead gets `keepFailedMs`, if that ends later, and keeps its own parts.
   */
  async #expireTrees(parts: readonly Part[], expiresAtMs: number): Promise<void> {
    const keepFailedMs = Math.ceil(this.#retention.keepFailedMs ?? 0);
    const batchKey = {};
    while (parts.length > 0) {
      const expiringParts: Part[] = [];
      const keepingWrites: Promise<unknown>[] = [];
      for (const part of parts) {
        const { id, record } = part;
        if (record === undefined || !isFinal(record.state)) continue;
        const keptUntilMs = record.updatedAtMs + keepFailedMs;
        if (record.state === "failed" && keptUntilMs > expiresAtMs) {
          const kept = { ...record, outlivesParent: true, expiresAtMs: keptUntilMs } as const;
          keepingWrites.push(this.#records.replace(id, part, { record: kept }, batchKey, true));
        } else expiringParts.push(part);
      }
      await Promise.all(keepingWrites);
      await this.#expire(expiringParts, expiresAtMs);
      const nextIds = expiringParts.flatMap(({ record }) => partIdsIn(record));
      parts = await this.#groups.readRecords(nextIds);
    }
  }

  /** Sets the expiry of the finished parts in a list. */
  async #expire(parts: readonly Part[], expiresAtMs: number): Promise<void> {
    const records = this.#records;
    const batchKey = {};
    const lengthen: Edit = (record) =>
      record && record.expiresAtMs < expiresAtMs
        ? { record: { ...record, expiresAtMs } }
        : undefined;
    // A part is _joined_ once no parent needs it. Until then, a part with an encrypted result has
    // an expiry that older releases cannot read (see `sealed.ts`), which would stop their sweeps.
    const markJoined: Edit = (record) =>
      record?.state === "done" ? { record: { ...record, isJoined: true, expiresAtMs } } : undefined;
    const rewrites: Promise<unknown>[] = [];
    const shortenedParts: Part[] = [];
    for (const part of parts) {
      const { id, record } = part;
      if (record === undefined || !isFinal(record.state)) continue;
      if (record.state === "done" && record.result instanceof Sealed && !record.isJoined) {
        rewrites.push(records.change(id, markJoined, part, batchKey));
      } else if (record.expiresAtMs < expiresAtMs) {
        rewrites.push(records.change(id, lengthen, part, batchKey));
      } else if (record.state !== "cancelled") {
        // A cancelled part's record is never shortened, because it must still stop its message.
        shortenedParts.push(part);
      }
    }
    await Promise.all(rewrites);
    await Promise.all(shortenedParts.map(({ id, version, storedBytes = 0 }) => {
      const ref = records.refOf(id, version!);
      const ticket = { id: ref.id, bytes: storedBytes, caller: batchKey };
      return this.#postponements.submit({ ref, expiresAtMs }, ticket);
    }));
  }

  async #postpone(batch: readonly Postponement[]): Promise<[]> {
    const spans = Map.groupBy(
      batch,
      ({ expiresAtMs }) => Math.floor(expiresAtMs / SHARED_EXPIRY_MS),
    );
    for (const span of spans.values()) {
      const latestMs = Math.max(...span.map(({ expiresAtMs }) => expiresAtMs));
      await this.#records.call(
        "store jobs",
        (store, signal) => store.postpone(span.map(({ ref }) => ref), latestMs, signal),
      );
    }
    return [];
  }
}

/** Returns false if the parent has expired, or its id has been restarted. */
function listsPart(parent: JobRecord | undefined, id: string): parent is JobRecord {
  return parent?.group !== undefined && id.startsWith(parent.group.seed);
}
