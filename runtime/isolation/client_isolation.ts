/**
 * The part of crash isolation that the workers of one client share, because a crash ends them all.
 *
 * @module
 */

/** A release that dies by itself mostly does so within this many milliseconds. */
const YOUNG_MS = 5_000;

/** The isolation of one queue, as the others see it. */
export interface Member {
  /** True while it has a turn for a run whose crash would convict a message. */
  readonly mayConvict: boolean;
  /** Returns the deliveries whose handlers run. */
  running(): readonly { readonly state: string; readonly startedAtMs: number }[];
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
      [...this.turns].some((one) => one.mayConvict);
  }

  /** Returns the running deliveries of the other queues. */
  runningBeside(member: Member): ReturnType<Member["running"]> {
    return [...this.members].flatMap((one) => one === member ? [] : one.running());
  }

  /** Lets the other queues go on after a turn. */
  turnEnded(member: Member): void {
    if (!this.turns.delete(member)) return;
    for (const one of this.members) if (one !== member) one.wake();
  }
}
