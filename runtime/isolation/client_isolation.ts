/**
 * Coordinates crash isolation among the queues of one client, because a crash kills all of them.
 *
 * A _suspect_ is a message that may have crashed a worker. Each queue's `Isolation` runs its
 * suspects apart from other messages, during a _turn_. A crash _convicts_ a suspect if it causes
 * the suspect to be dead-lettered.
 *
 * Two limits apply while a _long job_, a handler that has run for 30 s, is in progress. The other
 * queues do not stop for a run that could convict, so a crash caused by one of their new messages
 * can convict a healthy suspect. And because only one queue runs suspects at a time, on a broker
 * that counts deliveries a second queue with a suspect may receive nothing until the first has
 * finished.
 *
 * @module
 */

import type { Candidate } from "./urgency.ts";

/** A faulty deployment that crashes regardless of its messages usually does so within this time. */
const STARTUP_PERIOD_MS = 5_000;

/** One queue's `Isolation`, as the client's other queues see it. */
export interface Member {
  /** True if a crash in this queue's turn could convict a suspect, and no long job delays it. */
  readonly haltsOthers: boolean;
  running(): readonly Candidate[];
  /** Returns true if this queue has, or may soon receive, a suspect to run before `suspect`. */
  goesBefore(suspect: Candidate, nowMs: number): boolean;
  wake(): void;
}

/** The isolation state that all queues of a client share. */
export class ClientIsolation {
  readonly members: Set<Member> = new Set();
  /** The members that are in a turn. Usually empty, which keeps `isHaltedByOtherQueue` cheap on the hot path. */
  readonly membersInTurn: Set<Member> = new Set();
  /** The end of the startup period, by `Clock.elapsed`. */
  readonly startupEndsAtMs: number;

  constructor(nowMs: number) {
    this.startupEndsAtMs = nowMs + STARTUP_PERIOD_MS;
  }

  /** Returns true if `member` must start nothing, as a crash could convict a suspect elsewhere. */
  isHaltedByOtherQueue(member: Member): boolean {
    return this.membersInTurn.size > 0 && !this.membersInTurn.has(member) &&
      [...this.membersInTurn].some((other) => other.haltsOthers);
  }

  othersThan(member: Member): Member[] {
    return [...this.members].filter((other) => other !== member);
  }

  runningInOtherQueues(member: Member): Candidate[] {
    return this.othersThan(member).flatMap((other) => other.running());
  }

  hasSuspectRunningElsewhere(member: Member): boolean {
    return this.runningInOtherQueues(member).some(({ placement }) => placement.suspect);
  }

  /** Removes a member's turn, if it has one, and wakes the other queues. */
  turnEnded(member: Member): void {
    const hadTurn = this.membersInTurn.delete(member);
    if (hadTurn) this.wakeOthers(member);
  }

  wakeOthers(member: Member): void {
    for (const other of this.othersThan(member)) other.wake();
  }
}
