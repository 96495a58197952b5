/**
 * Uses the `WAIT` command to confirm that a connection's writes have reached enough replicas. This
 * implements the `minReplicas` option.
 *
 * @module
 */

import { type Clock, messageOf } from "@bq/core/transport";
import type { RedisClient, RedisReply } from "../client.ts";
import { isServerReply, UncertainError, UnsentError } from "../errors.ts";

/** The timeout of one `WAIT`. It is short, because `WAIT` blocks the connection's next commands. */
const WAIT_TIMEOUT_MS = 100;
/** How long to keep repeating `WAIT` after a write. */
const REPLICA_TIMEOUT_MS = 5_000;

/** Waits for replicas. `WAIT` covers only its own connection, so the client must not reconnect. */
export class ReplicaWait {
  readonly #client: Pick<RedisClient, "call">;
  readonly #minReplicas: number;
  readonly #clock: Clock;
  /** True if the last `WAIT` found enough replicas. While false, a `WAIT` precedes each write. */
  #hadEnoughReplicas = false;
  /** Resolves when the last `WAIT` that was sent has finished. Only one is in flight at a time. */
  #lastWait: Promise<unknown> = Promise.resolve();
  /** The next `WAIT`, until it is sent. All callers in the meantime share it. */
  #queuedWait: Promise<number> | undefined;

  constructor(client: Pick<RedisClient, "call">, minReplicas: number, clock: Clock) {
    this.#client = client;
    this.#minReplicas = minReplicas;
    this.#clock = clock;
  }

  /**
   * Runs a write, and resolves once enough replicas have it.
   *
   * @throws {UnsentError} if too few replicas answer beforehand, so that nothing is written.
   * @throws {UncertainError} if only the master is known to have the write.
   */
  async writeAndConfirm(write: () => Promise<RedisReply>): Promise<RedisReply> {
    if (!this.#hadEnoughReplicas) await this.#assertEnoughReplicas();
    const reply = await write();
    await this.waitForReplicas();
    return reply;
  }

  /**
   * Resolves once enough replicas have all writes made so far.
   *
   * @throws {UncertainError} if only the master is known to have the writes.
   */
  async waitForReplicas(): Promise<void> {
    const deadlineMs = this.#clock.elapsed() + REPLICA_TIMEOUT_MS;
    for (;;) {
      const count = await this.#countReplicas().catch((cause) => {
        const message = "the master accepted the write, but its replicas did not confirm it: " +
          messageOf(cause);
        throw new UncertainError(message, { cause });
      });
      if (count >= this.#minReplicas) return;
      if (this.#clock.elapsed() < deadlineMs) continue;
      throw new UncertainError(
        `the master accepted the write, but ${this.#shortfall(count)} ` +
          `within ${REPLICA_TIMEOUT_MS} ms`,
      );
    }
  }

  async #assertEnoughReplicas(): Promise<void> {
    let count: number;
    try {
      count = await this.#countReplicas();
    } catch (cause) {
      // The server has become a replica. Send the write anyway, because the error that it gets
      // makes the caller reconnect or follow a redirect.
      if (/replica instances|^UNBLOCKED/.test(messageOf(cause))) return;
      if (isServerReply(cause)) throw cause;
      throw new UnsentError(`Cannot reach Redis: ${messageOf(cause)}`, { cause });
    }
    if (count < this.#minReplicas) {
      throw new UnsentError(`Cannot write to Redis: ${this.#shortfall(count)} ('minReplicas')`);
    }
  }

  #shortfall(count: number): string {
    return `only ${count} of the ${this.#minReplicas} required replicas responded`;
  }

  /** Returns how many replicas have every write that was sent before this call. */
  #countReplicas(): Promise<number> {
    return this.#queuedWait ??= this.#lastWait.then(() => {
      this.#queuedWait = undefined;
      const count = this.#client.call(["WAIT", `${this.#minReplicas}`, `${WAIT_TIMEOUT_MS}`]).then(
        Number,
      );
      this.#lastWait = count.then(
        (replicas) => this.#hadEnoughReplicas = replicas >= this.#minReplicas,
        () => this.#hadEnoughReplicas = false,
      );
      return count;
    });
  }
}
