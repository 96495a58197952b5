/**
 * A job that waits for its parts. Its message is a timer that is due at its deadline, and the write that ends the last
 * part moves that timer to the present. Its record has a bit for each part, so a part that ends twice counts once.
 *
 * @module
 */

import { fromBase64, toBase64Text } from "../../core/base64.ts";
import { uuid } from "../../core/uuid.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";
import type { StoredTimer } from "../companion/store.ts";
import { decodeTimer, DUE_MEMBER, encodeTimer } from "../companion/timer.ts";
import { withMeta } from "../companion/versions.ts";
import { type Group, isFinal, type JobRecord, statusOf } from "./record.ts";
import type { Found, Records, Write } from "./records.ts";
import type { JobStatus } from "./types.ts";

/** The id of a part is a UUID whose last hexadecimal digits are its index. */
const INDEX_DIGITS = 6;
/** The most records whose expiry one call changes. */
const MAX_POSTPONED = 500;

export function newGroup(total: number): Omit<Group, "notBeforeMs"> {
  const bits = toBase64Text(new Uint8Array(Math.ceil(total / 8)));
  return { seed: uuid().slice(0, -INDEX_DIGITS), total, ended: 0, bits };
}

export function partIdsOf({ seed, total }: Pick<Group, "seed" | "total">): string[] {
  return Array.from(
    { length: total },
    (_, at) => seed + at.toString(16).padStart(INDEX_DIGITS, "0"),
  );
}

/** The parts of one job whose end is not stored yet. */
interface Ending {
  readonly ids: string[];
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
   * Notes in a job that one of its parts has ended. All workers compete for that record, so each makes one write at a
   * time, with all the parts that have ended meanwhile. Bench line: `a group of 10,000 parts`.
   */
  partEnded(parentId: string, id: string): Promise<void> {
    // On workerd the request that makes a shared write may end first.
    if (isWorkerd()) return this.#mark(parentId, [id]).then(() => {});
    // Two tenants can share a parent's id, but not a seed. So the context of any of these parts chooses the right store.
    const seed = id.slice(0, -INDEX_DIGITS);
    const line = this.#lines.get(seed) ?? { last: Promise.resolve() };
    this.#lines.set(seed, line);
    if (line.next === undefined) {
      const ids: string[] = [];
      const stored = line.last.then(async () => {
        line.next = undefined;
        line.found = await this.#mark(parentId, ids, line.found);
      });
      line.next = { ids, stored };
      line.last = stored.catch(() => {}).then(() => line.next ?? this.#lines.delete(seed));
    }
    line.next.ids.push(id);
    return line.next.stored;
  }

  #mark(parentId: string, ids: readonly string[], known?: Found): Promise<Found> {
    return this.#records.change(parentId, (parent) => parent && this.#marked(parent, ids), known);
  }

  async #marked(parent: JobRecord, ids: readonly string[]): Promise<Write | undefined> {
    const { group } = parent;
    if (group === undefined || isFinal(parent.state)) return undefined;
    const bits = fromBase64(group.bits)!;
    let { ended } = group;
    // A part of an earlier job with the same id has another seed.
    for (const id of ids.filter((id) => id.startsWith(group.seed))) {
      const index = parseInt(id.slice(-INDEX_DIGITS), 16);
      const [at, bit] = [index >> 3, 1 << (index & 7)];
      if ((bits[at]! & bit) === 0) ended++;
      bits[at]! |= bit;
    }
    if (ended === group.ended) return undefined;
    const record = {
      ...parent,
      group: { ...group, ended, bits: toBase64Text(bits) },
      updatedAtMs: this.#records.now(),
    };
    return { record, timers: ended === group.total ? await this.#dueNow(parent) : [] };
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
    const [ids, caller] = [group ? partIdsOf(group) : [], {}];
    return Promise.all(ids.map(async (id) => ({ id, ...await this.#records.read(id, caller) })));
  }
}
