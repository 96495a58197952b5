/**
 * Keeps one worker's waiting _suspects_, the messages that may have crashed a worker, and divides
 * them into _groups_ that run together. `Isolation` decides when the next group starts.
 *
 * The first group is one message, and each success doubles the size. Only a crash in a group of one
 * counts against a message. A crash _convicts_ a suspect if it gets the suspect dead-lettered. A
 * suspect is _urgent_ if one crash caused by any message could do that, and _exposed_ if a few
 * could.
 *
 * @module
 */

import { Series } from "./timing.ts";
import { byUrgency, type Candidate, crashWouldConvict, isExposed, isUrgent } from "./urgency.ts";

const MAX_REMEMBERED_SUSPECTS = 20_000;

/** When a suspect first arrived, and the value of `#startedCount` at that time. */
interface FirstArrival {
  readonly atMs: number;
  readonly startedCount: number;
}

export class Suspects<Active extends Candidate> {
  readonly series: Series = new Series();
  readonly #ready: Active[] = [];
  /** The most recently started group. It stays set after it has finished. */
  #latestGroup: readonly Active[] = [];
  /**
   * Suspects that have run alone. Until they are settled, any crash is recorded as their own, so
   * they never join a larger group.
   */
  readonly #suspectsThatRanAlone: WeakSet<Active> = new WeakSet();
  /**
   * The number of suspects started, minus the calls of `discountRun`. By the time the process
   * starts another group, it has survived all of them.
   */
  #startedCount = 0;
  /** Each suspect's first arrival, by message id. */
  readonly #firstArrivals: Map<string, FirstArrival> = new Map();

  /** The suspects that wait only for a turn. */
  get ready(): readonly Active[] {
    return this.#ready;
  }

  get latestGroup(): readonly Active[] {
    return this.#latestGroup;
  }

  get hasExposed(): boolean {
    return this.#ready.some(isExposed);
  }

  /** True if a crash in the running group, or else in the next group, could convict a suspect. */
  get mayConvict(): boolean {
    return crashWouldConvict(this.isGroupRunning ? this.#latestGroup : this.nextGroup);
  }

  /** True from a group's start until all its members are settled or are waiting again. */
  get isGroupRunning(): boolean {
    // A member in the state `ready` but not in `this.#ready` awaits a slot or a rate limit's store.
    return this.#latestGroup.some((suspect) =>
      suspect.isAtWork || suspect.state === "deciding" || suspect.state === "settling" ||
      (suspect.state === "ready" && !this.#ready.includes(suspect))
    );
  }

  /**
   * The suspects to run next. If this process has survived N suspects since a suspect arrived, that
   * suspect may share its group with N others. Groups therefore double in size. The members of a
   * crashed group start again from a size of one, even if they come back only when their leases
   * expire.
   */
  get nextGroup(): Active[] {
    // A suspect that ran alone and now waits in `reruns` for a dependency is still unsettled.
    // Another suspect's crash would count against it, so start none.
    if (this.runsAlone && this.#latestGroup[0]!.wait?.keeper === "reruns") return [];
    if (this.#awaitsRateLimit) return [];
    const mostUrgent = this.#ready.filter(isUrgent).sort(byUrgency)[0];
    if (mostUrgent !== undefined) return [mostUrgent];
    let size = 0;
    let maxSize = Infinity;
    for (const suspect of this.#ready) {
      const { message, delivery } = suspect;
      const survivedCount = this.#startedCount -
        (this.#firstArrivals.get(message.messageId)?.startedCount ?? this.#startedCount);
      // `crashes` above 1 means that the suspect has already crashed a worker while running alone.
      const mayShare = delivery.crashes === 1 && !this.#suspectsThatRanAlone.has(suspect);
      maxSize = Math.min(maxSize, mayShare ? 1 + Math.max(0, survivedCount) : 1);
      if (size >= maxSize) break;
      size++;
    }
    return this.#ready.slice(0, size);
  }

  /**
   * True while an urgent suspect waits for a rate limit. No other suspect may start then, because
   * its crash would count against the waiting one. A limit can last for hours, so this applies only
   * while the series is young.
   *
   * If another suspect crashes the worker after that, the broker can dead-letter the waiting one.
   */
  get #awaitsRateLimit(): boolean {
    return this.series.isYoung &&
      this.#latestGroup.some((suspect) => suspect.state === "rateLimited" && isUrgent(suspect));
  }

  /** True if the latest group is a single suspect, so that a crash counts against it. */
  get runsAlone(): boolean {
    return this.#latestGroup.length === 1;
  }

  /** Adds a suspect to `ready`. One that has already run alone goes first. */
  add(suspect: Active, nowMs: number): void {
    const { messageId } = suspect.message;
    const firstArrival = this.#firstArrivals.get(messageId) ??
      { atMs: nowMs, startedCount: this.#startedCount };
    if (this.#firstArrivals.size >= MAX_REMEMBERED_SUSPECTS) this.#firstArrivals.clear();
    this.#firstArrivals.set(messageId, firstArrival);
    this.series.recordArrival(nowMs, firstArrival.atMs);
    if (this.#suspectsThatRanAlone.has(suspect)) this.#ready.unshift(suspect);
    else this.#ready.push(suspect);
  }

  remove(suspect: Active): void {
    const index = this.#ready.indexOf(suspect);
    if (index >= 0) this.#ready.splice(index, 1);
  }

  /** Records the start of `group`, which must be the current `nextGroup`. */
  start(group: readonly Active[], nowMs: number): void {
    this.series.recordStart(nowMs);
    // `nextGroup` is either a single suspect or the front of `#ready`, so its members are adjacent.
    this.#ready.splice(this.#ready.indexOf(group[0]!), group.length);
    this.#startedCount += group.length;
    this.#latestGroup = group;
    if (this.runsAlone) this.#suspectsThatRanAlone.add(group[0]!);
  }

  /** Takes back one start, so that it does not let groups grow. */
  discountRun(): void {
    this.#startedCount--;
  }

  /** True if the suspects have waited so long that a group may start alongside long jobs. */
  areOverdue(nowMs: number): boolean {
    return this.series.isOverdue(nowMs) && !this.isGroupRunning;
  }
}
