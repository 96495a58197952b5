/**
 * Receives and settles the messages of one Redis queue.
 *
 * A Lua script _reserves_ messages: it takes each stored _value_ off the ready list, and adds a
 * _member_ for it to a sorted set, scored by the time its _lease_ expires. The same script requeues
 * messages whose lease has expired. A reserved message stays in the _book_, the list of unsettled
 * deliveries, until it is _settled_: acknowledged, requeued, retried or dead-lettered. A member
 * usually differs from its value: on `zset`, for example, its `attempts` is incremented.
 *
 * A _layout_ defines the keys and builds the commands. On an empty queue, a receive blocks on a
 * second connection, or polls if it cannot have one. How it blocks depends on the layout:
 *
 * - On `zset`, Laravel's layout, publishers push wake-up tokens to a list that `TokenWait` pops.
 * - On `legacy` there is no such list, so `HeadWait` watches the head of the ready list.
 *
 * An expired lease counts as a crash. Crash counts are kept in another sorted set, under hashes
 * called _marks_. The mark of a message's value holds its current count, and the mark of its member
 * holds the count that will apply if this lease expires. After two crashes a message is a
 * _suspect_, which the worker runs alone, so that a further crash can be blamed on it.
 *
 * A _snapshot_ is a subscription for tools. It reads only as many messages as were ready at its
 * start.
 *
 * @module
 */

import {
  type Book,
  type BookEntry,
  type Delivery,
  raceAbort,
  type SettleResult,
  type Source,
  type SourceSettlement,
  type SubscribeOptions,
  type TransportContext,
} from "@bq/core/transport";
import { replyText } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { clearMarks, markAlone } from "./receiving/crash_marks.ts";
import { connectionError } from "./errors.ts";
import { BatchedScriptCalls, UNSTARTED } from "./receiving/fused_calls.ts";
import { HeadWait } from "./receiving/head_wait.ts";
import { IdleReceives, type PollBackOff } from "./receiving/idle_wait.ts";
import {
  type CrashMarks,
  MAX_BATCH_BYTES,
  parseScore,
  type QueueLayout,
  type Reservation,
} from "./layouts/layout.ts";
import { UniqueTokens } from "./layouts/legacy.ts";
import { type Lease, Settler } from "./receiving/settler.ts";
import { TokenWait } from "./receiving/token_wait.ts";

const MAX_CONCURRENT_RECEIVES = 64;
/** Two, so that the server can run one call while the worker handles the other call's result. */
const MIN_CONCURRENT_RECEIVES = 2;
/** The moving average of the body size spans roughly this many batches. */
const AVERAGED_BATCHES = 4;
/** For this long after an empty receive, the next receive may assume that the queue is empty. */
const ASSUME_EMPTY_MS = 100;
/**
 * How long the book keeps a delivery after its lease has expired. Redis accepts a settlement or an
 * extension until a reserve has requeued the message, so a late one can still prevent a duplicate
 * run.
 */
const LEASE_GRACE_MS = 60_000;

export interface SourceSetup {
  readonly book: Book<Lease>;
  readonly layout: QueueLayout;
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  /** True if reservations expire, and false with `retryAfterMs: null`. */
  readonly leases: boolean;
  /** Maximum number of messages reserved per script call. */
  readonly batchSize: number;
  /** The backoff between polls of this queue. */
  readonly poll: PollBackOff;
  /** The number of messages that a snapshot reads; undefined for a worker. */
  readonly maxDeliveries: number | undefined;
  /** Called when an idle wait returns no messages, unless the subscription has stopped. */
  onEmpty(): void;
  /** Warns once if a reserve has shown that the server's ACL forbids the key of the crash marks. */
  warnIfMarksForbidden(): void;
}

/**
 * Returns true if messages must arrive in order: the worker has one handler slot, or ordered keys.
 */
function needsOrder({ ordersKeys, concurrency, batchSize = 1 }: SubscribeOptions): boolean {
  // `concurrency` counts messages here, and one handler takes `batchSize` of them.
  const hasOneHandler = concurrency === batchSize;
  return ordersKeys === true || hasOneHandler;
}

