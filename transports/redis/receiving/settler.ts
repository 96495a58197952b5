/**
 * Settles the deliveries of one Redis subscription: it acknowledges, requeues or dead-letters them.
 * After a temporary failure, it retries for as long as the delivery's lease lasts.
 *
 * @module
 */

import {
  type Book,
  type Clock,
  ConnectionError,
  markFull,
  messageOf,
  raceAbort,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SourceSettlement,
} from "@bq/core/transport";
import { type Command, type RedisReply, replyText } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import {
  connectionError,
  errorKindOf,
  isTooLarge,
  isTransient,
  ScriptRefusal,
  shouldRetrySettlement,
} from "../errors.ts";
import type { BatchedScriptCalls } from "./fused_calls.ts";
import type { QueueLayout, Reservation } from "../layouts/layout.ts";

/** From this size, the zset layout acknowledges with a plain command, to avoid a copy in Lua. */
const MIN_PLAIN_ACK_BYTES = 16_384;
/** Delay before a retry when the whole call failed. */
const RETRY_INTERVAL_MS = 50;
/** Delay before a retry when a command inside the script was temporarily refused. */
const REFUSAL_RETRY_INTERVAL_MS = 250;
/** The server settings that limit the size of a value. */
const SIZE_LIMIT_SETTINGS: readonly string[] = ["proto-max-bulk-len", "client-query-buffer-limit"];
/** The lowest value that those settings can have. A smaller dead letter needs no size check. */
const MIN_SIZE_LIMIT_BYTES = 1_048_576;

/** The transport's state for one unsettled delivery. */
export interface Lease {
  readonly reserved: Reservation;
  /** End of the lease, by `Clock.elapsed`. */
  untilMs: number;
}

export interface SettlerSetup {
  /** Tracks the unsettled deliveries. `enter` registers one again after a failed write. */
  readonly book: Book<Lease>;
  readonly layout: QueueLayout;
  readonly connection: BrokerConnection;
  readonly clock: Clock;
  readonly calls: BatchedScriptCalls;
}

/**
 * Applies settlements. One script atomically writes the requeued copy or the dead letter, and
 * removes the reservation (the record that the message is in flight). So Redis never needs
 * `book.write`, which is for brokers that do this in two steps.
 */
export class Settler {
  readonly #setup: SettlerSetup;
  /** Settlements that fail together share one delay, so that their retries are batched again. */
  #sharedRetryDelay: Promise<void> | undefined;

  constructor(setup: SettlerSetup) {
    this.#setup = setup;
  }

  /** @throws {SettleWriteError} if the server refuses the write. The delivery stays unsettled. */
  settle(lease: Lease, settlement: SourceSettlement): Promise<SettleResult> {
    if (settlement.kind === "deadLetter") return this.#deadLetter(lease, settlement);
    const { book, layout, calls, clock } = this.#setup;
    const { reserved } = lease;
    const requeuesMessage = settlement.kind !== "ack";
    const plainAckCommand = !requeuesMessage && reserved.member.length >= MIN_PLAIN_ACK_BYTES &&
      layout.acknowledge?.(reserved);
    const encodedSettlement = layout.settle(reserved, settlement, clock.now());
    const send = (): Promise<SettleResult> =>
      plainAckCommand ? this.#sendUnbatched(plainAckCommand) : calls.settle(encodedSettlement);
    return send().catch(async (firstError) => {
      try {
        return await this.#retry(lease, send, firstError, requeuesMessage);
      } catch (error) {
        book.ended.throwIfAborted();
        if (!requeuesMessage || !(error instanceof ScriptRefusal)) {
          throw connectionError(
            `${requeuesMessage ? "settle" : "acknowledge"} a message from '${book.queue}'`,
            error,
          );
        }
        // The refused requeue changed nothing, so track the delivery as unsettled again.
        book.enter(reserved.delivery, lease);
        const refusal = new SettleWriteError(
          `Cannot requeue a message to '${book.queue}': ${error.message}`,
        );
        throw errorKindOf(error) === "full" ? markFull(refusal) : refusal;
      }
    });
  }

