/**
 * Checks the rules of `created_parts_model_test.ts` against what the handlers see, and against each
 * job record that the store accepts.
 *
 * @module
 */

import type { TimerSwap } from "@bq/core/companion";
import type { JobContext, JobStatus } from "@bq/core/jobs";
import type { World } from "./world.ts";

/** The data of a job. */
export type Task = {
  /** Unique to a publish, such as `a1`, or to a part, such as `L7.0` for the first of list 7. */
  readonly name: string;
  /** The list that a part belongs to. */
  readonly list?: number;
  readonly depth: number;
  /** The trace of the publish that this job descends from. */
  readonly traceId: string;
};

/** The answer of one call of `after`. */
interface List {
  readonly owner: Task;
  readonly ownerId: string;
  readonly size: number;
  /** The ids of the parts, once the list is stored. */
  partIds?: string[];
}

/** The fields of a stored record that the audit reads. */
interface StoredJob extends Pick<JobStatus, "state" | "result"> {
  readonly parentId?: string;
  readonly renewedAtMs?: number;
  readonly group?: { readonly seed: string };
}

/** A margin for the time from a delivery to its write, with stalls of the store. */
const MAX_RUN_MS = 30_000;

const decode = (data: Uint8Array): string => new TextDecoder().decode(data);
const hasEnded = ({ state }: StoredJob): boolean => ["done", "failed", "cancelled"].includes(state);

function recordsIn({ timers }: TimerSwap): { id: string; record: StoredJob }[] {
  return timers.filter(({ queue }) => queue.startsWith("jobs ")).map((entry) => ({
    id: entry.id.slice(entry.queue.length + 1),
    record: JSON.parse(decode(entry.data)) as StoredJob,
  }));
}

export class Audit {
  readonly violations: string[] = [];
  /** The latest record of each job. */
  readonly records: Map<string, StoredJob> = new Map();
  /** The tasks that have stored a list, run their handler or failed. */
  readonly served: Set<string> = new Set();
  /** True if the handlers have `allowFailedParts`. */
  allowsFailedParts = false;
  /** True once no job has been active for over seven days, so that parents give up. */
  hasBeenIdle = false;
  readonly #world: World;
  readonly #lists: List[] = [];
  readonly #listsBySeed = new Map<string, List>();
  /** Each job's stored list, until another publish of its id may have started it again. */
  readonly #listOfStart = new Map<string, List>();
  readonly #idsByName = new Map<string, string>();
  /** The tasks for which a call of `after` has returned no parts. */
  readonly #partless = new Set<string>();
  /** The time of each task's latest delivery. */
  readonly #deliveredAtMs = new Map<string, number>();
  readonly #everFailedIds = new Set<string>();

  constructor(world: World) {
    this.#world = world;
    world.onDelivery = (body) => {
      this.#deliveredAtMs.set(JSON.parse(decode(body)).data.name, world.clock.now());
    };
    world.onSwap = (swap, by) => this.#checkSwap(swap, by);
    world.onRefusedSplit = (swap) => {
      const record = this.records.get(recordsIn(swap)[0]!.id);
      if (record?.state === "cancelled" && !record.group) {
        world.occurred.add(`a cancel of a ${record.parentId ? "part" : "top"} beats a split`);
      }
      if (record?.state === "waiting" && record.group) world.occurred.add("a split beats a split");
    };
  }

  check(holds: boolean, rule: number, violation: string): void {
    if (holds) return;
    this.violations.push(`rule ${rule}: ${violation}`);
    this.#world.note(`VIOLATION of rule ${rule}: ${violation}`);
  }

  /** Registers a publish. */
  published(id: string, { name }: Task): void {
    this.#idsByName.set(name, id);
  }

  /** Registers an answer of `after`, and returns the list's number. */
  listed(owner: Task, ownerId: string, size: number): number {
    if (size === 0) this.#partless.add(owner.name);
    return this.#lists.push({ owner, ownerId, size }) - 1;
  }

