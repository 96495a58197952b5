/**
 * The Redis subscription receives and settles the messages of one queue, and extends each Redis lease.
 *
 * @module
 */

import {
  BabelQueueError,
  closedError,
  type Delivery,
  messageOf,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type TransportContext,
  unlessAborted,
} from "@bq/core/transport";
import { type Command, type PlainCommand, replyText } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, isAnswer, isTooLarge, isTransient, UnsentError } from "./errors.ts";
import { FusedCalls } from "./fused_calls.ts";
import { HeadWait } from "./head_wait.ts";
import { Idle, type PollBackOff } from "./idle_wait.ts";
import { MAX_BATCH_BYTES, type QueueLayout, type Reserved, scoreOf } from "./layouts/layout.ts";
import { TokenPool } from "./layouts/legacy.ts";
import { TokenWait } from "./token_wait.ts";
import { exceededLimit, MIN_SIZE_LIMIT } from "./size_limit.ts";

/** Maximum number of concurrent receives. */
const MAX_CONCURRENT_RECEIVES = 64;
/** The minimum: the server runs one call while the worker handles the result of the other. */
const MIN_CONCURRENT_RECEIVES = 2;
/** A plain command acknowledges members of at least this size, in bytes. */
const LARGE_BYTES = 16_384;
/** Batches over which the length of a body is averaged. */
const AVERAGED_BATCHES = 4;
/** Interval between the tries of a settle that has its own command, in milliseconds. */
const RETRY_INTERVAL_MS = 50;
/** Time for which the empty result of a receive holds for the next one, in milliseconds. */
const STILL_EMPTY_MS = 100;

/** The parts that a subscription needs. */
export interface SubscriptionSetup {
  /** Name of the queue. */
  readonly queue: string;
  /** Its keys and commands. */
  readonly layout: QueueLayout;
  /** The connection. */
  readonly connection: BrokerConnection;
  /** Clock, random bytes and events. */
  readonly context: TransportContext;
  /** The options of `subscribe`. */
  readonly options: SubscribeOptions;
  /** True when a reservation ends by itself. */
  readonly leases: boolean;
  /** Maximum number of jobs in one call. */
  readonly batchSize: number;
  /** The back-off between polls of this queue. */
  readonly poll: PollBackOff;
  /** Maximum number of deliveries. It is finite for a snapshot. */
  readonly budget: number;
  /** Called when a wait ends without a message. */
  onEmpty?(): void;
  /** Called when the subscription has ended. */
  onClose(subscription: RedisSubscription): void;
}

/** An unsettled delivery. */
interface ReservedDelivery {
  readonly reserved: Reserved;
  /** End of its lease, by `Clock.elapsed`. */
  untilMs: number;
}

/** Receives from and settles with one queue. */
export class RedisSubscription implements Subscription {
  readonly extend?: (delivery: Delivery) => Promise<number | null>;
  readonly #setup: SubscriptionSetup;
  readonly #calls: FusedCalls;
  readonly #idle: Idle<Reserved>;
  readonly #blockingWait: TokenWait | HeadWait | undefined;
  /** The same object, on the legacy layout. */
  readonly #headWait: HeadWait | undefined;
  /** Time at which a receive last ended without a message, by `Clock.elapsed`. */
  #emptyAtMs = -Infinity;
  #reserved: Map<Delivery, ReservedDelivery> = new Map();
  readonly #ending: () => void;
  #left: number;
  /** Average size of recent bodies, in bytes. */
  #bodyBytes = 1;
  readonly #open: Set<Promise<unknown>> = new Set();
  #closing: Promise<void> | undefined;

