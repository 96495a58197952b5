/**
 * Receives and settles the messages (_jobs_) of one Redis queue.
 *
 * A Lua script _reserves_ jobs: it takes each stored _value_ off the ready list, and adds a
 * _member_ for it to a sorted set, scored by the end of its _lease_. The same script requeues jobs
 * whose lease has run out. A reserved job stays in the _book_, the list of open deliveries, until
 * it is _settled_: acknowledged, requeued, retried or dead-lettered. A member usually differs from
 * its value: on `zset`, for one, its `attempts` is raised.
 *
 * A _layout_ defines the keys and builds the commands. On an empty queue, a receive blocks on a
 * second connection, or polls if it cannot have one. How it blocks depends on the layout:
 *
 * - On `zset`, Laravel's layout, publishers push wake-up tokens to a list, and `TokenWait` pops
 *   one.
 * - On `legacy` there is no such list, so `HeadWait` watches the head of the ready list.
 *
 * A lease that runs out counts as a crash. The counts are kept in another sorted set, under
 * _marks_. The hash of a job's value holds its present count, and the hash of its member the count
 * that applies if this lease runs out. After two crashes a job is a _suspect_, which the worker
 * runs alone, so that a further crash can be blamed on it.
 *
 * A _snapshot_ is a tool's subscription, which reads only as many jobs as were there when it began.
 *
 * @module
 */

