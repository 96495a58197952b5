/**
 * Runs the suspects of one worker apart from other messages, in turns. It has no timer.
 *
 * Between two turns, suspects wait without a handler slot and other messages pass them. In a turn the worker lets its
 * handlers end, requeues what waits, and runs a group of suspects. The first group is one message, and each success
 * doubles the next. Only the crash of a group of one counts against a message.
 *
 * @module
 */

import type { ClientIsolation, Member } from "./client_isolation.ts";
import { byUrgency, type Candidate, convicts, isExposed, isUrgent } from "./urgency.ts";

/** The share of its time that a busy worker spends waiting for handlers in vain. */
const SHARE = 0.1;
/** A turn waits for handlers that have run for this long, at least. All times are milliseconds. */
const DRAIN_MS = 2_000;
/** After its group, a turn takes single suspects until it has lasted this long, because each turn costs a requeue. */
const TURN_MS = 250;
/** A worker that has had nothing else to do for this long needs no budget. */
const IDLE_MS = 200;
/** Suspects that have waited this long are overdue. A handler that has run for a share of that is a long job. */
const MAX_WAIT_MS = 300_000;
const LONG_JOB_MS = SHARE * MAX_WAIT_MS;
/** The most suspects that a worker remembers. */
const MAX_MET = 20_000;

/** The worker, as isolation sees it. */
export interface IsolationOwner<Active> {
  /** Returns the deliveries whose handlers run. */
  running(): Active[];
  /** True when a suspect that the broker counts can be requeued as a copy, whose count starts again. */
  mayCopy(suspect: Active): boolean;
  /** True when a requeue is harmless. On SQS and Service Bus it would use up a delivery. */
  readonly requeuesAll: boolean;
  /** True when other workers get requeued messages at once, although handlers still run here. */
  readonly sharesSuspects: boolean;
  /** True on the Redis layout `zset`. */
  readonly crashUsesAttempt: boolean;
  /** True when the process is meant to live on, unlike one that calls `consume`. */
  readonly livesOn: boolean;
  /** A crash in another queue of the client could dead-letter this suspect. */
  sharesProcess(suspect: Active): void;
  wake(): void;
}

/** A time, and the number of suspects that had started by then. */
interface Meeting {
  readonly atMs: number;
  readonly started: number;
}

interface Turn {
  /** Its start, without the time for which the gate kept its first suspect waiting. */
  sinceMs: number;
  /** The time after which no further suspect starts. It is set when the first one does. */
  untilMs: number;
  /** The worker was told to requeue: not yet, while handlers still ran, or after their end. */
  phase: "draining" | "shared" | "cleared";
}

/** Times are those of `Clock.elapsed`. */
export class Isolation<Active extends Candidate> implements Member {
  /** The suspects that wait for nothing but their turn. */
  readonly ready: Active[] = [];
  /** The time since which a suspect waits and none has started. */
  stalledSinceMs: number = Infinity;
  /** True while the worker has requeued a suspect that must neither run nor wait here, and receives nothing. */
  isPostponed = false;
  readonly running: () => Active[];
  readonly wake: () => void;
  readonly #owner: IsolationOwner<Active>;
  readonly #client: ClientIsolation;
  #turn: Turn | undefined;
  #hasLongJob = false;
  /** True while its urgent suspects share one order with those of the other queues. */
  #keepsOrder = false;
  /** The suspects that were started last. */
  #group: readonly Active[] = [];
  /** A crash counts against these until they are settled. Like one that has crashed alone, they join no group. */
  readonly #ranAlone: WeakSet<Active> = new WeakSet();
  /** The number of suspects that were started. Only a process that survives a group starts another. */
  #started = 0;
  /** The first arrival of each suspect, by its id. */
  readonly #met: Map<string, Meeting> = new Map();
  #turnEndedAtMs = -Infinity;
  /** The time since which the worker keeps meeting suspects, and the last time that it had one. */
  #metSinceMs = 0;
  #metAtMs = -Infinity;
  #busyAtMs = -Infinity;
  #restsUntilMs = -Infinity;

  constructor(owner: IsolationOwner<Active>, client: ClientIsolation) {
    this.#owner = owner;
    this.#client = client;
    this.running = owner.running;
    this.wake = owner.wake;
    client.members.add(this);
  }

  /** Leaves the client, at the end of the worker. */
  close(): void {
    this.#client.members.delete(this);
    this.#client.turnEnded(this);
  }