  constructor(setup: SubscriptionSetup) {
    const { queue, layout, connection, context, options } = setup;
    const { clock } = context;
    this.#setup = setup;
    this.#left = setup.budget;
    if (setup.leases) this.extend = (delivery) => this.#extend(delivery);
    this.#calls = new FusedCalls({ queue, layout, connection, clock });
    const { wakeKey: key } = layout;
    if (key !== undefined && connection.canBlock) {
      const [token] = new TokenPool(context.bytes).take(1);
      this.#blockingWait = new TokenWait({
        connection,
        key,
        wakeKey: `${key}:${token}`,
        reserve: setup.leases
          ? (max, withinMs) => layout.work(max, [], clock.now(), withinMs)
          : undefined,
        context,
        queue,
        giveBack: (jobs) => this.#awaited(this.#calls.giveBack(jobs)),
      });
    } else if (connection.canBlock) {
      this.#blockingWait = this.#headWait = new HeadWait({
        connection,
        key: layout.places.ready,
        poll: setup.poll,
        reserve: (max) => this.#calls.reserve(max),
        context,
        queue,
      });
    }
    this.#idle = new Idle((ms, max, signal) => this.#pause(ms, max, signal), clock);
    this.#ending = (): void => {
      this.#idle.end();
      this.#blockingWait?.cancel();
    };
    options.receiving.addEventListener("abort", this.#ending, { once: true });
    if (options.receiving.aborted) this.#ending();
  }

  /** Grows when one call returns few messages, as with large bodies. */
  get maxConcurrentReceives(): number {
    const { options: { prefetch }, batchSize } = this.#setup;
    const batch = Math.min(batchSize, Math.max(1, MAX_BATCH_BYTES / this.#bodyBytes));
    return Math.max(
      MIN_CONCURRENT_RECEIVES,
      Math.min(MAX_CONCURRENT_RECEIVES, Math.ceil(prefetch / batch)),
    );
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#awaited(this.#receive(max, waitMs));
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
  }

  #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    this.#assertOpen("settle");
    const { layout, context: { clock } } = this.#setup;
    const reserved = this.#reserved.get(delivery);
    if (reserved === undefined) return Promise.resolve("expired");
    if (settlement.kind === "deadLetterNatively") {
      throw new BabelQueueError(
        "unsupported",
        `Cannot dead-letter a message of '${delivery.queue}' natively: Redis has no dead-letter place of its own`,
      );
    }
    this.#reserved.delete(delivery);
    if (settlement.kind === "leave") return Promise.resolve("settled");
    if (settlement.kind === "ack" && reserved.reserved.member.length >= LARGE_BYTES) {
      const command = layout.acknowledge?.(reserved.reserved);
      if (command !== undefined) return this.#acknowledge(command, reserved);
    }
    const result = settlement.kind === "deadLetter"
      ? this.#deadLetter(reserved, settlement)
      : this.#calls.settle(
        layout.settle(reserved.reserved, settlement, clock.now()),
        reserved.untilMs,
      );
    return settlement.kind === "ack" ? result : result.catch((error) => {
      // The delivery is still unsettled, and the worker settles it again.
      if (error instanceof SettleWriteError) this.#reserved.set(delivery, reserved);
      throw error;
    });
  }

  close(options: SignalOptions = {}): Promise<void> {
    return this.#closing ??= this.#close(options.signal);
  }

  get #over(): boolean {
    return this.#closing !== undefined;
  }

  async #close(signal: AbortSignal | undefined): Promise<void> {
    const { queue, options, onClose } = this.#setup;
    this.#ending();
    options.receiving.removeEventListener("abort", this.#ending);
    const abort = (): void => {
      this.#calls.end(closedError(`settle a message of '${queue}'`, "the subscription is closed"));
      this.#blockingWait?.close();
    };
    signal?.addEventListener("abort", abort, { once: true });
    if (signal?.aborted) abort();
    try {
      await this.#calls.drained();
      await Promise.allSettled(this.#open);
      if (!this.#calls.ended.aborted) await this.#giveBackAll();
      this.#blockingWait?.close();
    } finally {
      signal?.removeEventListener("abort", abort);
      this.#calls.end(closedError(`use the subscription to '${queue}'`, "it is closed"));
      onClose(this);
    }
  }

  /**
   * Returns all unsettled deliveries, so that other workers need not wait for the leases to end.
   */
  async #giveBackAll(): Promise<void> {
    const { layout, context: { clock } } = this.#setup;
    const left = [...this.#reserved.values()].filter(({ reserved }) =>
      !reserved.delivery.undecodable
    );
    this.#reserved.clear();
    await Promise.allSettled(
      left.map(({ reserved, untilMs }) =>
        this.#calls.settle(layout.settle(reserved, { kind: "return" }, clock.now()), untilMs)
      ),
    );
  }

  async #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    this.#assertOpen("receive");
    const { context: { clock }, options, batchSize, poll, connection, queue } = this.#setup;
    const endMs = clock.elapsed() + waitMs;
    // The blocking command sees what came since the last receive, so a reserve before it would be wasted.
    let knownEmpty = waitMs > 0 && !options.snapshot && this.#headWait?.watching === true &&
      clock.elapsed() - this.#emptyAtMs < STILL_EMPTY_MS;
    for (;; knownEmpty = false) {
      if (this.#over || options.receiving.aborted) return [];
      const wanted = Math.min(max, batchSize, this.#left);
      if (wanted <= 0) return [];
      if (!connection.up) throw connectionError(`receive from '${queue}'`, connection.unsent());
      let jobs: readonly Reserved[] = knownEmpty
        ? []
        : await (options.snapshot
          ? this.#reserveWithinBudget(wanted)
          : this.#calls.reserve(wanted));
      if (jobs.length === 0) {
        if (!knownEmpty && (options.snapshot || clock.elapsed() >= endMs)) {
          this.#emptyAtMs = clock.elapsed();
          return [];
        }
        jobs = await this.#idle.wait(endMs, wanted);
        if (jobs.length === 0 && !options.receiving.aborted) this.#setup.onEmpty?.();
      }
      if (jobs.length === 0) continue;
      poll.reset();
      this.#headWait?.reset();
      this.#emptyAtMs = -Infinity;
      if (jobs.length === wanted) this.#idle.wake();
      return this.#deliver(jobs);
    }
  }

  async #reserveWithinBudget(wanted: number): Promise<readonly Reserved[]> {
    this.#left -= wanted;
    let got = 0;
    try {
      const jobs = await this.#calls.reserve(wanted);
      got = jobs.length;
      return jobs;
    } finally {
      this.#left += wanted - got;
    }
  }

  #deliver(jobs: readonly Reserved[]): readonly Delivery[] {
    const { clock } = this.#setup.context;
    const offsetMs = clock.elapsed() - clock.now();
    // In V8 an old map keeps its deleted entries until a full collection. Bench line: `peak MB, 10^6
    // records` of the redrive, which is 146 on Deno, and 168 without this and the new set in `FusedCalls`.
    if (jobs.length > 1 && this.#reserved.size === 0) this.#reserved = new Map();
    let bytes = 0;
    for (const reserved of jobs) {
      bytes += reserved.member.length;
      const untilMs = reserved.endsAtMs + offsetMs;
      this.#reserved.set(reserved.delivery, { reserved, untilMs });
    }
    this.#bodyBytes += (bytes / jobs.length - this.#bodyBytes) / AVERAGED_BATCHES;
    // While the subscription closes, `close` returns these messages to the queue.
    return this.#over ? [] : jobs.map(({ delivery }) => delivery);
  }

  async #pause(ms: number, max: number, signal: AbortSignal): Promise<readonly Reserved[]> {
    const { poll, context: { clock } } = this.#setup;
    if (this.#blockingWait !== undefined && this.#headWait?.usable !== false) {
      return await this.#blockingWait.wait(ms, max, signal);
    }
    await clock.sleep(Math.min(ms, poll.next()), signal);
    return [];
  }

  async #deadLetter(
    reserved: ReservedDelivery,
    settlement: Extract<Settlement, { kind: "deadLetter" }>,
  ): Promise<SettleResult> {
    const { layout, connection } = this.#setup;
    const { queue, record: { length } } = settlement;
    const excess = length > MIN_SIZE_LIMIT &&
      await this.#awaited(exceededLimit(connection, length));
    if (excess) {
      throw new SettleWriteError(`Cannot write a record to '${queue}': ${excess}`, {
        tooLarge: true,
      });
    }
    try {
      return await this.#awaited(
        this.#sendUntilLeaseEnds(layout.deadLetter(reserved.reserved, settlement), reserved),
      );
    } catch (error) {
      throw new SettleWriteError(
        `Cannot write a record to '${queue}': ${messageOf(error)}${hintFor(error)}`,
        { cause: error, tooLarge: isTooLarge(error) },
      );
    }
  }

  async #acknowledge(
    command: PlainCommand,
    reserved: ReservedDelivery,
  ): Promise<SettleResult> {
    try {
      return await this.#awaited(this.#sendUntilLeaseEnds(command, reserved));
    } catch (error) {
      throw connectionError(`acknowledge a message of '${this.#setup.queue}'`, error);
    }
  }

  /** Makes `close` wait for the work. */
  #awaited<T>(work: Promise<T>): Promise<T> {
    const remove = (): void => void this.#open.delete(work);
    this.#open.add(work);
    work.then(remove, remove);
    return work;
  }

  /**
   * Retries a settle until its lease ends. The command checks the reservation, so a retry is safe.
   */
  async #sendUntilLeaseEnds(
    command: Command,
    reserved: ReservedDelivery,
  ): Promise<SettleResult> {
    const { connection, context: { clock } } = this.#setup;
    let uncertain = false;
    for (;;) {
      try {
        return await unlessAborted(connection.send(command), this.#calls.ended) === 1 || uncertain
          ? "settled"
          : "expired";
      } catch (error) {
        const { ended } = this.#calls;
        if (!isTransient(error) || ended.aborted) throw error;
        if (!isAnswer(error) && !(error instanceof UnsentError)) uncertain = true;
        await clock.sleep(RETRY_INTERVAL_MS, this.#calls.ended);
        await connection.ready(this.#calls.ended);
        if (this.#calls.ended.aborted || clock.elapsed() >= reserved.untilMs) throw error;
      }
    }
  }

  async #extend(delivery: Delivery): Promise<number | null> {
    this.#assertOpen("extend");
    const { layout, connection, queue, context: { clock } } = this.#setup;
    const reserved = this.#reserved.get(delivery);
    if (reserved === undefined) return null;
    try {
      const reply = await connection.run(layout.extend(reserved.reserved, clock.now()));
      if (reply === 0) return null;
      const endsAtMs = scoreOf(replyText(reply)) * 1_000;
      reserved.untilMs = endsAtMs - clock.now() + clock.elapsed();
      return endsAtMs;
    } catch (error) {
      throw connectionError(`extend the lease of a message of '${queue}'`, error);
    }
  }

  #assertOpen(verb: string): void {
    if (!this.#over) return;
    throw closedError(`${verb} on '${this.#setup.queue}'`, "the subscription is closed");
  }
}

/** Returns advice for a failed dead-letter write. */
function hintFor(error: unknown): string {
  return messageOf(error).startsWith("CROSSSLOT")
    ? "; in a Redis Cluster the dead-letter queue needs the hash tag of its queue in its name"
    : "";
}
