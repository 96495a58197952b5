/**
 * A worker that is not ours: one that does what Laravel's scripts do, or a real one.
 *
 * @module
 */

import { latinText } from "../../fixtures/bytes.ts";
import type { Peer, PeerReservation } from "../../fixtures/interop/peer.ts";
import type { Fixture } from "./fixture.ts";

/** A job that the worker reserved. */
export interface Taken {
  /** The member of its reservation. */
  readonly member: string;
  /** The body. */
  readonly job: string;
  /** The time, in seconds. */
  readonly now: number;
}

/** A job that the worker released. */
export interface Released {
  readonly member: string;
  readonly payload: string;
  readonly now: number;
}

/** A third worker of a history. */
export interface ThirdWorker {
  /** The second that its clock shows. */
  now(): number;
  /** Takes the first job; null when there is none. */
  pop(): Promise<Taken | null>;
  /** Acknowledges one of its reserved messages; null when it has none. */
  ack(which: number): Promise<string | null>;
  /** Releases one job. */
  release(which: number): Promise<Released | null>;
}

/** The second changed during a real worker's call, so the time that it used is unknown. */
export class SecondPassedError extends Error {}

/** Laravel or the Python SDK, in a process of its own, with the clock of the machine. */
export class PeerWorker implements ThirdWorker {
  readonly #peer: Peer;
  readonly #fixture: Fixture;
  readonly #retryAfter: number;
  /** True when a release raises the count in the raw body, instead of requeuing the member. */
  readonly #recounts: boolean;
  readonly #reserved: { readonly reservation: PeerReservation; readonly taken: Taken }[] = [];

  /**
   * @param peer The process.
   * @param fixture The queue.
   * @param retryAfter How long its reservations last, in seconds.
   * @param recounts As the Python SDK does, and Laravel does not.
   */
  constructor(peer: Peer, fixture: Fixture, retryAfter: number, recounts: boolean) {
    this.#peer = peer;
    this.#fixture = fixture;
    this.#retryAfter = retryAfter;
    this.#recounts = recounts;
  }

  now(): number {
    return Math.floor(Date.now() / 1_000);
  }

  async pop(): Promise<Taken | null> {
    const { result: reservation, now } = await this.#inOneSecond(() =>
      this.#peer.pop(this.#fixture.queue, this.#retryAfter)
    );
    if (reservation.reservation === null) return null;
    const taken = {
      member: decoded(reservation.reserved ?? ""),
      job: decoded(reservation.body),
      now,
    };
    this.#reserved.push({ reservation, taken });
    return taken;
  }

  async ack(which: number): Promise<string | null> {
    const [reserved] = this.#reserved.splice(which, 1);
    if (reserved === undefined) return null;
    await this.#peer.ack(reserved.reservation);
    return reserved.taken.member;
  }

  async release(which: number): Promise<Released | null> {
    const [reserved] = this.#reserved.splice(which, 1);
    if (reserved === undefined) return null;
    const { now } = await this.#inOneSecond(() => this.#peer.release(reserved.reservation));
    const { member, job } = reserved.taken;
    const payload = this.#recounts
      ? job.replace(/"attempts":(\d+)/, (_, count) => `"attempts":${Number(count) + 1}`)
      : member;
    return { member, payload, now };
  }

  async #inOneSecond<T>(work: () => Promise<T>): Promise<{ result: T; now: number }> {
    const now = this.now();
    const result = await work();
    if (this.now() !== now) throw new SecondPassedError("a second passed");
    return { result, now };
  }
}

/** Bytes in base64 as Latin-1 text. */
function decoded(value: string): string {
  return latinText(Buffer.from(value, "base64"));
}