/** The Redis side of one subscription. The core calls it to receive and settle messages. */
export class RedisSource implements Source<Lease> {
  /** Grows while receives come back full, and resets on an empty queue to save commands. */
  maxConcurrentReceives: number = MIN_CONCURRENT_RECEIVES;
  readonly maxDeliveries: number | undefined;
  /**
   * If true, the worker must not prefetch. On `zset` a reserve uses an attempt, so with
   * `maxAttempts: 1` a crash would fail every prefetched message.
   */
  readonly fixedWindow: boolean | undefined;
  readonly extend?: (lease: Lease) => Promise<number | null>;
  readonly #setup: SourceSetup;
  /** Sends the settlements and the reserve of one tick as a single script call. */
  readonly #scriptCalls: BatchedScriptCalls;
  readonly #settler: Settler;
  /** The receives that are waiting for messages. Only one `#blockOrSleep` runs for all of them. */
  readonly #idleReceives: IdleReceives<Reservation>;
  readonly #blockingWait: TokenWait | HeadWait | undefined;
  /** The same object as `#blockingWait` if that is a `HeadWait`, for its additional members. */
  readonly #headWait: HeadWait | undefined;
  /** The marks of the suspects for which `runsAlone` has counted a crash in advance. */
  readonly #marksOfSoloRuns: WeakSet<CrashMarks> = new WeakSet();
  /**
   * When a receive last returned no messages, by `Clock.elapsed`. `-Infinity` once messages arrive.
   */
  #lastEmptyAtMs = -Infinity;
  #averageBodyBytes = 1;

