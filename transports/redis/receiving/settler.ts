/**
 * Settles the deliveries of one Redis subscription, and repeats a settle while its lease runs.
 *
 * @module
 */

import {
  type Book,
  type Clock,
  ConnectionError,
  firstOf,
  markFull,
  messageOf,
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
  settlesLater,
} from "../errors.ts";
import type { FusedCalls } from "./fused_calls.ts";
import type { QueueLayout, Reserved } from "../layouts/layout.ts";

/** A plain command acknowledges members of at least this size, in bytes. */
const LARGE_BYTES = 16_384;
/** Interval between tries after a failed call, in milliseconds. */
const RETRY_INTERVAL_MS = 50;
/** Interval between tries after a temporary refusal inside the script, in milliseconds. */
const REFUSED_INTERVAL_MS = 250;
/** The settings of the server that limit the size of a value. */
const SIZE_SETTINGS: readonly string[] = ["proto-max-bulk-len", "client-query-buffer-limit"];
/** The lowest value of those settings, in bytes. A smaller record needs no check. */
const MIN_SIZE_LIMIT = 1_048_576;

/** The handle of an unsettled delivery. */
export interface Lease {
  readonly reserved: Reserved;
  /** Its end, by `Clock.elapsed`. */
  untilMs: number;
}

/** The parts that a settler needs. */
export interface SettlerSetup {
  readonly book: Book<Lease>;
  readonly layout: QueueLayout;
  readonly connection: BrokerConnection;
  readonly clock: Clock;
  readonly calls: FusedCalls;
}

/** A script writes the copy or the record and ends the reservation in one step, so no settle needs `book.write`. */
export class Settler {
  readonly #setup: SettlerSetup;
  /** Settles that fail together share one pause, so that they travel together again. */
  #pause: Promise<void> | undefined;

  constructor(setup: SettlerSetup) {
    this.#setup = setup;
  }

  /** @throws {SettleWriteError} when the server refuses the write. The delivery is unsettled again. */
  settle(lease: Lease, settlement: SourceSettlement): Promise<SettleResult> {
    if (settlement.kind === "deadLetter") return this.#deadLetter(lease, settlement);
    const { book, layout, calls, clock } = this.#setup;
    const { reserved } = lease;
    const writes = settlement.kind !== "ack";
    const plain = !writes && reserved.member.length >= LARGE_BYTES &&
      layout.acknowledge?.(reserved);
    const part = layout.settle(reserved, settlement, clock.now());
    const send = (): Promise<SettleResult> => plain ? this.#sendAlone(plain) : calls.settle(part);
    return send().catch(async (first) => {
      try {
        return await this.#repeat(lease, send, first, writes);
      } catch (error) {
        book.ended.throwIfAborted();
        if (!writes || !(error instanceof ScriptRefusal)) {
          throw connectionError(
            `${writes ? "settle" : "acknowledge"} a message of '${book.queue}'`,
            error,
          );
        }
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
    const { queue, record: { length } } = settlement;
    const send = (): Promise<SettleResult> =>
      this.#sendAlone(layout.deadLetter(lease.reserved, settlement));
    let excess: string | undefined;
    try {
      if (length > MIN_SIZE_LIMIT) {
        excess = await firstOf(exceededLimit(connection, length), book.ended);
      }
      if (excess !== undefined) throw new Error(excess);
      return await send().catch((error) => this.#repeat(lease, send, error, true));
    } catch (cause) {
      book.enter(lease.reserved.delivery, lease);
      const hint = messageOf(cause).startsWith("CROSSSLOT")
        ? "; in a Redis Cluster the dead-letter queue needs the hash tag of its queue in its name"
        : "";
      throw new SettleWriteError(
        `Cannot write a dead letter to '${queue}': ${messageOf(cause)}${hint}`,
        {
          cause,
          tooLarge: excess !== undefined || isTooLarge(cause),
        },
      );
    }
  }

  async #sendAlone(command: Command): Promise<SettleResult> {
    const { connection, book } = this.#setup;
    const reply = await firstOf(connection.send(command), book.ended);
    return Number(reply) === 1 ? "settled" : "expired";
  }

  /** Repeats a failed settle until its lease ends. That is safe, because the command checks the reservation. */
  async #repeat(
    lease: Lease,
    send: () => Promise<SettleResult>,
    error: unknown,
    writes: boolean,
  ): Promise<SettleResult> {
    const { book, clock } = this.#setup;
    let uncertain = false;
    for (;;) {
      const refused = error instanceof ScriptRefusal;
      const fatal = error instanceof ConnectionError && error.fatal;
      const passes = refused
        ? settlesLater(messageOf(error), writes)
        : isTransient(error) && !fatal;
      const waitMs = refused ? REFUSED_INTERVAL_MS : RETRY_INTERVAL_MS;
      if (!passes || clock.elapsed() + waitMs >= lease.untilMs) throw error;
      uncertain ||= errorKindOf(error) === "lost";
      await (this.#pause ??= this.#wait(waitMs));
      if (book.ended.aborted || clock.elapsed() >= lease.untilMs) throw error;
      try {
        const result = await send();
        // The lease still runs, so a reservation that is gone was settled by the try whose reply was lost.
        return uncertain ? "settled" : result;
      } catch (next) {
        error = next;
      }
    }
  }

  async #wait(ms: number): Promise<void> {
    const { book, clock, connection } = this.#setup;
    await clock.sleep(ms, book.ended);
    await connection.ready(book.ended);
    this.#pause = undefined;
  }
}

/**
 * Returns the limit of the server that a value of that size is beyond. Redis closes the connection of a command that
 * is too large, and its reason often gets lost. A server that refuses `CONFIG` is taken to have no limit.
 */
async function exceededLimit(
  connection: BrokerConnection,
  bytes: number,
): Promise<string | undefined> {
  for (const setting of SIZE_SETTINGS) {
    const reply = await connection.call(["CONFIG", "GET", setting]).catch(() => null);
    const limit = Array.isArray(reply) && reply.length === 2
      ? Number(replyText(reply[1] as RedisReply))
      : Infinity;
    if (bytes > limit) return `it has ${bytes} bytes, limit ${limit} ('${setting}')`;
  }
  return undefined;
}