import {
  type Book,
  type BookEntry,
  type Delivery,
  firstOf,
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
import { FusedCalls, UNSTARTED } from "./receiving/fused_calls.ts";
import { HeadWait } from "./receiving/head_wait.ts";
import { Idle, type PollBackOff } from "./receiving/idle_wait.ts";
import {
  type CrashMarks,
  MAX_BATCH_BYTES,
  type QueueLayout,
  type Reserved,
  scoreOf,
} from "./layouts/layout.ts";
import { UniqueTokens } from "./layouts/legacy.ts";
import { type Lease, Settler } from "./receiving/settler.ts";
import { TokenWait } from "./receiving/token_wait.ts";

/** Maximum number of concurrent receives. */
const MAX_CONCURRENT_RECEIVES = 64;
/** The minimum: the server runs one call while the worker handles the result of the other. */
const MIN_CONCURRENT_RECEIVES = 2;
/** Batches over which the length of a body is averaged. */
const AVERAGED_BATCHES = 4;
/** Time for which the empty result of a receive holds for the next one, in milliseconds. */
const STILL_EMPTY_MS = 100;
/**
 * Time for which a delivery is kept after the end of its lease, in milliseconds. The server accepts a settle or an
 * extension until a reserve has recovered the message, and a late one saves a second run of the handler.
 */
const LEASE_GRACE_MS = 60_000;

/** The parts that a source needs. */
export interface SourceSetup {
  readonly book: Book<Lease>;
  readonly layout: QueueLayout;
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  /** True when a reservation ends by itself. */
  readonly leases: boolean;
  /** Maximum number of jobs in one call. */
  readonly batchSize: number;
  /** The backoff between polls of this queue. */
  readonly poll: PollBackOff;
  /** The size of a snapshot. */
  readonly maxDeliveries: number | undefined;
  /** Called when a wait ends without a message. */
  onEmpty(): void;
  /** Warns once if a reserve has shown that the server forbids the key of the crash marks. */
  warnIfMarksForbidden(): void;
}

/** Returns true for a worker with one handler slot, or with ordered keys. */
function needsOrder({ ordersKeys, concurrency, batchSize = 1 }: SubscribeOptions): boolean {
  // `concurrency` counts messages here, and one handler takes `batchSize` of them.
  const hasOneHandler = concurrency === batchSize;
  return ordersKeys === true || hasOneHandler;
}

/** Receives from and settles with one queue. */
export class RedisSource implements Source<Lease> {
  /** It grows while the queue fills each call, so an idle worker sends few commands. */
  maxConcurrentReceives: number = MIN_CONCURRENT_RECEIVES;
  readonly maxDeliveries: number | undefined;
  /**
   * True forbids prefetch: on `zset` with `maxAttempts: 1`, a crash would fail all waiting jobs.
   */
  readonly fixedWindow: boolean | undefined;
  readonly extend?: (lease: Lease) => Promise<number | null>;
  readonly #setup: SourceSetup;
  /** Sends the settlements and the reserve of one tick as a single script call. */
  readonly #scriptCalls: FusedCalls;
  readonly #settler: Settler;
  /** The receives that found nothing. They share one `#blockOrSleep` at a time. */
  readonly #idleReceives: Idle<Reserved>;
  readonly #blockingWait: TokenWait | HeadWait | undefined;
  /** `#blockingWait` again, if it is a `HeadWait`. */
  readonly #headWait: HeadWait | undefined;
  /** The marks of the suspects that `runsAlone` has announced. */
  readonly #marksOfSoloRuns: WeakSet<CrashMarks> = new WeakSet();
  /** Time at which a receive last ended without a message, by `Clock.elapsed`. */
  #emptyAtMs = -Infinity;
  /** Average size of recent bodies, in bytes. */
  #averageBodyBytes = 1;

  constructor(setup: SourceSetup) {
    this.#setup = setup;
    const { book, layout, connection, context, leases } = setup;
    const { clock } = context;
    this.maxDeliveries = setup.maxDeliveries;
    this.fixedWindow = layout.fixedWindow;
    if (leases) this.extend = (lease) => this.#extend(lease);
    const calls = new FusedCalls(layout, connection, clock);
    this.#scriptCalls = calls;
    this.#settler = new Settler({ book, layout, connection, clock, calls });
    const { wakeKey: key } = layout;
    if (key !== undefined && connection.canBlock) {
      const [uniqueSuffix] = new UniqueTokens(context.bytes).take(1);
      this.#blockingWait = new TokenWait({
        ...setup,
        key,
        // The wait also blocks on this private list, so that a push to it can end the wait.
        cancelKey: `${key}:${uniqueSuffix}`,
        // Pipelining a reserve behind the blocking command saves a round trip. But its reply may be
        // lost, which only a lease repairs, or overtake a reply on the main connection.
        reserve: leases && !needsOrder(book.options)
          ? (max, extraLeaseMs) =>
            // `permitted` drops the key of the crash marks if the server's ACL forbids it.
            connection.permitted(
              layout.settleAndReserve(max, /* settlements */ [], clock.now(), extraLeaseMs),
            )
          : undefined,
        requeue: (jobs) => book.track(calls.requeue(jobs)),
      });
    } else if (connection.canBlock) {
      this.#headWait = new HeadWait({
        ...setup,
        key: layout.places.ready,
        reserve: (max) => calls.reserve(max),
      });
      this.#blockingWait = this.#headWait;
    }
    this.#idleReceives = new Idle((ms, max, signal) => this.#blockOrSleep(ms, max, signal), clock);
  }

  /** What one call brings: fewer messages when they are large. */
  get receiveBatchSize(): number {
    return Math.min(this.#setup.batchSize, Math.ceil(MAX_BATCH_BYTES / this.#averageBodyBytes));
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { book, context: { clock }, batchSize, poll, connection } = this.#setup;
    const { stopped, options: { snapshot } } = book;
    const wanted = Math.min(max, batchSize);
    const endMs = clock.elapsed() + waitMs;
    // If the last receive has just found nothing, skip the first reserve. `HeadWait` notices at
    // once a job that has come since.
    let knownEmpty = waitMs > 0 && !snapshot && this.#headWait?.watching === true &&
      clock.elapsed() - this.#emptyAtMs < STILL_EMPTY_MS;
    try {
      while (!stopped.aborted) {
        if (!connection.up) throw connection.unavailableError();
        let jobs: readonly Reserved[] = knownEmpty ? [] : await this.#scriptCalls.reserve(wanted);
        if (!snapshot) this.#setup.warnIfMarksForbidden();
        if (jobs.length === 0) {
          this.maxConcurrentReceives = MIN_CONCURRENT_RECEIVES;
          if (!knownEmpty && (snapshot || stopped.aborted || clock.elapsed() >= endMs)) break;
          jobs = await this.#idleReceives.wait(endMs, wanted);
        }
        if (jobs.length === 0) {
          // A wait may end without reserving, so go round again even if the time is up.
          if (!stopped.aborted) this.#setup.onEmpty();
          knownEmpty = false;
          continue;
        }
        poll.reset();
        this.#headWait?.reset();
        this.#emptyAtMs = -Infinity;
        // A full result suggests that the queue has more for the next idle receive.
        if (jobs.length === wanted) this.#idleReceives.wake();
        return this.#deliver(jobs, wanted);
      }
    } catch (error) {
      book.ended.throwIfAborted();
      throw connectionError(`receive from '${book.queue}'`, error);
    }
    this.#emptyAtMs = clock.elapsed();
    return [];
  }

  settle({ handle }: BookEntry<Lease>, settlement: SourceSettlement): Promise<SettleResult> {
    const { marks } = handle.reserved;
    // `runsAlone` has counted a crash in advance, under the member's mark. If the reserve left the
    // job's bytes unchanged, both marks are one, and the next worker would read that count as soon
    // as the job is requeued. So take it back before the settlement.
    if (marks && marks.ofMember === marks.ofValue && this.#marksOfSoloRuns.has(marks)) {
      this.#markAlone(marks, false).catch(() => {});
    }
    // A shutdown returns the job of a handler that it interrupts. Returned as `UNSTARTED`, the job
    // goes to the head of the queue, and so stays in front of the later ones of its key.
    const keepsPlace = settlement.kind === "return" && this.#setup.book.options.ordersKeys;
    const settled = this.#settler.settle(handle, keepsPlace ? UNSTARTED : settlement);
    if (settlement.kind === "retry" || settlement.kind === "release") {
      if (settlement.delayMs <= 0) settled.then(() => this.#promoteDueMessages()).catch(() => {});
    }
    return marks === undefined ? settled : this.#clearMarks(settled, marks, settlement);
  }

  /**
   * A dead worker can write nothing, so this counts a crash before a suspect runs alone. The count
   * takes effect if the lease runs out. `isAlone` false takes it back.
   */
  async runsAlone(
    { handle: { reserved: { marks } } }: BookEntry<Lease>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (marks === undefined) return;
    if (isAlone) this.#marksOfSoloRuns.add(marks);
    else this.#marksOfSoloRuns.delete(marks);
    await this.#markAlone(marks, isAlone);
  }

  /**
   * True when the book may forget a delivery. A snapshot forgets none, so that closing it requeues
   * them all: its queue may have no worker that recovers expired leases.
   */
  isExpired({ handle }: BookEntry<Lease>): boolean {
    const { book, context: { clock } } = this.#setup;
    return !book.options.snapshot && clock.elapsed() >= handle.untilMs + LEASE_GRACE_MS;
  }

  /**
   * Requeues a delivery that is unsettled at the close. A value that the script could not decode is
   * no valid job to put back, so it stays reserved.
   */
  giveBack(lease: Lease): unknown {
    if (lease.reserved.delivery.undecodable) return undefined;
    return this.#settler.settle(lease, { kind: "return" });
  }

  stop(): void | Promise<void> {
    this.#idleReceives.end();
    return this.#blockingWait?.cancel();
  }

  /** Calls are still open only when the deadline of the close has passed. */
  close(): void {
    this.#scriptCalls.rejectAll(this.#setup.book.ended.reason);
    this.#blockingWait?.close();
  }

  /**
   * On `zset`, even a retry without a delay goes to the set of delayed jobs, which wakes no idle
   * receive. Every reserve first moves due jobs to the ready list, so this sends one for zero jobs.
   */
  async #promoteDueMessages(): Promise<void> {
    const { layout, book } = this.#setup;
    const isNeeded = layout.wakeKey !== undefined && this.#idleReceives.isWaiting &&
      !book.stopped.aborted;
    if (isNeeded) await this.#scriptCalls.reserve(0);
  }

  async #markAlone(marks: CrashMarks, isAlone: boolean): Promise<void> {
    const { connection, layout, book } = this.#setup;
    await firstOf(connection.send(markAlone(layout.crashesKey, marks, isAlone)), book.ended);
  }

  /**
   * Removes a job's marks after its settlement. A failure is harmless, because the next reserve on
   * an empty queue removes all marks.
   */
  async #clearMarks(
    settled: Promise<SettleResult>,
    marks: CrashMarks,
    settlement: SourceSettlement,
  ): Promise<SettleResult> {
    const { connection, layout, book } = this.#setup;
    const result = await settled;
    const clear = result === "settled" &&
      clearMarks(layout.crashesKey, marks, settlement, this.#marksOfSoloRuns.has(marks));
    if (clear) await firstOf(connection.send(clear), book.ended).catch(() => {});
    return result;
  }

  #deliver(jobs: readonly Reserved[], wanted: number): readonly Delivery[] {
    const { book, context: { clock } } = this.#setup;
    // Converts the end of a lease from Unix time to the monotonic clock.
    const offsetMs = clock.elapsed() - clock.now();
    const bytes = jobs.reduce((sum, { member }) => sum + member.length, 0);
    this.#averageBodyBytes += (bytes / jobs.length - this.#averageBodyBytes) / AVERAGED_BATCHES;
    const isFullBatch = jobs.length === wanted || bytes >= MAX_BATCH_BYTES / 2;
    if (isFullBatch && this.maxConcurrentReceives < MAX_CONCURRENT_RECEIVES) {
      this.maxConcurrentReceives++;
    }
    return jobs.map((reserved) =>
      book.enter(reserved.delivery, { reserved, untilMs: reserved.endsAtMs + offsetMs })
    );
  }

  async #blockOrSleep(ms: number, max: number, signal: AbortSignal): Promise<readonly Reserved[]> {
    const { poll, context: { clock } } = this.#setup;
    // The server may forbid the command with which `HeadWait` blocks.
    if (this.#blockingWait !== undefined && this.#headWait?.usable !== false) {
      return await this.#blockingWait.wait(ms, max, signal);
    }
    await clock.sleep(Math.min(ms, poll.next()), signal);
    return [];
  }

  async #extend(lease: Lease): Promise<number | null> {
    const { layout, connection, book, context: { clock } } = this.#setup;
    try {
      const reply = await connection.run(layout.extend(lease.reserved, clock.now()));
      // With its option `stringNumbers`, ioredis returns an integer as text.
      if (replyText(reply) === "0") return null;
      const endsAtMs = scoreOf(replyText(reply)) * 1_000;
      lease.untilMs = endsAtMs - clock.now() + clock.elapsed();
      return endsAtMs;
    } catch (error) {
      throw connectionError(`extend the lease of a message of '${book.queue}'`, error);
    }
  }
}
