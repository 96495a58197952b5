/**
 * The blocking wait of an idle Redis worker on the legacy layout: it watches the head of the ready list.
 *
 * @module
 */

import { asError, messageOf } from "@bq/core/transport";
import { BlockingConnection, type BlockingSetup, timeoutSeconds } from "./blocking_connection.ts";
import { bytesOf, type RedisClient, type RedisReply } from "../client.ts";
import { callClient } from "../clients/adapt.ts";
import type { PollBackOff } from "./idle_wait.ts";
import type { Reserved } from "../layouts/layout.ts";

/**
 * Maximum time of one wait, in milliseconds. A reserve follows it and sweeps expired leases, so an
 * idle worker sends two commands in this time, as many as one that polls.
 */
const MAX_WAIT_MS = 2_000;
/** First and longest rest of a worker that woke in vain, in milliseconds. */
const INITIAL_REST_MS = 5;
const MAX_REST_MS = 1_000;
/** A worker that woke in vain rests at least one millisecond for this many bytes of the reply. */
const BYTES_PER_REST_MS = 1_000;
/** Replies of a server that will never run the command for this user. */
const FORBIDDEN = /\bNOPERM\b|unknown command|unsupported command/i;

/** The parts that the wait for a head needs. */
export interface HeadWaitSetup extends BlockingSetup {
  /** The ready list. */
  readonly key: string;
  /** The pace while the second connection is down. */
  readonly poll: PollBackOff;
  /** Reserves up to `max` jobs on the main connection. */
  reserve(max: number): Promise<readonly Reserved[]>;
}

/**
 * Blocks in `BLMOVE q q LEFT LEFT`, which puts the head back where it was. It takes nothing, so the order
 * stays, consumers of other SDKs get their turn, and a stop can simply disconnect.
 *
 * Every waiting worker wakes and gets a copy of the head, but only one can reserve it. The others rest
 * before they block again: longer after each such wake, and longer for a large copy. Contract: R72.
 */
export class HeadWait {
  readonly #setup: HeadWaitSetup;
  readonly #blocking: BlockingConnection;
  #usable = true;
  #restMs: number = INITIAL_REST_MS;
  /** End of the current rest, by `Clock.elapsed`. */
  #restUntilMs = -Infinity;

  constructor(setup: HeadWaitSetup) {
    this.#setup = setup;
    this.#blocking = new BlockingConnection(setup);
  }

  /** False when it is closed, or the server forbids the command. Then the worker polls. */
  get usable(): boolean {
    return this.#usable;
  }

  /** True when a wait would notice a message at once. */
  get watching(): boolean {
    return this.#blocking.current !== undefined &&
      this.#restUntilMs <= this.#setup.context.clock.elapsed();
  }

  /**
   * Waits for messages and reserves them, for at most `ms` milliseconds. Never rejects.
   *
   * @param signal Ends a sleep, but not a blocking command.
   * @returns Up to `max` jobs.
   */
  async wait(ms: number, max: number, signal: AbortSignal): Promise<readonly Reserved[]> {
    const { context: { clock }, poll, reserve } = this.#setup;
    const endMs = clock.elapsed() + Math.min(ms, MAX_WAIT_MS);
    if (this.#blocking.current === undefined) {
      await this.#blocking.connect(Math.min(ms, poll.next()), signal);
    }
    for (;;) {
      const restMs = Math.min(this.#restUntilMs, endMs) - clock.elapsed();
      if (restMs > 0) await clock.sleep(restMs, signal);
      const client = this.#blocking.current;
      const leftMs = endMs - clock.elapsed();
      if (client === undefined || leftMs <= 0 || this.#restUntilMs >= endMs || signal.aborted) {
        return [];
      }
      const head = await this.#blocking.result(this.#block(client, leftMs));
      if (head === null) this.reset();
      if (head === null || head === undefined || signal.aborted) return [];
      // The next reserve of the receive reports an error.
      const jobs = await reserve(max).catch(() => undefined);
      if (jobs === undefined || jobs.length > 0) return jobs ?? [];
      this.#rest(bytesOf(head).length);
    }
  }

  /** Ends the rests, because the worker got a message or the queue is quiet. */
  reset(): void {
    this.#restMs = INITIAL_REST_MS;
    this.#restUntilMs = -Infinity;
  }

  /** Ends the blocking command when receiving stops. */
  cancel(): void {
    this.close();
  }

  /** Disconnects. */
  close(): void {
    this.#usable = false;
    this.#blocking.close();
  }

  #rest(copiedBytes: number): void {
    const ms = Math.min(MAX_REST_MS, Math.max(this.#restMs, copiedBytes / BYTES_PER_REST_MS));
    this.#restUntilMs = this.#setup.context.clock.elapsed() + ms;
    this.#restMs = 2 * ms;
  }

  /** Resolves with the head of the list, or with null after the timeout. */
  async #block(client: RedisClient, ms: number): Promise<RedisReply> {
    const { key } = this.#setup;
    try {
      return await callClient(
        client,
        ["BLMOVE", key, key, "LEFT", "LEFT", timeoutSeconds(ms)],
        key,
      );
    } catch (error) {
      if (!FORBIDDEN.test(messageOf(error))) throw error;
      // The server logs each refusal, so one is enough.
      this.close();
      this.#blocking.warn(asError(error), "it restarts with the permission for BLMOVE");
      return null;
    }
  }
}
