/**
 * The source of a Redis subscription: it reserves the messages of one queue, waits while there are none, and extends
 * each Redis lease.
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
import { TokenPool } from "./layouts/legacy.ts";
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
const LATE_MS = 60_000;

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
  /** The back-off between polls of this queue. */
  readonly poll: PollBackOff;
  /** The size of a snapshot. */
  readonly maxDeliveries: number | undefined;
  /** Called when a wait ends without a message. */
  onEmpty(): void;
  /** Called after the reserve of a worker. */
  onReserved(): void;
}

/** Returns true for a worker with one handler slot, or with ordered keys. */
function needsOrder({ ordersKeys, concurrency, batchSize = 1 }: SubscribeOptions): boolean {
  return ordersKeys === true || concurrency === batchSize;
}

/** Receives from and settles with one queue. */
export class RedisSource implements Source<Lease> {
  /** It grows while the queue fills each call, so an idle worker sends few commands. */
  maxConcurrentReceives: number = MIN_CONCURRENT_RECEIVES;
  readonly maxDeliveries: number | undefined;
  readonly fixedWindow: boolean | undefined;
  readonly extend?: (lease: Lease) => Promise<number | null>;
  readonly #setup: SourceSetup;
  readonly #calls: FusedCalls;
  readonly #settler: Settler;
  readonly #idle: Idle<Reserved>;
  readonly #blockingWait: TokenWait | HeadWait | undefined;
  /** The same object, on the legacy layout. */
  readonly #headWait: HeadWait | undefined;
  readonly #ranAlone: WeakSet<CrashMarks> = new WeakSet();
  /** Time at which a receive last ended without a message, by `Clock.elapsed`. */
  #emptyAtMs = -Infinity;
  /** Average size of recent bodies, in bytes. */
  #bodyBytes = 1;

