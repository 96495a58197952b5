/**
 * The part of crash isolation that the workers of one client share, because a crash ends them all.
 *
 * @module
 */

import type { Candidate } from "./urgency.ts";

/** A release that dies by itself mostly does so within this many milliseconds. */
const YOUNG_MS = 5_000;

/** The isolation of one queue, as the others see it. */
export interface Member {
  /** True while it has a turn for a run whose crash would convict a message, and no long job. */
  readonly haltsOthers: boolean;
  /** Returns the deliveries whose handlers run. */
  running(): readonly Candidate[];
  /** Returns true when it has a suspect that must run before this one, or may be about to receive one. */
  goesBefore(suspect: Candidate, nowMs: number): boolean;
  wake(): void;
}

/** Knows the age of a client, and the isolation of each queue. */
export class ClientIsolation {
  readonly members: Set<Member> = new Set();
  /** The members that have a turn. It is usually empty, so that a healthy message pays nothing. */
  readonly turns: Set<Member> = new Set();
  /** The end of the client's first seconds, by `Clock.elapsed`. */
  readonly youngUntilMs: number;

  constructor(nowMs: number) {
    this.youngUntilMs = nowMs + YOUNG_MS;
  }

  /** Returns true when a queue may start nothing, because a crash would convict the suspect of another. */
  holds(member: Member): boolean {
    return this.turns.size > 0 && !this.turns.has(member) &&
      [...this.turns].some((one) => one.haltsOthers);
  }

  othersThan(member: Member): Member[] {
    return [...this.members].filter((one) => one !== member);
  }

  /** Returns the running deliveries of the other queues. */
  runningBeside(member: Member): Candidate[] {
    return this.othersThan(member).flatMap((one) => one.running());
  }

  /** Returns true while another queue runs a suspect. */
  runsSuspectBeside(member: Member): boolean {
    return this.runningBeside(member).some(({ placement }) => placement.suspect);
  }

  /** Lets the other queues go on after a turn. */
  turnEnded(member: Member): void {
    if (this.turns.delete(member)) this.wakeOthers(member);
  }

  wakeOthers(member: Member): void {
    for (const one of this.othersThan(member)) one.wake();
  }
}