  async #deadLetter(
    lease: Lease,
    settlement: Extract<Settlement, { kind: "deadLetter" }>,
  ): Promise<SettleResult> {
    const { book, layout, connection } = this.#setup;
    const { queue, record: { length: recordBytes } } = settlement;
    const send = (): Promise<SettleResult> =>
      this.#sendUnbatched(layout.deadLetter(lease.reserved, settlement));
    let sizeLimitMessage: string | undefined;
    try {
      if (recordBytes > MIN_SIZE_LIMIT_BYTES) {
        sizeLimitMessage = await raceAbort(findExceededLimit(connection, recordBytes), book.ended);
      }
      if (sizeLimitMessage !== undefined) throw new Error(sizeLimitMessage);
      return await send().catch((error) => this.#retry(lease, send, error, /* writesCopy */ true));
    } catch (cause) {
      book.enter(lease.reserved.delivery, lease);
      const hint = messageOf(cause).startsWith("CROSSSLOT")
        ? "; in a Redis Cluster, the dead-letter queue's name must have the same hash tag " +
          "as its queue"
        : "";
      throw new SettleWriteError(
        `Cannot write a dead letter to '${queue}': ${messageOf(cause)}${hint}`,
        {
          cause,
          tooLarge: sizeLimitMessage !== undefined || isTooLarge(cause),
        },
      );
    }
  }

  /** Sends a command outside any batch. It replies 1, or 0 if the reservation was already gone. */
  async #sendUnbatched(command: Command): Promise<SettleResult> {
    const { connection, book } = this.#setup;
    const reply = await raceAbort(connection.send(command), book.ended);
    return Number(reply) === 1 ? "settled" : "expired";
  }

  /**
   * Retries after temporary failures until the lease ends. That is safe because the command does
   * nothing once the reservation is gone.
   */
  async #retry(
    lease: Lease,
    send: () => Promise<SettleResult>,
    lastError: unknown,
    writesCopy: boolean,
  ): Promise<SettleResult> {
    const { book, clock } = this.#setup;
    let mayHaveSettled = false;
    for (;;) {
      const isRefusal = lastError instanceof ScriptRefusal;
      const isFatal = lastError instanceof ConnectionError && lastError.fatal;
      const isTemporary = isRefusal
        ? shouldRetrySettlement(messageOf(lastError), writesCopy)
        : isTransient(lastError) && !isFatal;
      const waitMs = isRefusal ? REFUSAL_RETRY_INTERVAL_MS : RETRY_INTERVAL_MS;
      if (!isTemporary || clock.elapsed() + waitMs >= lease.untilMs) throw lastError;
      mayHaveSettled ||= errorKindOf(lastError) === "lost";
      this.#sharedRetryDelay ??= this.#waitBeforeRetry(waitMs);
      await this.#sharedRetryDelay;
      if (book.ended.aborted || clock.elapsed() >= lease.untilMs) throw lastError;
      try {
        const result = await send();
        // The lease has not expired, so if the reservation is gone, the earlier try whose reply was
        // lost must have settled it.
        return mayHaveSettled ? "settled" : result;
      } catch (nextError) {
        lastError = nextError;
      }
    }
  }

  async #waitBeforeRetry(ms: number): Promise<void> {
    const { book, clock, connection } = this.#setup;
    await clock.sleep(ms, book.ended);
    await connection.ready(book.ended);
    this.#sharedRetryDelay = undefined;
  }
}

/**
 * Describes the server limit that a value of this size exceeds, if any. Checking first is necessary
 * because Redis closes the connection after an oversized command, and its error is often lost. A
 * server that refuses `CONFIG` is assumed to have no limit.
 */
async function findExceededLimit(
  connection: BrokerConnection,
  bytes: number,
): Promise<string | undefined> {
  for (const setting of SIZE_LIMIT_SETTINGS) {
    const reply = await connection.call(["CONFIG", "GET", setting]).catch(() => null);
    const limit = Array.isArray(reply) && reply.length === 2
      ? Number(replyText(reply[1] as RedisReply))
      : Infinity;
    if (bytes > limit) {
      return `its size of ${bytes} bytes exceeds the server's limit of ${limit} bytes ('${setting}')`;
    }
  }
  return undefined;
}
