/**
 * The blocking wait of an idle Redis worker on the zset layout: it takes a wake-up token.
 *
 * @module
 */

import { sleep } from "@bq/core/transport";
import { BlockingConnection, type BlockingSetup, timeoutSeconds } from "./blocking_connection.ts";
import { commandOf, type RedisClient, type RedisReply } from "../client.ts";
import { callClient } from "../clients/adapt.ts";
import { errorKindOf } from "../errors.ts";
import { readWork, type Reserved, type WorkCall } from "../layouts/layout.ts";

/** Maximum time of one blocking command, in milliseconds. Contract: R19. */
const MAX_BLOCK_MS = 1_000;
/** Timeout of a cancelled wait, in milliseconds. After it the connection is closed. */
const CANCEL_TIMEOUT_MS = 2 * MAX_BLOCK_MS;
/** Lifetime of the wake key, in seconds: the wait may reach the server after the wake. */
const CANCEL_KEY_SECONDS = "10";

/** The parts that the wait for a token needs. */
export interface TokenWaitSetup extends BlockingSetup {
  /** The list of wake-up tokens. */
  readonly key: string;
  /** A private list. An entry in it ends the wait. */
  readonly cancelKey: string;
  /**
   * Returns the call that reserves up to `max` jobs within `withinMs` milliseconds. Absent without
   * leases, because a job whose reply is lost would stay reserved forever, and where the order must hold.
   */
  readonly reserve: ((max: number, withinMs: number) => WorkCall) | undefined;
  /** Requeues jobs that arrived after the wait ended. */
  requeue(jobs: readonly Reserved[]): unknown;
}

/**
 * Blocks on the list of wake-up tokens, on a second connection. The reserve call follows the blocking
 * command at once, which saves a round trip (bench: "idle pick-up"). A token is only a hint: a lost
 * one delays a message by a second at most. Contract: R19.
 */
export class TokenWait {
  readonly #setup: TokenWaitSetup;
  readonly #blocking: BlockingConnection;
  /** The blocking command that is under way. */
  #blocked: Promise<readonly Reserved[] | undefined> | undefined;

  constructor(setup: TokenWaitSetup) {
    this.#setup = setup;
    this.#blocking = new BlockingConnection(setup);
  }

  /**
   * Waits for a token, at most `ms` milliseconds and at most one second. Sleeps while the connection is
   * down, so the worker polls. Never rejects.
   *
   * @param signal Ends the sleep, but not a blocking command.
   * @returns Up to `max` jobs.
   */
  async wait(ms: number, max: number, signal: AbortSignal): Promise<readonly Reserved[]> {
    const { clock } = this.#setup.context;
    let leftMs = Math.min(ms, MAX_BLOCK_MS);
    if (this.#blocking.current === undefined) {
      const startMs = clock.elapsed();
      await this.#blocking.connect(leftMs, signal);
      leftMs -= clock.elapsed() - startMs;
    }
    const client = this.#blocking.current;
    if (client === undefined || leftMs <= 0 || signal.aborted) return [];
    this.#blocked = this.#blocking.result(this.#block(client, leftMs, max));
    const jobs = await this.#blocked;
    this.#blocked = undefined;
    return jobs ?? [];
  }

  /**
   * Ends the blocking command when receiving stops. It uses the wake key, because closing the connection could lose a
   * reply with jobs. It disconnects only when that does not help.
   */
  async cancel(): Promise<void> {
    const { connection, key, cancelKey, reserve, context: { clock } } = this.#setup;
    const blocked = this.#blocked;
    if (blocked !== undefined && reserve !== undefined) {
      const woken = connection.call(["RPUSH", cancelKey, "1"], key).catch((error) => {
        // A full server refuses the wake. The command then ends by its own timeout.
        if (errorKindOf(error) !== "full") throw error;
      });
      void connection.call(["EXPIRE", cancelKey, CANCEL_KEY_SECONDS], key).catch(() => {});
      // Any other failure of the wake ends this wait too.
      await sleep(clock, CANCEL_TIMEOUT_MS, Promise.race([blocked, woken.then(() => blocked)]));
    }
    if (this.#blocked !== undefined) this.close();
  }

  /** Disconnects. Jobs whose reply is on its way may stay reserved until their lease ends. */
  close(): void {
    this.#blocking.close();
  }

  async #block(
    client: RedisClient,
    blockMs: number,
    max: number,
  ): Promise<readonly Reserved[]> {
    const { key, cancelKey, reserve, requeue } = this.#setup;
    const woken = callClient(client, ["BLPOP", key, cancelKey, timeoutSeconds(blockMs)], key);
    if (reserve === undefined) {
      await woken;
      return [];
    }
    const call = reserve(max, blockMs);
    const replied = callClient(client, commandOf(call), key, call.script.source);
    // The server runs the reserve even when BLPOP fails.
    const [waited, reserved] = await Promise.allSettled([woken, replied]);
    const jobs = reserved.status === "fulfilled" ? jobsOf(call, reserved.value) : [];
    if (this.#blocking.current !== client) {
      // The connection was dropped, so no receive waits for these jobs.
      if (jobs.length > 0) requeue(jobs);
      return [];
    }
    if (jobs.length === 0 && waited.status === "rejected") throw waited.reason;
    return jobs;
  }
}

/** Returns the reserved jobs. It ignores an error, because the next reserve reports it. */
function jobsOf(call: WorkCall, answer: RedisReply): readonly Reserved[] {
  const { bodies, kinds } = readWork(answer);
  return call.reserved(bodies, kinds);
}
