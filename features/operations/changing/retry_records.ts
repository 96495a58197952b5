/**
 * Reads and keeps the status _records_ of the jobs that a retry examines. A _parent_ is a job that
 * waits for other jobs, its _parts_. A job's _ancestors_ are its parent, that job's parent, and so
 * on.
 *
 * @module
 */

import { isPartOf, partIdsIn } from "../../jobs/groups.ts";
import type { JobRecord } from "../../jobs/record_format.ts";
import type { Records } from "../../jobs/record_store.ts";
import { readRecords } from "../reading/job_reads.ts";

export class RetryRecords {
  readonly #records: Records;
  readonly #signal: AbortSignal | undefined;
  readonly #byId: Map<string, JobRecord> = new Map();

  constructor(records: Records, signal: AbortSignal | undefined) {
    this.#records = records;
    this.#signal = signal;
  }

  /** Returns a record that has been loaded. */
  get(id: string): JobRecord | undefined {
    return this.#byId.get(id);
  }

  /** Returns the ids of the ancestors that still count a job as their part, nearest first. */
  ancestorsOf(id: string): string[] {
    const ancestorIds: string[] = [];
    for (let partId = id;;) {
      const parentId = this.#byId.get(partId)?.parentId;
      if (parentId === undefined || !isPartOf(partId, this.#byId.get(parentId))) break;
      ancestorIds.push(parentId);
      partId = parentId;
    }
    return ancestorIds;
  }

  parentIdsOf(ids: readonly string[]): string[] {
    return [...new Set(ids.flatMap((id) => this.#byId.get(id)?.parentId ?? []))];
  }

  /** Reads a parent's parts to any depth, except those of cancelled jobs. Returns their ids. */
  async loadParts(parentId: string): Promise<string[]> {
    const levels: string[][] = [];
    for (let ids = [parentId]; ids.length > 0; levels.push(ids)) {
      await this.load(ids);
      ids = ids.map((id) => this.#byId.get(id))
        .filter((record) => record?.state !== "cancelled").flatMap(partIdsIn);
    }
    return levels.flat();
  }

  /** Reads the records that are not loaded yet. */
  async load(ids: readonly string[]): Promise<void> {
    const unreadIds = [...new Set(ids)].filter((id) => !this.#byId.has(id));
    for await (const [id, record] of readRecords(this.#records, unreadIds, this.#signal)) {
      // Omit the fields that can be large. Applying the retry reads the whole record again.
      this.#byId.set(id, {
        ...record,
        result: undefined,
        progress: undefined,
        previous: undefined,
      });
    }
  }
}
