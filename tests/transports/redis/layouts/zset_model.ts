/**
 * An in-memory model of the zset layout (`transports/redis/layouts/zset.ts`). `play.ts` applies
 * each step of a generated history to both the model and Redis, and compares the results.
 *
 * A _job_ is an entry of the ready list. Its _member_ is its entry in the reserved set, which has
 * `attempts` raised by one unless the job is poison. Both are Latin-1 text. Times and scores are
 * Unix seconds.
 *
 * @module
 */

import assert from "node:assert/strict";
import { attemptsOf, identityOf, isPoison, RETRY_AFTER } from "./model.ts";
import type { KeyState, Scored } from "../fixture.ts";

/** The expected contents of one queue's keys. */
export class ZsetModel {
  readonly ready: string[] = [];
  readonly delayed: Map<string, number> = new Map();
  readonly reserved: Map<string, number> = new Map();
  readonly dead: string[] = [];
  /** The number of wake-up tokens. */
  notify = 0;
  readonly #migrationBatchSize: number;

  constructor(migrationBatchSize: number) {
    this.#migrationBatchSize = migrationBatchSize;
  }

  push(body: string): void {
    this.ready.push(body);
    this.notify++;
  }

  delay(body: string, score: number): void {
    this.delayed.set(body, score);
  }

  /** Moves due jobs and expired reservations to the ready list. */
  migrate(now: number): void {
    for (const from of [this.delayed, this.reserved]) {
      const due = sortByScore(from).filter(([, score]) => score <= Math.floor(now));
      const moved = this.#migrationBatchSize < 0 ? due : due.slice(0, this.#migrationBatchSize);
      for (const [member] of moved) {
        from.delete(member);
        this.push(member);
      }
    }
  }

  /**
   * Reserves up to `max` jobs. The model cannot predict the bytes of a member that Redis re-encodes
   * with cjson, so it looks such a member up in `actual`, the server's reserved set.
   */
  reserve(
    max: number,
    now: number,
    actual: readonly Scored[],
  ): [job: string, member: string][] {
    const jobs = this.ready.splice(0, max);
    this.notify = Math.max(0, this.notify - jobs.length);
    return jobs.map((job) => {
      const deadline = Math.floor(now) + RETRY_AFTER;
      const member = this.#expectedMember(job, actual, deadline);
      this.reserved.set(member, deadline);
      return [job, member];
    });
  }

  /** Returns true when a reserve would find nothing. */
  idleAt(now: number): boolean {
    const hasDueMember = [...this.delayed.values(), ...this.reserved.values()].some((score) =>
      score <= now
    );
    return this.ready.length === 0 && !hasDueMember;
  }

  /** Records that another SDK's worker reserved `member`, or found no job if it is null. */
  reserveForeign(now: number, member: string | null): void {
    const job = this.ready.shift();
    if (job === undefined || member === null) return assert.equal(member, job ?? null);
    this.notify = Math.max(0, this.notify - 1);
    assert.equal(identityOf(member), identityOf(job));
    assert.equal(attemptsOf(member), attemptsOf(job) + 1);
    this.reserved.set(member, now + RETRY_AFTER);
  }

  ack(member: string): boolean {
    return this.reserved.delete(member);
  }

  release(member: string, payload: string, score: number): boolean {
    if (!this.reserved.delete(member)) return false;
    this.delayed.set(payload, score);
    return true;
  }

  /** Another SDK's release does not check the reservation: it always writes. */
  releaseForeign(member: string, payload: string, score: number): void {
    this.reserved.delete(member);
    this.delayed.set(payload, score);
  }

  deadLetter(member: string, record: string): boolean {
    if (!this.reserved.delete(member)) return false;
    this.dead.push(record);
    return true;
  }

  extend(member: string, now: number): number | null {
    const score = this.reserved.get(member);
    if (score === undefined) return null;
    const later = Math.max(score, Math.floor(now) + RETRY_AFTER);
    this.reserved.set(member, later);
    return later;
  }

  /** Asserts that the server's keys and dead letters match the model. */
  check(actual: Required<KeyState>, dead: readonly string[]): void {
    assert.deepEqual(
      {
        ready: actual.ready,
        delayed: actual.delayed.map(({ member, score }) => [member, score]),
        reserved: actual.reserved.map(({ member, score }) => [member, score]),
        notify: actual.notify,
        dead,
      },
      {
        ready: this.ready,
        delayed: sortByScore(this.delayed),
        reserved: sortByScore(this.reserved),
        notify: this.notify,
        dead: this.dead,
      },
    );
  }

  #expectedMember(job: string, actual: readonly Scored[], deadline: number): string {
    if (isPoison(job)) return job;
    const canonical = /^(.*,"attempts":)(0|[1-9][0-9]*)\}$/.exec(job);
    if (canonical) return `${canonical[1]}${Number(canonical[2]) + 1}}`;
    const candidates = actual.filter(({ member }) =>
      !isPoison(member) && identityOf(member) === identityOf(job) &&
      attemptsOf(member) === attemptsOf(job) + 1
    );
    // Prefer the new member. An equal member may have merged with an older one.
    const found = candidates.find(({ member }) => !this.reserved.has(member)) ??
      candidates.find(({ score }) => score === deadline);
    assert.ok(found !== undefined, `no reserved member is '${job}' with one more attempt`);
    return found.member;
  }
}

/** Orders the entries as a Redis sorted set does: by score, and then by bytes. */
function sortByScore(set: ReadonlyMap<string, number>): [string, number][] {
  return [...set].sort(([left, leftScore], [right, rightScore]) =>
    leftScore - rightScore || (left < right ? -1 : 1)
  );
}
