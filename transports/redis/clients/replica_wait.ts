/**
 * Waits until replicas have the writes of one connection.
 *
 * @module
 */

import { type Clock, messageOf } from "@bq/core/transport";
import type { RedisClient, RedisReply } from "../client.ts";
import { isAnswer, UncertainError, UnsentError } from "../errors.ts";

/** Timeout of one `WAIT`, in milliseconds. It is short, because the commands behind it wait too. */
const ROUND_MS = 100;
/** Longest wait for the replicas after a write, in milliseconds. */
const REPLICA_TIMEOUT_MS = 5_000;

/** `WAIT` knows only the writes of its own connection, so the client must never reconnect. */
export class ReplicaWait {
  readonly #client: Pick<RedisClient, "call">;
  readonly #needed: number;
  readonly #clock: Clock;
  /** True when the last `WAIT` found enough replicas. */
  #enough = false;
  #current: Promise<unknown> = Promise.resolve();
  /** The `WAIT` that is not sent yet. All who need one share it. */
  #next: Promise<number> | undefined;

  constructor(client: Pick<RedisClient, "call">, needed: number, clock: Clock) {
    this.#client = client;
    this.#needed = needed;
    this.#clock = clock;
  }

  /**
   * Runs a write, and resolves when the replicas have it.
   *
   * @throws {UnsentError} when replicas are missing before the write.
   * @throws {UncertainError} when only the master is known to have it.
   */
  async confirmed(write: () => Promise<RedisReply>): Promise<RedisReply> {
    if (!this.#enough) await this.#assertReplicas();
    const reply = await write();
    await this.caughtUp();
    return reply;
  }

  /**
   * Resolves when the replicas have the writes so far.
   *
   * @throws {UncertainError} when only the master is known to have them.
   */
  async caughtUp(): Promise<void> {
    const endMs = this.#clock.elapsed() + REPLICA_TIMEOUT_MS;
    for (;;) {
      const count = await this.#count().catch((cause) => {
        const why = `the master took it, but its replicas did not confirm: ${messageOf(cause)}`;
        throw new UncertainError(why, { cause });
      });
      if (count >= this.#needed) return;
      if (this.#clock.elapsed() < endMs) continue;
      throw new UncertainError(
        `the master took it, but ${this.#shortfall(count)} within ${REPLICA_TIMEOUT_MS} ms`,
      );
    }
  }

  async #assertReplicas(): Promise<void> {
    let count: number;
    try {
      count = await this.#count();
    } catch (cause) {
      // The server has become a replica. Its refusal of the write says where to go.
      if (/replica instances|^UNBLOCKED/.test(messageOf(cause))) return;
      if (isAnswer(cause)) throw cause;
      throw new UnsentError(`Cannot reach Redis: ${messageOf(cause)}`, { cause });
    }
    if (count < this.#needed) {
      throw new UnsentError(`Cannot write to Redis: ${this.#shortfall(count)} ('minReplicas')`);
    }
  }

  #shortfall(count: number): string {
    return `${count} of the ${this.#needed} required replicas answered`;
  }

  /** Returns the number of replicas that have every write which was sent before this call. */
  #count(): Promise<number> {
    return this.#next ??= this.#current.then(() => {
      this.#next = undefined;
      const count = this.#client.call(["WAIT", `${this.#needed}`, `${ROUND_MS}`]).then(Number);
      this.#current = count.then(
        (replicas) => this.#enough = replicas >= this.#needed,
        () => this.#enough = false,
      );
      return count;
    });
  }
}
