/**
 * Lets an idle Redis worker wait for messages on the legacy layout. That layout has no wake-up
 * tokens, so the worker watches the head of the ready list, on a second connection.
 *
 * @module
 */

import { asError, messageOf } from "@bq/core/transport";
import { BlockingConnection, type BlockingSetup, formatTimeout } from "./blocking_connection.ts";
import { bytesOf, type RedisClient, type RedisReply } from "../client.ts";
import { callClient } from "../clients/adapt.ts";
import type { PollBackOff } from "./idle_wait.ts";
import type { Reservation } from "../layouts/layout.ts";

/**
 * Maximum duration of one wait. After each wait, the worker tries to reserve (take) messages, which
 * also recovers expired leases. An idle worker thus sends two commands in this time, the same as a
 * polling worker.
 */
const MAX_WAIT_MS = 2_000;
/** The first and the longest backoff after a wake-up that yielded no message. */
const INITIAL_BACKOFF_MS = 5;
const MAX_BACKOFF_MS = 1_000;
/** A wake-up transfers the first message, so back off at least 1 ms per this many of its bytes. */
const BYTES_PER_BACKOFF_MS = 1_000;
/** Errors which mean that the server will never run the command for this user. */
const COMMAND_FORBIDDEN = /\bNOPERM\b|unknown command|unsupported command/i;

export interface HeadWaitSetup extends BlockingSetup {
  /** The key of the ready list, which holds the waiting messages. */
  readonly key: string;
  /** The polling interval to use while the second connection is down. */
  readonly poll: PollBackOff;
  /** Reserves up to `max` messages on the main connection. */
  reserve(max: number): Promise<readonly Reservation[]>;
}

/**
 * Blocks in `BLMOVE q q LEFT LEFT`, which puts the head back where it was. Because the command
 * removes nothing, order is preserved, other SDKs' consumers get their share, and a stopping worker
 * can simply disconnect.
 *
 * Every waiting worker wakes and receives a copy of the head, but only one can reserve it. The
 * others back off before blocking again. The backoff doubles each time, and is longer if the copy
 * was large. Contract: R72.
 */
export class HeadWait {
  readonly #setup: HeadWaitSetup;
  readonly #blocking: BlockingConnection;
  #isUsable = true;
  #nextBackoffMs: number = INITIAL_BACKOFF_MS;
  /** End of the current backoff, by `Clock.elapsed`. */
  #backoffUntilMs = -Infinity;

  constructor(setup: HeadWaitSetup) {
    this.#setup = setup;
    this.#blocking = new BlockingConnection(setup);
  }

  /** False once this is closed or the server has forbidden `BLMOVE`. The worker must then poll. */
  get usable(): boolean {
    return this.#isUsable;
  }

  /** True if a wait would notice a message immediately: it is connected and not backing off. */
  get watching(): boolean {
    return this.#blocking.current !== undefined &&
      this.#backoffUntilMs <= this.#setup.context.clock.elapsed();
  }

  /**
   * Waits up to `ms` for messages, and reserves up to `max` of them. Never rejects.
   *
   * @param signal Aborts a sleep, but not a blocking command.
   */
  async wait(ms: number, max: number, signal: AbortSignal): Promise<readonly Reservation[]> {
    const { context: { clock }, poll: pollBackoff, reserve } = this.#setup;
    const endMs = clock.elapsed() + Math.min(ms, MAX_WAIT_MS);
    if (this.#blocking.current === undefined) {
      await this.#blocking.connect(Math.min(ms, pollBackoff.next()), signal);
    }
    for (;;) {
      const backoffMs = Math.min(this.#backoffUntilMs, endMs) - clock.elapsed();
      if (backoffMs > 0) await clock.sleep(backoffMs, signal);
      const client = this.#blocking.current;
      const remainingMs = endMs - clock.elapsed();
      if (
        client === undefined || remainingMs <= 0 || this.#backoffUntilMs >= endMs || signal.aborted
      ) {
        return [];
      }
      const head = await this.#blocking.result(this.#blockForHead(client, remainingMs));
      // `null` means that the wait timed out or `BLMOVE` is forbidden. `undefined` means that the
      // command failed, or that the connection was lost or closed.
      if (head === null) this.reset();
      if (head === null || head === undefined || signal.aborted) return [];
      // A failed reserve ends the wait silently, because the caller's next reserve reports it.
      const messages = await reserve(max).catch(() => undefined);
      if (messages === undefined || messages.length > 0) return messages ?? [];
      // The wake-up yielded no message, as when another worker has reserved it first.
      this.#backOff(bytesOf(head).length);
    }
  }

  /** Resets the backoff, because the worker has received a message or the queue is quiet. */
  reset(): void {
    this.#nextBackoffMs = INITIAL_BACKOFF_MS;
    this.#backoffUntilMs = -Infinity;
  }

  /** Ends the blocking command when receiving stops. */
  cancel(): void {
    this.close();
  }

  close(): void {
    this.#isUsable = false;
    this.#blocking.close();
  }

  #backOff(headBytes: number): void {
    const backoffMs = Math.min(
      MAX_BACKOFF_MS,
      Math.max(this.#nextBackoffMs, headBytes / BYTES_PER_BACKOFF_MS),
    );
    this.#backoffUntilMs = this.#setup.context.clock.elapsed() + backoffMs;
    this.#nextBackoffMs = 2 * backoffMs;
  }

  /** Resolves with the list's head, or with null after the timeout or if `BLMOVE` is forbidden. */
  async #blockForHead(client: RedisClient, ms: number): Promise<RedisReply> {
    const { key } = this.#setup;
    try {
      return await callClient(
        client,
        ["BLMOVE", key, key, "LEFT", "LEFT", formatTimeout(ms)],
        key,
      );
    } catch (error) {
      if (!COMMAND_FORBIDDEN.test(messageOf(error))) throw error;
      // The server logs every refusal, so do not try again.
      this.close();
      this.#blocking.warn(
        asError(error),
        "you allow the Redis user to run BLMOVE and restart the worker",
      );
      return null;
    }
  }
}