  /** True when the worker may receive one message at most. */
  get isNarrow(): boolean {
    return this.#turn !== undefined || this.isPostponed;
  }

  /** True while the worker must call {@linkcode Isolation.steer}. */
  get isActive(): boolean {
    return this.isNarrow || this.ready.length > 0;
  }

  /** True when a suspect waits, although a few more crashes of any message would dead-letter it. */
  get hasExposed(): boolean {
    return this.ready.some(isExposed);
  }

  /** True when no other message may start: suspects run, or the crash of any other would dead-letter one. */
  get excludesOthers(): boolean {
    if (this.#turn === undefined) return this.#client.holds(this);
    return this.#isRunning || this.ready.some(({ delivery }) => delivery.deliveriesLeft === 0);
  }

  /** As {@linkcode Member.haltsOthers}. */
  get haltsOthers(): boolean {
    return !this.#hasLongJob && this.#mayConvict;
  }

  get #mayConvict(): boolean {
    return convicts(this.#isRunning ? this.#group : this.#nextGroup);
  }

  /** True when the suspect that runs is the only one, so that a crash counts against it. */
  get runsAlone(): boolean {
    return this.#group.length === 1;
  }

  /** True from the start of a group until the broker has answered its settles, or its members wait again. */
  get #isRunning(): boolean {
    // One that is `ready` and not in the list waits for a slot, or for the store of a rate limit.
    return this.#group.some((one) =>
      one.state === "running" || one.state === "deciding" || one.state === "settling" ||
      (one.state === "ready" && !this.ready.includes(one))
    );
  }

  /**
   * A suspect runs beside as many others as have started since its arrival. So groups double, and the members of one
   * that has crashed begin at one again, even where they return only when their leases end.
   */
  get #nextGroup(): Active[] {
    // The crash of another would count against the one that has run alone.
    if (this.runsAlone && this.#group[0]!.state === "awaitingDependency") return [];
    const urgent = this.ready.filter(isUrgent).sort(byUrgency)[0];
    if (urgent !== undefined) return [urgent];
    let [size, most] = [0, Infinity];
    for (const one of this.ready) {
      const { message, delivery } = one;
      const since = this.#started - (this.#met.get(message.messageId)?.started ?? this.#started);
      const mayShare = delivery.crashes === 1 && !this.#ranAlone.has(one);
      most = Math.min(most, mayShare ? 1 + Math.max(0, since) : 1);
      if (size >= most) break;
      size++;
    }
    return this.ready.slice(0, size);
  }

  /** Adds a suspect that waits for its turn. Its earlier wait counts, although another worker may have had it since. */
  add(suspect: Active, nowMs: number): void {
    const { messageId } = suspect.message;
    const meeting = this.#met.get(messageId) ?? { atMs: nowMs, started: this.#started };
    if (this.#met.size >= MAX_MET) this.#met.clear();
    this.#met.set(messageId, meeting);
    if (nowMs - this.#metAtMs > LONG_JOB_MS) this.#metSinceMs = this.stalledSinceMs = nowMs;
    this.#metAtMs = nowMs;
    this.#metSinceMs = Math.min(this.#metSinceMs, meeting.atMs);
    if (this.#ranAlone.has(suspect)) this.ready.unshift(suspect);
    else this.ready.push(suspect);
  }

  /** Notes a suspect whose dependency has failed. It may not have reached its handler, so no group grows by it. */
  provedNothing(): void {
    this.#started--;
    // Others may arrive before it runs again.
    if (this.#turn) this.#turn.phase = "draining";
  }

  /** Notes a message that has arrived. The first healthy one after the suspects ends a turn. */
  arrived(nowMs: number): void {
    this.#busyAtMs = nowMs;
    if (this.#turn && this.ready.length === 0 && !this.#isRunning) this.#endTurn(nowMs);
  }

  /**
   * Begins, advances or ends a turn.
   *
   * @param isBusy True while handlers run.
   * @param isHeld True while the gate lets nothing start.
   * @param hurries True when the worker ends after these messages, so that no budget applies.
   * @returns True when the worker must now requeue.
   */
  steer(nowMs: number, isBusy: boolean, isHeld: boolean, hurries: boolean): boolean {
    if (isBusy || isHeld) this.#busyAtMs = nowMs;
    this.#metAtMs = nowMs;
    this.#keepsOrder = !hurries && !isHeld && !this.#owner.requeuesAll;
    const next = this.#nextGroup;
    // A new process may be a release that always dies. On SQS the wait would count as much as the run.
    const isYoung = !hurries && this.#owner.livesOn && this.#owner.requeuesAll &&
      nowMs < this.#client.youngUntilMs;
    const isEarly = isYoung && !this.#isRunning && (this.isPostponed || convicts(next));
    const wasPostponed = this.isPostponed;
    this.isPostponed = !hurries && (isEarly || this.#awaitsOtherQueue) &&
      (wasPostponed || this.#mayPostpone);
    if (this.isPostponed || isEarly) {
      if (this.#turn) this.#endTurn(nowMs);
      return this.isPostponed && !wasPostponed;
    }
    const cannotWait = next.length > 0 && (hurries || this.hasExposed);
    const begins = this.#turn === undefined;
    if (begins && !this.#mayBegin(nowMs, hurries)) return false;
    if (this.#awaitsOtherQueue) this.#owner.sharesProcess(next[0]!);
    const turn = this.#turn ??= { sinceMs: nowMs, untilMs: Infinity, phase: "draining" };
    this.#client.turns.add(this);
    this.#noteLongJob(nowMs);
    if (isHeld && turn.untilMs === Infinity) turn.sinceMs = nowMs;
    if (this.#isRunning && turn.untilMs < Infinity) {
      const hasLongJob = this.#group.some((one) => isLongJob(one, nowMs));
      if (!cannotWait && !convicts(this.#group) && hasLongJob) this.#endTurn(nowMs);
    } else if (next.length === 0 || (nowMs >= turn.untilMs && !cannotWait)) {
      // Beside a long job, the worker has no room for a further suspect, so the rest of the turn would be idle.
      const isIdle = isBusy && nowMs - this.stalledSinceMs >= TURN_MS;
      if (nowMs >= turn.untilMs || turn.untilMs === Infinity || isIdle) this.#endTurn(nowMs);
    } else if (this.#isBlocked(next, nowMs)) {
      const shares = this.hasExposed || (begins && this.#owner.sharesSuspects);
      if (shares && turn.phase === "draining" && this.ready.length > next.length) {
        turn.phase = "shared";
        return true;
      }
      if (!cannotWait && this.#drainsTooLong(turn, nowMs)) this.#endTurn(nowMs, true);
    } else if (turn.phase !== "cleared") {
      turn.phase = "cleared";
      return true;
    }
    return false;
  }

  /** A suspect that is a long job outlasts its turn, and may still be the one that crashes. */
  get #awaitsOtherQueue(): boolean {
    if (this.#turn !== undefined) return false;
    return this.#client.turns.size > 0 ||
      ((this.#mayConvict || this.hasExposed) && this.#client.runsSuspectBeside(this));
  }

  /** Beside a long job, the other queues go on with all but their suspects. */
  #noteLongJob(nowMs: number): void {
    const hadOne = this.#hasLongJob;
    const suspects = this.#client.runningBeside(this).filter((one) => one.placement.suspect);
    this.#hasLongJob = [...this.running(), ...suspects].some((one) => isLongJob(one, nowMs));
    if (this.#hasLongJob && !hadOne) this.#client.wakeOthers(this);
  }

  /** True when suspects whose wait would count can go back instead. */
  get #mayPostpone(): boolean {
    const { requeuesAll, crashUsesAttempt } = this.#owner;
    return requeuesAll && (this.hasExposed || (crashUsesAttempt && this.#mayConvict));
  }

  /** An exposed suspect that could not be postponed does not wait for another queue, whose crashes would count for it. */
  #mayBegin(nowMs: number, hurries: boolean): boolean {
    if (this.#nextGroup.length === 0) return false;
    if (this.#awaitsOtherQueue) return this.hasExposed;
    if (hurries || this.ready.some(isUrgent)) return true;
    // The short wait lets a group arrive.
    if (this.hasExposed && nowMs - this.#turnEndedAtMs >= IDLE_MS) return true;
    return nowMs >= this.#restsUntilMs || nowMs - this.#busyAtMs >= IDLE_MS;
  }

  /** Returns true while handlers run that must end first. An overdue group does not wait for long jobs, unless it may convict. */
  #isBlocked(group: readonly Active[], nowMs: number): boolean {
    const overlaps = this.#isOverdue(nowMs) && !convicts(group);
    if (this.running().some((one) => !(overlaps && isLongJob(one, nowMs)))) return true;
    if (this.#yields(group[0]!, nowMs)) return true;
    // A long job of one queue must not halt all the others.
    return convicts(group) &&
      this.#client.runningBeside(this).some((one) =>
        one.placement.suspect || !isLongJob(one, nowMs)
      );
  }

  /** Where each wait uses a delivery, `byUrgency` orders the suspects of all queues. A short wait lets them arrive. */
  #yields(suspect: Active, nowMs: number): boolean {
    const others = this.#keepsOrder ? this.#client.othersThan(this) : [];
    if (others.length === 0 || !isUrgent(suspect)) return false;
    return nowMs - this.#turn!.sinceMs < IDLE_MS ||
      others.some((one) => one.goesBefore(suspect, nowMs));
  }

  /** As {@linkcode Member.goesBefore}. */
  goesBefore(suspect: Candidate, nowMs: number): boolean {
    if (this.#turn === undefined) return nowMs - this.#turnEndedAtMs < IDLE_MS;
    if (!this.#keepsOrder || this.#hasLongJob) return false;
    return this.ready.length === 0 ||
      this.ready.some((one) => isUrgent(one) && byUrgency(one, suspect) < 0);
  }

  #isOverdue(nowMs: number): boolean {
    return nowMs - this.#metSinceMs >= MAX_WAIT_MS && !this.#isRunning;
  }

  /** The longer suspects have waited, the longer the handlers for which a turn waits. */
  #drainsTooLong({ sinceMs }: Turn, nowMs: number): boolean {
    if (nowMs - sinceMs < IDLE_MS || this.#isOverdue(nowMs)) return false;
    const allowedMs = Math.max(DRAIN_MS, Math.min(LONG_JOB_MS, SHARE * (nowMs - this.#metSinceMs)));
    return this.#owner.running().some(({ startedAtMs }) => nowMs - startedAtMs >= allowedMs);
  }

  /** Other messages then get as much time as the turn has taken, and much more if it was in vain. */
  #endTurn(nowMs: number, wasInVain: boolean = false): void {
    const spentMs = nowMs - this.#turn!.sinceMs;
    const restMs = wasInVain ? Math.max(DRAIN_MS / 2, spentMs) * (1 / SHARE - 1) : spentMs;
    this.#restsUntilMs = nowMs + Math.min(MAX_WAIT_MS, restMs);
    this.#busyAtMs = nowMs;
    this.#turn = undefined;
    this.#turnEndedAtMs = nowMs;
    this.#client.turnEnded(this);
  }

  /** Returns those of the waiting deliveries that a requeue takes. The next group stays in the worker. */
  toRequeue(waiting: readonly Active[]): Active[] {
    const staying = new Set(this.isPostponed ? [] : this.#nextGroup);
    const others = waiting.filter((one) => !staying.has(one));
    if (this.#owner.requeuesAll) {
      const first = this.isNarrow ? waiting.find(({ placement }) => placement.suspect) : undefined;
      return others.filter(({ arrival }) => arrival >= (first?.arrival ?? 0));
    }
    // Without a copy, the order of `byUrgency` protects those that are ready.
    return others.filter((one) =>
      one.placement.suspect &&
      (this.#owner.mayCopy(one) || (one.state !== "ready" && one.delivery.deliveriesLeft !== 0))
    );
  }

  /** Takes the group that may start now, once nothing settles or is on its way to the worker. */
  take(nowMs: number): readonly Active[] {
    const turn = this.#turn;
    if (turn?.phase !== "cleared" || this.#isRunning) return [];
    const group = this.#nextGroup;
    if (group.length === 0 || this.#isBlocked(group, nowMs)) return [];
    // A long wait for the handlers is worth more than one group.
    turn.untilMs = Math.min(turn.untilMs, nowMs + Math.max(TURN_MS, nowMs - turn.sinceMs));
    this.stalledSinceMs = nowMs;
    this.ready.splice(this.ready.indexOf(group[0]!), group.length);
    this.#started += group.length;
    this.#group = group;
    if (this.runsAlone) this.#ranAlone.add(group[0]!);
    return group;
  }
}

function isLongJob({ state, startedAtMs }: Candidate, nowMs: number): boolean {
  return state === "running" && nowMs - startedAtMs >= LONG_JOB_MS;
}