  constructor(setup: SourceSetup) {
    this.#setup = setup;
    const { book, layout, connection, context, leases } = setup;
    const { clock } = context;
    this.maxDeliveries = setup.maxDeliveries;
    this.fixedWindow = layout.fixedWindow;
    if (leases) this.extend = (lease) => this.#extend(lease);
    const scriptCalls = new BatchedScriptCalls(layout, connection, clock);
    this.#scriptCalls = scriptCalls;
    this.#settler = new Settler({ book, layout, connection, clock, calls: scriptCalls });
    const { wakeKey } = layout;
    if (wakeKey !== undefined && connection.canBlock) {
      const [uniqueSuffix] = new UniqueTokens(context.bytes).take(1);
      this.#blockingWait = new TokenWait({
        ...setup,
        key: wakeKey,
        // The wait also blocks on this private list, so that a push to it can end the wait.
        cancelKey: `${wakeKey}:${uniqueSuffix}`,
        // Pipelining a reserve after the blocking command saves a round trip. It needs leases,
        // which recover the messages if the reply is lost. It can also reorder messages, because
        // its reply may overtake an earlier reserve's reply on the main connection.
        reserve: leases && !needsOrder(book.options)
          ? (max, extraLeaseMs) =>
            // `withoutForbiddenKey` drops the key of the crash marks if the server's ACL forbids it.
            connection.withoutForbiddenKey(
              layout.settleAndReserve(max, /* settlements */ [], clock.now(), extraLeaseMs),
            )
          : undefined,
        requeue: (messages) => book.track(scriptCalls.requeue(messages)),
      });
    } else if (connection.canBlock) {
      this.#headWait = new HeadWait({
        ...setup,
        key: layout.keysByState.ready,
        reserve: (max) => scriptCalls.reserve(max),
      });
      this.#blockingWait = this.#headWait;
    }
    this.#idleReceives = new IdleReceives(
      (ms, max, signal) => this.#blockOrSleep(ms, max, signal),
      clock,
    );
  }

  /** How many messages one script call is expected to return. Large bodies lower the number. */
  get receiveBatchSize(): number {
    return Math.min(this.#setup.batchSize, Math.ceil(MAX_BATCH_BYTES / this.#averageBodyBytes));
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { book, context: { clock }, batchSize, poll: pollBackoff, connection } = this.#setup;
    const { stopped, options: { snapshot } } = book;
    const maxMessages = Math.min(max, batchSize);
    const deadlineMs = clock.elapsed() + waitMs;
    // If the last receive has just found nothing, skip the first reserve. `HeadWait` immediately
    // notices any message that has arrived since.
    let skipsReserve = waitMs > 0 && !snapshot && this.#headWait?.watching === true &&
      clock.elapsed() - this.#lastEmptyAtMs < ASSUME_EMPTY_MS;
    try {
      while (!stopped.aborted) {
        if (!connection.up) throw connection.unavailableError();
        let messages: readonly Reservation[] = skipsReserve
          ? []
          : await this.#scriptCalls.reserve(maxMessages);
        if (!snapshot) this.#setup.warnIfMarksForbidden();
        if (messages.length === 0) {
          this.maxConcurrentReceives = MIN_CONCURRENT_RECEIVES;
          // Give up only after a real reserve. A snapshot never waits for new messages.
          if (!skipsReserve && (snapshot || stopped.aborted || clock.elapsed() >= deadlineMs)) {
            break;
          }
          messages = await this.#idleReceives.wait(deadlineMs, maxMessages);
        }
        if (messages.length === 0) {
          // An idle wait may end without having tried to reserve, so reserve once more, even if the
          // deadline has passed.
          if (!stopped.aborted) this.#setup.onEmpty();
          skipsReserve = false;
          continue;
        }
        pollBackoff.reset();
        this.#headWait?.reset();
        this.#lastEmptyAtMs = -Infinity;
        // A full batch suggests that the queue has more messages, so wake a waiting receive.
        if (messages.length === maxMessages) this.#idleReceives.wake();
        return this.#deliver(messages, maxMessages);
      }
    } catch (error) {
      book.ended.throwIfAborted();
      throw connectionError(`receive from '${book.queue}'`, error);
    }
    this.#lastEmptyAtMs = clock.elapsed();
    return [];
  }

  settle({ handle }: BookEntry<Lease>, settlement: SourceSettlement): Promise<SettleResult> {
    const { marks } = handle.reserved;
    // Before a suspect runs, `runsAlone` counts a crash under its member's mark. If the reserve
    // left the message's bytes unchanged, that is also its value's mark, so the next worker would
    // read the count as soon as the message is requeued. Undo the count before settling.
    if (marks && marks.memberHash === marks.valueHash && this.#marksOfSoloRuns.has(marks)) {
      this.#setSoloCrashCounted(marks, false).catch(() => {});
    }
    // A shutdown requeues (`return`) the message of an interrupted handler. Settled as `UNSTARTED`,
    // the message goes to the head of the queue, and so stays ahead of later messages with the same
    // key.
    const keepsPosition = settlement.kind === "return" && this.#setup.book.options.ordersKeys;
    const outcome = this.#settler.settle(handle, keepsPosition ? UNSTARTED : settlement);
    if (settlement.kind === "retry" || settlement.kind === "release") {
      if (settlement.delayMs <= 0) outcome.then(() => this.#promoteDueMessages()).catch(() => {});
    }
    return marks === undefined ? outcome : this.#clearMarks(outcome, marks, settlement);
  }

  /**
   * Counts a crash in advance before a suspect runs alone, because a crashed worker cannot record
   * anything. The count takes effect only if the lease expires. `isAlone: false` undoes it.
   */
  async runsAlone(
    { handle: { reserved: { marks } } }: BookEntry<Lease>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (marks === undefined) return;
    if (isAlone) this.#marksOfSoloRuns.add(marks);
    else this.#marksOfSoloRuns.delete(marks);
    await this.#setSoloCrashCounted(marks, isAlone);
  }

  /**
   * Returns true if the book may forget a delivery. A snapshot keeps every delivery and requeues
   * them all when it closes, because its queue may have no worker to recover expired leases.
   */
  isExpired({ handle }: BookEntry<Lease>): boolean {
    const { book, context: { clock } } = this.#setup;
    return !book.options.snapshot && clock.elapsed() >= handle.untilMs + LEASE_GRACE_MS;
  }

  /**
   * Requeues a delivery that is still unsettled when the subscription closes. A value that the
   * script could not decode is not a valid message, so it stays reserved.
   */
  giveBack(lease: Lease): unknown {
    const { delivery, marks } = lease.reserved;
    if (delivery.undecodable) return undefined;
    // If a suspect has outlasted its lease while it ran alone, leave it to the next reserve, which
    // counts the crash. A requeue would not count it, and the message would repeat forever.
    const hasRunAlone = marks !== undefined && this.#marksOfSoloRuns.has(marks);
    if (hasRunAlone && this.#setup.context.clock.elapsed() >= lease.untilMs) return undefined;
    return this.#settler.settle(lease, { kind: "return" });
  }

  stop(): void | Promise<void> {
    this.#idleReceives.end();
    return this.#blockingWait?.cancel();
  }

  /** Rejects the script calls still in flight, which exist only if closing has timed out. */
  close(): void {
    this.#scriptCalls.rejectAll(this.#setup.book.ended.reason);
    this.#blockingWait?.close();
  }

  /**
   * Moves due messages to the ready list if a receive is waiting. On `zset`, even a retry without a
   * delay goes to the set of delayed messages, which wakes no receive. Every reserve starts by
   * moving due messages, so reserving zero messages does just that.
   */
  async #promoteDueMessages(): Promise<void> {
    const { layout, book } = this.#setup;
    const isNeeded = layout.wakeKey !== undefined && this.#idleReceives.isWaiting &&
      !book.stopped.aborted;
    if (isNeeded) await this.#scriptCalls.reserve(0);
  }

  async #setSoloCrashCounted(marks: CrashMarks, isAlone: boolean): Promise<void> {
    const { connection, layout, book } = this.#setup;
    await raceAbort(connection.send(markAlone(layout.crashesKey, marks, isAlone)), book.ended);
  }

  /**
   * Removes a message's marks after its settlement. A failure is harmless, because the next reserve
   * on an empty queue removes all marks.
   */
  async #clearMarks(
    outcome: Promise<SettleResult>,
    marks: CrashMarks,
    settlement: SourceSettlement,
  ): Promise<SettleResult> {
    const { connection, layout, book } = this.#setup;
    const result = await outcome;
    const clearCommand = result === "settled" &&
      clearMarks(layout.crashesKey, marks, settlement, this.#marksOfSoloRuns.has(marks));
    if (clearCommand) await raceAbort(connection.send(clearCommand), book.ended).catch(() => {});
    return result;
  }

  /**
   * Enters reserved messages in the book, and adapts the size and concurrency of later receives.
   */
  #deliver(messages: readonly Reservation[], maxMessages: number): readonly Delivery[] {
    const { book, context: { clock } } = this.#setup;
    // Lease expiries are in Unix time, but `untilMs` uses the monotonic clock.
    const unixToElapsedMs = clock.elapsed() - clock.now();
    const bytes = messages.reduce((sum, { member }) => sum + member.length, 0);
    this.#averageBodyBytes += (bytes / messages.length - this.#averageBodyBytes) /
      AVERAGED_BATCHES;
    const isFullBatch = messages.length === maxMessages || bytes >= MAX_BATCH_BYTES / 2;
    if (isFullBatch && this.maxConcurrentReceives < MAX_CONCURRENT_RECEIVES) {
      this.maxConcurrentReceives++;
    }
    return messages.map((reserved) =>
      book.enter(reserved.delivery, { reserved, untilMs: reserved.endsAtMs + unixToElapsedMs })
    );
  }

  async #blockOrSleep(
    waitMs: number,
    max: number,
    signal: AbortSignal,
  ): Promise<readonly Reservation[]> {
    const { poll: pollBackoff, context: { clock } } = this.#setup;
    // The server may forbid the command with which `HeadWait` blocks.
    if (this.#blockingWait !== undefined && this.#headWait?.usable !== false) {
      return await this.#blockingWait.wait(waitMs, max, signal);
    }
    await clock.sleep(Math.min(waitMs, pollBackoff.next()), signal);
    return [];
  }

  /** Extends a lease. Returns its new expiry in Unix milliseconds, or null if it was lost. */
  async #extend(lease: Lease): Promise<number | null> {
    const { layout, connection, book, context: { clock } } = this.#setup;
    try {
      const reply = await connection.run(layout.extend(lease.reserved, clock.now()));
      // The reply is the new expiry in seconds, or 0 if the lease is gone. It is compared as text,
      // because with the option `stringNumbers`, ioredis returns integers as text.
      if (replyText(reply) === "0") return null;
      const endsAtMs = parseScore(replyText(reply)) * 1_000;
      lease.untilMs = endsAtMs - clock.now() + clock.elapsed();
      return endsAtMs;
    } catch (error) {
      throw connectionError(`extend the lease on a message from '${book.queue}'`, error);
    }
  }
}
