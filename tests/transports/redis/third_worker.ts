/**
 * Defines the _third worker_ of the model tests (`layouts/model_test.ts`): another implementation
 * that shares a queue with this library's workers. It is either simulated (`stock_laravel.ts`), or
 * a real Laravel or Python process.
 *
 * @module
 */

import { latinText } from "../../fixtures/bytes.ts";
import type { Peer, PeerReservation } from "../../fixtures/interop/peer.ts";
import type { Fixture } from "./fixture.ts";

/** A job that the worker reserved. */
export interface Taken {
  /** The sorted-set member that represents the reservation. */
  readonly member: string;
  /** The body. */
  readonly job: string;
  /** When the job was reserved, in Unix seconds. */
  readonly now: number;
}

/** A job that the worker released. */
export interface Released {
  readonly member: string;
  readonly payload: string;
  readonly now: number;
}

/** The operations of a third worker. `index` is a position in its list of unsettled jobs. */
export interface ThirdWorker {
  /** Returns the worker's current time, in Unix seconds. */
  now(): number;
  /** Reserves the first job, or returns null if there is none. */
  pop(): Promise<Taken | null>;
  /** Acknowledges a job and returns its member, or null if there is no job at `index`. */
  ack(index: number): Promise<string | null>;
  /** Releases a job, or returns null if there is no job at `index`. */
  release(index: number): Promise<Released | null>;
}

/** The second changed during a real worker's call, so the time that it used is unknown. */
export class SecondPassedError extends Error {}

/** Drives Laravel or the Python SDK in a separate process, which uses the system clock. */
export class PeerWorker implements ThirdWorker {
  readonly #peer: Peer;
  readonly #fixture: Fixture;
  readonly #retryAfter: number;
  /** True when a release increments `attempts` in the raw body, instead of requeuing the member. */
  readonly #incrementsOnRelease: boolean;
  readonly #reserved: { readonly reservation: PeerReservation; readonly taken: Taken }[] = [];

  /**
   * @param peer The process.
   * @param fixture The queue.
   * @param retryAfter How long its reservations last, in seconds.
   * @param incrementsOnRelease True for the Python SDK, and false for Laravel.
   */
  constructor(peer: Peer, fixture: Fixture, retryAfter: number, incrementsOnRelease: boolean) {
    this.#peer = peer;
    this.#fixture = fixture;
    this.#retryAfter = retryAfter;
    this.#incrementsOnRelease = incrementsOnRelease;
  }

  now(): number {
    return Math.floor(Date.now() / 1_000);
  }

  async pop(): Promise<Taken | null> {
    const { result: reservation, now } = await this.#runWithinOneSecond(() =>
      this.#peer.pop(this.#fixture.queue, this.#retryAfter)
    );
    if (reservation.reservation === null) return null;
    const taken = {
      member: base64ToLatin(reservation.reserved ?? ""),
      job: base64ToLatin(reservation.body),
      now,
    };
    this.#reserved.push({ reservation, taken });
    return taken;
  }

  async ack(index: number): Promise<string | null> {
    const [reserved] = this.#reserved.splice(index, 1);
    if (reserved === undefined) return null;
    await this.#peer.ack(reserved.reservation);
    return reserved.taken.member;
  }

  async release(index: number): Promise<Released | null> {
    const [reserved] = this.#reserved.splice(index, 1);
    if (reserved === undefined) return null;
    const { now } = await this.#runWithinOneSecond(() => this.#peer.release(reserved.reservation));
    const { member, job } = reserved.taken;
    const payload = this.#incrementsOnRelease
      ? job.replace(/"attempts":(\d+)/, (_, count) => `"attempts":${Number(count) + 1}`)
      : member;
    return { member, payload, now };
  }

  async #runWithinOneSecond<T>(work: () => Promise<T>): Promise<{ result: T; now: number }> {
    const now = this.now();
    const result = await work();
    if (this.now() !== now) throw new SecondPassedError("a second passed");
    return { result, now };
  }
}

function base64ToLatin(value: string): string {
  return latinText(Buffer.from(value, "base64"));
}