  constructor(setup: SourceSetup) {
    const { book, layout, connection, context, leases } = this.#setup = setup;
    const { clock } = context;
    this.maxDeliveries = setup.maxDeliveries;
    this.fixedWindow = layout.fixedWindow;
    if (leases) this.extend = (lease) => this.#extend(lease);
    const calls = this.#calls = new FusedCalls(layout, connection, clock);
    this.#settler = new Settler({ book, layout, connection, clock, calls });
    const { wakeKey: key } = layout;
    if (key !== undefined && connection.canBlock) {
      const [token] = new TokenPool(context.bytes).take(1);
      this.#blockingWait = new TokenWait({
        ...setup,
        key,
        wakeKey: `${key}:${token}`,
        // Replies on two connections can pass each other.
        reserve: leases && !needsOrder(book.options)
          ? (max, withinMs) => connection.permitted(layout.work(max, [], clock.now(), withinMs))
          : undefined,
        requeue: (jobs) => book.track(calls.requeue(jobs)),
      });
    } else if (connection.canBlock) {
      this.#blockingWait = this.#headWait = new HeadWait({
        ...setup,
        key: layout.places.ready,
        reserve: (max) => calls.reserve(max),
      });
    }
    this.#idle = new Idle((ms, max, signal) => this.#pause(ms, max, signal), clock);
  }

  /** What one call brings: fewer messages when they are large. */
  get receiveBatchSize(): number {
    return Math.min(this.#setup.batchSize, Math.ceil(MAX_BATCH_BYTES / this.#bodyBytes));
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { book, context: { clock }, batchSize, poll, connection } = this.#setup;
    const { stopped, options: { snapshot } } = book;
    const wanted = Math.min(max, batchSize);
    const endMs = clock.elapsed() + waitMs;
    // The blocking command sees what came since the last receive, so a reserve before it would be wasted.
    let knownEmpty = waitMs > 0 && !snapshot && this.#headWait?.watching === true &&
      clock.elapsed() - this.#emptyAtMs < STILL_EMPTY_MS;
    try {
      for (; !stopped.aborted; knownEmpty = false) {
        if (!connection.up) throw connection.unsent();
        let jobs: readonly Reserved[] = knownEmpty ? [] : await this.#calls.reserve(wanted);
        if (!snapshot) this.#setup.onReserved();
        if (jobs.length === 0) {
          this.maxConcurrentReceives = MIN_CONCURRENT_RECEIVES;
          if (!knownEmpty && (snapshot || stopped.aborted || clock.elapsed() >= endMs)) break;
          jobs = await this.#idle.wait(endMs, wanted);
          if (jobs.length === 0 && !stopped.aborted) this.#setup.onEmpty();
        }
        if (jobs.length === 0) continue;
        poll.reset();
        this.#headWait?.reset();
        this.#emptyAtMs = -Infinity;
        if (jobs.length === wanted) this.#idle.wake();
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
    // An unchanged member shares the mark of its value, which the next worker reads right after the settle.
    if (marks && marks.ofMember === marks.ofValue && this.#ranAlone.has(marks)) {
      this.#markAlone(marks, false).catch(() => {});
    }
    // A handler that a stop cuts off must stay in front of the later messages of its key.
    const keepsPlace = settlement.kind === "return" && this.#setup.book.options.ordersKeys;
    const settled = this.#settler.settle(handle, keepsPlace ? UNSTARTED : settlement);
    if (settlement.kind === "retry" || settlement.kind === "release") {
      if (settlement.delayMs <= 0) settled.then(() => this.#migrateForWait()).catch(() => {});
    }
    return marks === undefined ? settled : this.#clearMarks(settled, marks, settlement);
  }

  async runsAlone(
    { handle: { reserved: { marks } } }: BookEntry<Lease>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (marks === undefined) return;
    this.#ranAlone[isAlone ? "add" : "delete"](marks);
    await this.#markAlone(marks, isAlone);
  }

  /** A snapshot keeps its deliveries, because its queue may have no worker that recovers what `close` does not requeue. */
  isExpired({ handle }: BookEntry<Lease>): boolean {
    const { book, context: { clock } } = this.#setup;
    return !book.options.snapshot && clock.elapsed() >= handle.untilMs + LATE_MS;
  }

  /** A member without a job has nothing to put back, so it stays reserved. */
  giveBack(lease: Lease): unknown {
    if (lease.reserved.delivery.undecodable) return undefined;
    return this.#settler.settle(lease, { kind: "return" });
  }

  stop(): void | Promise<void> {
    this.#idle.end();
    return this.#blockingWait?.cancel();
  }

  /** Calls are still open only when the deadline of the close has passed. */
  close(): void {
    this.#calls.rejectAll(this.#setup.book.ended.reason);
    this.#blockingWait?.close();
  }

  /** On zset a message that is due at once waits in the delayed set. An idle receive would see it only after its pause. */
  async #migrateForWait(): Promise<void> {
    const { layout, book } = this.#setup;
    const isNeeded = layout.wakeKey !== undefined && this.#idle.isWaiting && !book.stopped.aborted;
    if (isNeeded) await this.#calls.reserve(0);
  }

  async #markAlone(marks: CrashMarks, isAlone: boolean): Promise<void> {
    const { connection, layout, book } = this.#setup;
    await firstOf(connection.send(markAlone(layout.crashesKey, marks, isAlone)), book.ended);
  }

  /** A mark that stays behind harms nobody: a reserve drops it when the queue is empty. */
  async #clearMarks(
    settled: Promise<SettleResult>,
    marks: CrashMarks,
    settlement: SourceSettlement,
  ): Promise<SettleResult> {
    const { connection, layout, book } = this.#setup;
    const result = await settled;
    const clear = result === "settled" &&
      clearMarks(layout.crashesKey, marks, settlement, this.#ranAlone.has(marks));
    if (clear) await firstOf(connection.send(clear), book.ended).catch(() => {});
    return result;
  }

  #deliver(jobs: readonly Reserved[], wanted: number): readonly Delivery[] {
    const { book, context: { clock } } = this.#setup;
    const offsetMs = clock.elapsed() - clock.now();
    const bytes = jobs.reduce((sum, { member }) => sum + member.length, 0);
    this.#bodyBytes += (bytes / jobs.length - this.#bodyBytes) / AVERAGED_BATCHES;
    const isFull = jobs.length === wanted || bytes >= MAX_BATCH_BYTES / 2;
    if (isFull && this.maxConcurrentReceives < MAX_CONCURRENT_RECEIVES) {
      this.maxConcurrentReceives++;
    }
    return jobs.map((reserved) =>
      book.enter(reserved.delivery, { reserved, untilMs: reserved.endsAtMs + offsetMs })
    );
  }

  async #pause(ms: number, max: number, signal: AbortSignal): Promise<readonly Reserved[]> {
    const { poll, context: { clock } } = this.#setup;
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
      if (reply === 0) return null;
      const endsAtMs = scoreOf(replyText(reply)) * 1_000;
      lease.untilMs = endsAtMs - clock.now() + clock.elapsed();
      return endsAtMs;
    } catch (error) {
      throw connectionError(`extend the lease of a message of '${book.queue}'`, error);
    }
  }
}
