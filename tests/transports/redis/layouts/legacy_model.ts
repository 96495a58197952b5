/**
 * An in-memory model of the legacy layout (`transports/redis/layouts/legacy.ts`), which `play.ts`
 * compares with a real server.
 *
 * A reservation's _member_ is `token:value`. Values are Latin-1 text, and times are in seconds.
 *
 * @module
 */

import assert from "node:assert/strict";
import { RETRY_AFTER } from "./model.ts";
import type { KeyState, Scored } from "../fixture.ts";

/** The expected state of one queue. Settling returns false if the reservation no longer exists. */
export class LegacyModel {
  readonly ready: string[] = [];
  readonly processing: string[] = [];
  /** When each lease expires, by member. */
  readonly deadlines: Map<string, number> = new Map();
  readonly dead: string[] = [];
  readonly #migrationBatchSize: number;

  constructor(migrationBatchSize: number) {
    this.#migrationBatchSize = migrationBatchSize;
  }

  push(body: string): void {
    this.ready.push(body);
  }

  /** Requeues messages whose leases have expired. A negative batch size means no limit. */
  sweep(now: number): void {
    const due = sorted(this.deadlines).filter(([, score]) => score <= Math.floor(now));
    for (
      const [member] of this.#migrationBatchSize < 0 ? due : due.slice(0, this.#migrationBatchSize)
    ) {
      this.deadlines.delete(member);
      if (this.#removeFromProcessing(member, "first")) this.ready.push(storedValueOf(member));
    }
  }

  /** Returns true when a reserve would find nothing. */
  idleAt(now: number): boolean {
    return this.ready.length === 0 && ![...this.deadlines.values()].some((score) => score <= now);
  }

  /** Records a reserve by the third worker. `member` is null if that worker found no job. */
  reserveForeign(now: number, member: string | null): void {
    const job = this.ready.shift();
    if (job === undefined || member === null) return assert.equal(member, job ?? null);
    assert.equal(storedValueOf(member), job);
    this.processing.push(job);
    this.deadlines.set(member, now + RETRY_AFTER);
  }

  /**
   * Reserves up to `max` jobs. The model takes their tokens from the new members in `actual`, the
   * server's deadlines. The test's tokens count up, so sorting puts them in the order of the jobs.
   */
  reserve(
    max: number,
    now: number,
    actual: readonly Scored[],
  ): [job: string, member: string][] {
    const jobs = this.ready.splice(0, max);
    const members = actual.map(({ member }) => member)
      .filter((member) => !this.deadlines.has(member)).sort();
    assert.equal(
      members.length,
      jobs.length,
      `the server has ${members.length} new members for ${jobs.length} jobs`,
    );
    return jobs.map((job, index) => {
      const member = members[index]!;
      assert.equal(
        storedValueOf(member),
        job,
        `the member '${member}' does not belong to the job '${job}'`,
      );
      this.processing.push(job);
      this.deadlines.set(member, Math.floor(now) + RETRY_AFTER);
      return [job, member];
    });
  }

  /** Among identical values, this library removes the last, and other SDKs remove the first. */
  ack(member: string, which: "first" | "last" = "last"): boolean {
    if (!this.deadlines.delete(member)) return false;
    this.#removeFromProcessing(member, which);
    return true;
  }

  release(member: string, payload: string): boolean {
    if (!this.ack(member)) return false;
    this.ready.push(payload);
    return true;
  }

  /** On this layout, other SDKs also requeue a message only if its reservation still exists. */
  releaseForeign(member: string, payload: string): void {
    if (this.ack(member, "first")) this.ready.push(payload);
  }

  deadLetter(member: string, record: string): boolean {
    if (!this.ack(member)) return false;
    this.dead.push(record);
    return true;
  }

  extend(member: string, now: number): number | null {
    const score = this.deadlines.get(member);
    if (score === undefined) return null;
    const deadline = Math.max(score, Math.floor(now) + RETRY_AFTER);
    this.deadlines.set(member, deadline);
    return deadline;
  }

  /** Asserts that the server's keys and dead letters match the model. */
  check(actual: Required<KeyState>, dead: readonly string[]): void {
    assert.deepEqual(
      {
        ready: actual.ready,
        processing: actual.processing,
        deadlines: actual.deadlines.map(({ member, score }) => [member, score]),
        dead,
      },
      {
        ready: this.ready,
        processing: this.processing,
        deadlines: sorted(this.deadlines),
        dead: this.dead,
      },
    );
  }

  #removeFromProcessing(member: string, which: "first" | "last"): boolean {
    const value = storedValueOf(member);
    const index = which === "first"
      ? this.processing.indexOf(value)
      : this.processing.lastIndexOf(value);
    if (index >= 0) this.processing.splice(index, 1);
    return index >= 0;
  }
}

/** Removes the 32-character token and the colon from a member. */
function storedValueOf(member: string): string {
  return member.slice(33);
}

/** Orders entries as a Redis sorted set does: by score, and then by member. */
function sorted(set: ReadonlyMap<string, number>): [string, number][] {
  return [...set].sort(([left, leftScore], [right, rightScore]) =>
    leftScore - rightScore || (left < right ? -1 : 1)
  );
}
