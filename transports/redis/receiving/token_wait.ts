/**
 * Lets an idle Redis worker wait for messages on the zset layout. Publishers push a _wake-up token_
 * to a separate list for each message, and the worker blocks until it can pop one.
 *
 * @module
 */

import { sleep } from "@bq/core/transport";
import { BlockingConnection, type BlockingSetup, formatTimeout } from "./blocking_connection.ts";
import { type RedisClient, type RedisReply, toEvalshaCommand } from "../client.ts";
import { callClient } from "../clients/adapt.ts";
import { errorKindOf } from "../errors.ts";
import { parseWorkReply, type Reservation, type WorkCall } from "../layouts/layout.ts";

/** An idle worker blocks for at most this long before it reserves again. Contract: R19. */
const MAX_BLOCK_MS = 1_000;
/** How long `cancel` waits for the blocking command to return before it disconnects. */
const CANCEL_TIMEOUT_MS = 2 * MAX_BLOCK_MS;
/** `cancelKey` lives this long, because the `BLPOP` may reach the server after the push to it. */
const CANCEL_KEY_TTL_SECONDS = "10";

export interface TokenWaitSetup extends BlockingSetup {
  /** The list of wake-up tokens. */
  readonly key: string;
  /** A list that only this subscription uses. Pushing to it ends the wait. */
  readonly cancelKey: string;
  /**
   * Builds the script call that _reserves_ (takes and leases) up to `max` messages, after a wait of
   * up to `withinMs`. It is undefined if order must be preserved, because its reply could overtake
   * one on the main connection. It is also undefined without leases, because a message whose reply
   * was lost would then stay reserved forever.
   */
  readonly reserve: ((max: number, withinMs: number) => WorkCall) | undefined;
  /** Requeues messages that arrived after the wait ended. */
  requeue(messages: readonly Reservation[]): unknown;
}

/**
 * Blocks in `BLPOP` on a second connection. The reserve call is pipelined directly after it, which
 * saves a round trip (benchmark "idle pick-up"). A token is only a hint: losing one delays a
 * message by at most a second. Contract: R19.
 */
export class TokenWait {
  readonly #setup: TokenWaitSetup;
  readonly #blocking: BlockingConnection;
  /** The result of the blocking command that is in flight, if any. */
  #pendingWait: Promise<readonly Reservation[] | undefined> | undefined;

  constructor(setup: TokenWaitSetup) {
    this.#setup = setup;
    this.#blocking = new BlockingConnection(setup);
  }

  /**
   * Waits up to `ms` for a token, but never more than one second. While the connection is down it
   * sleeps instead, so the worker polls. Never rejects.
   *
   * @param signal Aborts the sleep, but not a blocking command.
   * @returns Up to `max` messages from the pipelined reserve.
   */
  async wait(ms: number, max: number, signal: AbortSignal): Promise<readonly Reservation[]> {
    const { clock } = this.#setup.context;
    let remainingMs = Math.min(ms, MAX_BLOCK_MS);
    if (this.#blocking.current === undefined) {
      const startMs = clock.elapsed();
      await this.#blocking.connect(remainingMs, signal);
      remainingMs -= clock.elapsed() - startMs;
    }
    const client = this.#blocking.current;
    if (client === undefined || remainingMs <= 0 || signal.aborted) return [];
    this.#pendingWait = this.#blocking.result(this.#blockAndReserve(client, remainingMs, max));
    const messages = await this.#pendingWait;
    this.#pendingWait = undefined;
    return messages ?? [];
  }

  /**
   * Ends the blocking command when receiving stops. Disconnecting could lose a reply that carries
   * reserved messages, so if a reserve is pipelined, this first tries a push to `cancelKey`.
   */
  async cancel(): Promise<void> {
    const { connection, key, cancelKey, reserve, context: { clock } } = this.#setup;
    const pending = this.#pendingWait;
    if (pending !== undefined && reserve !== undefined) {
      const push = connection.call(["RPUSH", cancelKey, "1"], key).catch((error) => {
        // A server that is out of memory refuses the push. `BLPOP` then ends at its own timeout.
        if (errorKindOf(error) !== "full") throw error;
      });
      void connection.call(["EXPIRE", cancelKey, CANCEL_KEY_TTL_SECONDS], key).catch(() => {});
      // Wait for `BLPOP` to return, unless the push fails for a reason other than memory.
      await sleep(clock, CANCEL_TIMEOUT_MS, Promise.race([pending, push.then(() => pending)]));
    }
    if (this.#pendingWait !== undefined) this.close();
  }

  /**
   * Disconnects. Messages whose reply is in transit may stay reserved until their lease expires.
   */
  close(): void {
    this.#blocking.close();
  }

  async #blockAndReserve(
    client: RedisClient,
    blockMs: number,
    max: number,
  ): Promise<readonly Reservation[]> {
    const { key, cancelKey, reserve: buildReserveCall, requeue } = this.#setup;
    const popReply = callClient(client, ["BLPOP", key, cancelKey, formatTimeout(blockMs)], key);
    if (buildReserveCall === undefined) {
      await popReply;
      return [];
    }
    const reserveCall = buildReserveCall(max, blockMs);
    const reserveReply = callClient(
      client,
      toEvalshaCommand(reserveCall),
      key,
      reserveCall.script.source,
    );
    // The server runs the reserve even when BLPOP fails.
    const [popResult, reserveResult] = await Promise.allSettled([popReply, reserveReply]);
    const messages = reserveResult.status === "fulfilled"
      ? readReservedMessages(reserveCall, reserveResult.value)
      : [];
    if (this.#blocking.current !== client) {
      // The connection was dropped, so no receive waits for these messages.
      if (messages.length > 0) requeue(messages);
      return [];
    }
    // Report a failed `BLPOP` only if there are no messages, which throwing would leave reserved.
    if (messages.length === 0 && popResult.status === "rejected") throw popResult.reason;
    return messages;
  }
}

/**
 * Extracts the reserved messages. An error in the reply is ignored, as the next reserve reports it.
 */
function readReservedMessages(call: WorkCall, reply: RedisReply): readonly Reservation[] {
  const { bodies, kinds } = parseWorkReply(reply);
  return call.reserved(bodies, kinds);
}