  /** Checks a call of `after` or of a handler. */
  checkRun(task: Task, { messageId, traceId }: JobContext): void {
    const { name, list } = task;
    const id = this.#idsByName.get(name);
    const isStored = list === undefined || this.#lists[list]!.partIds !== undefined;
    this.check(isStored, 2, `${name} runs, but its list was not stored`);
    this.check(messageId === id, 1, `${name} has the id ${messageId}, not ${id}`);
    this.check(traceId === task.traceId, 1, `${name} has left its trace`);
    if (this.#listOfStart.get(messageId)?.owner.name !== name) this.#listOfStart.delete(messageId);
  }

  /** Checks the parts that a handler sees. Each part's result is its name. */
  checkJoin({ name }: Task, parts: readonly JobStatus[]): void {
    if (parts.length === 0) {
      return this.check(this.#partless.has(name), 3, `${name} joins without its parts`);
    }
    const number = this.#lists.findIndex(({ partIds }) => partIds?.[0] === parts[0]!.id);
    const { owner, size } = this.#lists[number]!;
    this.check(owner.name === name, 3, `${name} joins the parts of ${owner.name}`);
    if (this.#mayLackResults(this.#lists[number]!)) return;
    const seen = parts.map(({ state, result }) => `${state} ${result}`).join();
    const expected = Array.from({ length: size }, (_, n) => `done L${number}.${n}`).join();
    this.check(seen === expected, 3, `${name} joins [${seen}], not [${expected}]`);
  }

  /** Checks that a cancel which has just returned has reached all descendants. */
  checkCancel(id: string): void {
    if (this.records.get(id)?.state !== "cancelled") return;
    for (const partId of this.descendantsOf(id)) {
      // An operator may have revived a failed part.
      const isStopped = hasEnded(this.records.get(partId)!) || this.#descendsFromFailure(partId);
      this.check(isStopped, 5, `the cancel of ${this.nameOf(id)} missed ${this.nameOf(partId)}`);
    }
  }

  /** Checks that every job has ended. */
  checkEnded(): void {
    for (const id of this.unfinishedIds()) {
      this.check(false, 4, `${this.nameOf(id)} stays ${this.records.get(id)!.state}`);
    }
  }

  unfinishedIds(): string[] {
    return [...this.records].filter(([, record]) => !hasEnded(record)).map(([id]) => id);
  }

  descendantsOf(id: string): string[] {
    const partIds = this.#listOf(this.records.get(id))?.partIds ?? [];
    return partIds.flatMap((partId) => [partId, ...this.descendantsOf(partId)]);
  }

  /** Returns the job above a part that is no part itself, or else the id. */
  topOf(id: string): string {
    const parentId = this.records.get(id)?.parentId;
    return parentId === undefined ? id : this.topOf(parentId);
  }

  /** Returns a part's name, or else the id. */
  nameOf(id: string): string {
    if (this.records.get(id)?.parentId === undefined) return id;
    return [...this.#idsByName].find(([, other]) => other === id)?.[0] ?? id;
  }

  /** Returns true if a list's handler has a reason to run although a part is not done. */
  #mayLackResults({ partIds }: List): boolean {
    return this.allowsFailedParts &&
      (this.hasBeenIdle || partIds!.some((partId) => this.#everFailedIds.has(partId)));
  }

  #descendsFromFailure(id: string | undefined): boolean {
    const parentId = id && this.records.get(id)?.parentId;
    return parentId !== undefined &&
      (this.#everFailedIds.has(id!) || this.#descendsFromFailure(parentId));
  }

  /** Returns true if a job above this part has been restarted. */
  #isReplaced(id: string): boolean {
    const { parentId } = this.records.get(id)!;
    if (parentId === undefined) return false;
    return !this.#listOf(this.records.get(parentId))?.partIds?.includes(id) ||
      this.#isReplaced(parentId);
  }

  /** Returns true if a worker may be running another message with the id of a list's owner. */
  #hasRival({ owner, ownerId }: List): boolean {
    return [...this.#deliveredAtMs].some(([name, atMs]) =>
      name !== owner.name && this.#idsByName.get(name) === ownerId &&
      this.#world.clock.now() - atMs < MAX_RUN_MS
    );
  }

  #listOf(record: StoredJob | undefined): List | undefined {
    return record?.group && this.#listsBySeed.get(record.group.seed);
  }

  #checkSwap(swap: TimerSwap, by: string): void {
    const writes = recordsIn(swap);
    const [first, ...parts] = writes;
    if (first === undefined) return;
    const { id, record } = first;
    if (parts.length > 0) {
      const messages = swap.timers.map(({ data }) => decode(data)).join();
      const numbers = [...messages.matchAll(/"list":(\d+)/g)].map((match) => Number(match[1]));
      // A nested parent's own message names an earlier list.
      this.#checkSplit(id, record, Math.max(...numbers), parts.map((part) => part.id));
    }
    this.#checkChange(id, this.records.get(id), record, by);
    for (const { id, record } of writes) this.records.set(id, record);
    if (record.state === "failed") this.#everFailedIds.add(id);
    this.#world.note(`${by} stores ${this.nameOf(id)} ${JSON.stringify(record)}`);
  }

  #checkSplit(id: string, record: StoredJob, number: number, partIds: string[]): void {
    const list = this.#lists[number]!;
    const { name, depth } = list.owner;
    this.check(list.ownerId === id, 1, `the parts of ${name} are stored under ${id}`);
    this.check(partIds.length === list.size, 2, `only some parts of ${name} are stored`);
    const isSecondList = this.#listOfStart.get(id)?.owner.name === name;
    this.check(!isSecondList, 2, `${name} stores a second list, L${number}`);
    const isCancelled = this.records.get(id)?.state === "cancelled";
    this.check(!isCancelled, 5, `${name} is cancelled, but stores L${number}`);
    list.partIds = partIds.toSorted();
    list.partIds.forEach((partId, index) => this.#idsByName.set(`L${number}.${index}`, partId));
    this.#listsBySeed.set(record.group!.seed, list);
    this.#listOfStart.set(id, list);
    this.served.add(name);
    this.#world.occurred.add(`split at depth ${depth}`);
  }

  #checkChange(id: string, old: StoredJob | undefined, record: StoredJob, by: string): void {
    if (old === undefined) return;
    const name = this.nameOf(id);
    const [oldList, list] = [this.#listOf(old), this.#listOf(record)];
    if (oldList && oldList !== list) {
      this.check(hasEnded(old), 2, `${name} loses its list while it is ${old.state}`);
      this.#world.occurred.add(`restart of a ${old.state} parent`);
      // A publisher or another message has started the job again, even if its `after` never runs.
      if (by.startsWith("publisher") || this.#hasRival(oldList)) this.#listOfStart.delete(id);
    }
    if (record.parentId !== undefined && (old.state === "done" || old.state === "cancelled")) {
      // A restart erases the old parts, and cancels those whose parent might miss their results.
      const isKept = record.state === old.state ||
        (record.state === "cancelled" && this.#isReplaced(id));
      this.check(isKept, 1, `${name} was ${old.state}, and is ${record.state}`);
    }
    if (list && oldList === list && old.renewedAtMs !== record.renewedAtMs) {
      this.#world.occurred.add(`renewal at depth ${list.owner.depth}`);
    }
    if (list && record.state === "done" && old.state !== "done") {
      const states = list.partIds!.map((partId) => this.records.get(partId)!.state);
      const areDone = states.every((state) => state === "done");
      this.check(
        areDone || this.#mayLackResults(list),
        3,
        `${name} is done, but its parts are ${states}`,
      );
      const { result } = record;
      this.check(result === list.owner.name, 1, `${list.owner.name} has the result ${result}`);
    }
  }
}
