/**
 * Releases due timers: it claims them, publishes them, and removes them. No process leads.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import { sleep } from "../../../internal/util/time_outs.ts";
import { outsideTrace } from "../../../internal/util/trace_context.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { EndListener } from "../../../runtime/api/internals.ts";
import { isTooLargeError } from "../../../transports/kit/rules.ts";
import { publishDue } from "./publish_due.ts";
import { releasesOf } from "../ticks/record.ts";
import type { CounterChange, StoredTimer, TimerVersion } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { decodeTimer, MAX_POSTPONED_MS, PARKED_AT_MS, type Timer } from "./timer.ts";
import { Unremoved } from "./unremoved.ts";
import { outdatedAmong, outdating, retryReplaced } from "./versions.ts";

/** The longest wait between two claims, in milliseconds. A timer of another process is seen so late at most. */
const POLL_MS = 250;
/** The shortest one after a claim that was not full, so that timers which follow each other share a claim. */
const MIN_POLL_MS = 10;
/** The wait after a failure of the store or the broker, in milliseconds. */
const BACK_OFF_MS = 1_000;

/**
 * The timers and bytes of one claim, which a crash or a failed removal repeats. A claim doubles while timers are
 * left over and the store answers within `QUICK_MS`. A store whose pool the handlers use up does not.
 */
const MIN_TIMERS = 50;
const MAX_TIMERS = 500;
const MAX_BYTES = 4_194_304;
const QUICK_MS = 250;

/** The lease of a claim, in milliseconds. The timers of a process that has died are so late. */
const LEASE_MS = 15_000;
/** The end of the lease that is kept for removing what was published, in milliseconds. */
const REMOVAL_MS = 4_000;

/** The least wait of a timer that the broker has refused, in milliseconds. It grows with the timer's lateness. */
const MIN_REFUSED_MS = 1_000;
/** A queue rests so much longer for each call that has put timers back, in milliseconds. */
const PUT_BACK_MS = 5;

/** A queue's refusals are a warning so often, in milliseconds. */
const WARNING_INTERVAL_MS = 60_000;

/** A claimed timer, and what it holds. */
interface Due {
  readonly stored: StoredTimer;
  readonly timer: Timer;
}

/** Releases the timers of the queues that it is told of. */
export class Releaser {
  /** The number of timers that the broker has confirmed. */
  released = 0;
  /** The full names of the queues that have got a timer. Who waits for its arrival takes the name out. */
  readonly fed: Set<string> = new Set();
  /** For each queue whose last release has left a timer behind, the cause. */
  readonly refusals: Map<string, Error> = new Map();
  readonly unremoved: Unremoved;
  /** Called before each claim, so that other work of a worker needs no timer of its own. */
  onRound: (() => void) | undefined;
  /** Hears of a message before its timer is parked. */
  beforePark: EndListener | undefined;
  readonly #calls: StoreCalls;
  readonly #host: CompanionHost;
  readonly #served: () => ReadonlyMap<string, string>;
  readonly #hasWorkers: () => boolean;
  /** The release under way for each queue. One queue that hangs holds up no other. */
  readonly #busy: Map<string, Promise<void>> = new Map();
  /** For each queue whose publishes all failed, the end of its rest, by `Clock.elapsed`. */
  readonly #restsUntilMs: Map<string, number> = new Map();
  readonly #warnedAtMs: Map<string, number> = new Map();
  /** Timers that are published or withdrawn, and that the store has not removed yet. */
  #published: TimerVersion[] = [];
  /** The changes of counters that go before their removal. */
  #notes: CounterChange[] = [];
  #claimSize: number = MIN_TIMERS;
  #loop: Promise<void> | undefined;
  #claiming: Promise<unknown> | undefined;
  #woken: AbortController = new AbortController();
  /** The time of the next claim, in Unix milliseconds. */
  #nextAtMs = Infinity;

  /**
   * @param served Returns the queues to serve now: for each full name, the name that the transport takes.
   * @param hasWorkers Returns true while a worker is left, even one that stops and so serves no queue.
   */
  constructor(
    calls: StoreCalls,
    host: CompanionHost,
    served: () => ReadonlyMap<string, string>,
    hasWorkers: () => boolean = () => false,
  ) {
    this.#calls = calls;
    this.#host = host;
    this.#served = served;
    this.#hasWorkers = hasWorkers;
    this.unremoved = new Unremoved(host.clock);
  }

  /** Claims now, and goes on while there is a queue to serve. */
  start(): void {
    this.#woken.abort(null);
    this.#loop ??= outsideTrace(() => this.#run());
  }

  /** Notes a timer of this process, which may be due before the next claim. */
  stored({ dueAtMs }: StoredTimer): void {
    const nextAtMs = Math.min(this.#nextAtMs, this.#host.clock.now() + POLL_MS);
    if (dueAtMs < nextAtMs) this.#woken.abort(null);
  }

  /** Removes a timer before the next claim. */
  withdraw({ id, version, queue }: TimerVersion): void {
    this.#published.push({ id, version, queue });
  }

  /** Releases what is due now, or one claim of it. It never rejects. */
  async releaseDue(): Promise<void> {
    await this.idle();
    if (!this.#calls.isDown) await this.#claim();
    await this.idle();
  }

  /** Resolves when the claims and releases under way have ended. It never rejects. */
  async idle(): Promise<void> {
    await this.#claiming;
    await Promise.all(this.#busy.values());
  }

  /** As `idle`, after a queue has ceased to be served. It tries once more to remove what is published. */
  async left(): Promise<void> {
    this.#woken.abort(null);
    await this.idle();
    const served = this.#served();
    for (const name of this.refusals.keys()) if (!served.has(name)) this.refusals.delete(name);
    await this.#remove();
  }

  async #run(): Promise<void> {
    const { clock } = this.#host;
    // `start` must have stored this promise before the loop can end.
    await undefined;
    // A stop can outlast a lease, so a removal that has failed is tried again until the last worker has left.
    while (this.#hasWorkers() || this.#served().size > 0) {
      const { signal } = this.#woken = new AbortController();
      this.#nextAtMs = Infinity;
      if (this.onRound && this.#served().size > 0) this.onRound();
      const waitMs = await this.#claim();
      this.#nextAtMs = clock.now() + waitMs;
      if (waitMs > 0) await sleep(clock, waitMs, signal);
    }
    this.#loop = undefined;
  }

  /** Makes one claim at a time, and begins to release it. Returns the time until the next, and never rejects. */
  #claim(): Promise<number> {
    const claiming = Promise.resolve(this.#claiming).then(() => this.#claimNow()).catch(() =>
      BACK_OFF_MS
    );
    this.#claiming = claiming;
    return claiming;
  }

  async #claimNow(): Promise<number> {
    const { clock } = this.#host;
    // Otherwise this claim could take them again.
    if (this.#published.length > 0 && !await this.#remove()) return BACK_OFF_MS;
    const [served, sinceMs] = [this.#served(), clock.elapsed()];
    const queues = [...served.keys()].filter((name) =>
      !this.#busy.has(name) && (this.#restsUntilMs.get(name) ?? -Infinity) <= sinceMs
    );
    if (queues.length === 0) return POLL_MS;
    const nowMs = Math.floor(clock.now());
    const claim = {
      queues,
      nowMs,
      untilMs: nowMs + LEASE_MS,
      max: this.#claimSize,
      maxBytes: MAX_BYTES,
    };
    const { timers, nextDueAtMs = Infinity } = await this.#calls.call(
      "claim due timers",
      (store, signal) => store.claim(claim, signal),
    );
    if (nextDueAtMs > nowMs + MAX_POSTPONED_MS) {
      for (const name of queues) this.refusals.delete(name);
    }
    // What is still due did not fit into this claim.
    const hasMore = timers.length > 0 && nextDueAtMs <= nowMs;
    const grows = hasMore && clock.elapsed() - sinceMs < QUICK_MS;
    // An empty claim has left out the queues that are busy or rest, and says nothing of their backlog.
    if (timers.length > 0) {
      this.#claimSize = grows ? Math.min(MAX_TIMERS, 2 * claim.max) : MIN_TIMERS;
    }
    // No larger claim will reach the timers behind these.
    const blocks = hasMore && (this.#claimSize <= claim.max || timers.length < claim.max);
    for (const [name, own] of Map.groupBy(timers, ({ queue }) => queue)) {
      const release = this.#release(
        name,
        served.get(name)!,
        own,
        sinceMs + LEASE_MS - REMOVAL_MS,
        blocks,
      );
      this.#busy.set(
        name,
        release.then(() => this.#ended(name, hasMore ? -Infinity : nextDueAtMs)),
      );
    }
    return hasMore ? 0 : Math.min(POLL_MS, Math.max(MIN_POLL_MS, nextDueAtMs - clock.now()));
  }

  /** A claim that was made meanwhile has left this queue out, and knows nothing of its next timer. */
  #ended(name: string, nextDueAtMs: number): void {
    this.#busy.delete(name);
    if (nextDueAtMs + MIN_POLL_MS < this.#nextAtMs) this.#woken.abort(null);
  }

  /** It never rejects. `blocks` says that other due timers cannot be claimed while these keep their place. */
  async #release(
    name: string,
    queue: string,
    timers: readonly StoredTimer[],
    untilMs: number,
    blocks: boolean,
  ): Promise<void> {
    const unfit = new Map<StoredTimer, Error>();
    const read: Due[] = [];
    for (const stored of timers) {
      const timer = readTimer(stored.data);
      if (timer instanceof Error) unfit.set(stored, timer);
      else read.push({ stored, timer });
    }
    // Timers whose lease has ended share one time in the store.
    const due = (await this.#current(read)).sort((a, b) => a.timer.dueAtMs - b.timer.dueAtMs);
    const messages = due.map(({ timer }) => timer.message);
    const removed = this.unremoved.add(messages);
    const { outcomes, isOutage } = await publishDue(this.#host, queue, messages, untilMs);
    const lastTaken = outcomes.findLastIndex(({ status }) => status === "confirmed");
    const [refused, unsent]: [Due[], Due[]] = [[], []];
    let error: Error | undefined;
    for (const [at, one] of due.entries()) {
      const outcome = outcomes[at]!;
      if (outcome.status === "confirmed") this.#confirmed(name, one);
      else if (isTooLargeError(outcome.error)) unfit.set(one.stored, outcome.error);
      else {
        error = outcome.error;
        // A timer keeps its place, unless the broker takes later ones or might do so.
        (at < lastTaken || (blocks && !isOutage) ? refused : unsent).push(one);
      }
    }
    await this.#remove();
    removed();
    if (unfit.size > 0) await this.#park(queue, unfit);
    if (error === undefined) return void this.refusals.delete(name);
    this.refusals.set(name, error);
    this.#warn(`a due timer of '${queue}' was not released; it stays, and is tried again`, error);
    if (isOutage) this.#claimSize = MIN_TIMERS;
    const calls = await this.#putBack(refused, unsent, untilMs + REMOVAL_MS);
    if (lastTaken >= 0) return;
    this.#restsUntilMs.set(name, this.#host.clock.elapsed() + BACK_OFF_MS + calls * PUT_BACK_MS);
  }

  /** Withdraws the outdated retries, and returns the other timers. */
  async #current(due: Due[]): Promise<Due[]> {
    const retries = due.filter(({ timer }) => timer.retryOf).map(({ timer }) => timer);
    if (retries.length === 0) return due;
    // A store that refuses this must still get rid of its timers.
    const outdated = await this.#calls.call(
      "check retries",
      (store, signal) => outdatedAmong(store, retries, this.#host.clock.now(), signal),
    ).catch(() => new Set<Timer>());
    for (const { stored, timer } of due) if (outdated.has(timer)) this.withdraw(stored);
    for (const retry of outdated) this.#host.emit(retryReplaced(retry));
    return due.filter(({ timer }) => !outdated.has(timer));
  }

  #confirmed(name: string, { stored, timer: { messageVersion, retryOf } }: Due): void {
    this.released++;
    this.fed.add(name);
    this.withdraw(stored);
    if (messageVersion && !retryOf) this.#notes.push(...outdating(stored.id, messageVersion));
  }

  /** Returns false when the store has failed. The timers are then kept for the next try. */
  async #remove(): Promise<boolean> {
    const timers = this.#published;
    if (timers.length === 0) return true;
    this.#published = [];
    const [notes, sinceMs] = [this.#notes.splice(0), this.#host.clock.elapsed()];
    try {
      const nowMs = Math.floor(this.#host.clock.now());
      const changes = [...releasesOf(timers, nowMs), ...notes];
      await this.#calls.call("remove released timers", async (store, signal) => {
        // A store that refuses this must still get rid of its timers.
        if (changes.length > 0) await store.change(changes, nowMs, signal).catch(() => {});
        await store.remove(timers, signal);
      });
      if (this.#host.clock.elapsed() - sinceMs >= QUICK_MS) this.#claimSize = MIN_TIMERS;
      return true;
    } catch {
      this.#claimSize = MIN_TIMERS;
      this.#notes = [...notes, ...this.#notes];
      this.#published = [...timers, ...this.#published];
      return false;
    }
  }

  /** Gives refused timers a later time, and unsent ones their own. Returns the number of these times. */
  async #putBack(refused: Due[], unsent: readonly Due[], leaseEndMs: number): Promise<number> {
    const { clock } = this.#host;
    const nowMs = Math.floor(clock.now());
    const byTime = Map.groupBy(unsent, ({ timer }) => Math.min(timer.dueAtMs, nowMs));
    if (refused.length > 0) {
      const waitMs = Math.max(MIN_REFUSED_MS, (nowMs - refused.at(-1)!.timer.dueAtMs) / 4);
      byTime.set(nowMs + Math.ceil(Math.min(MAX_POSTPONED_MS, waitMs)), refused);
    }
    try {
      for (const [atMs, due] of byTime) {
        if (clock.elapsed() >= leaseEndMs) break;
        const timers = due.map(({ stored }) => stored);
        await this.#calls.call(
          "postpone timers",
          (store, signal) => store.postpone(timers, atMs, signal),
        );
      }
    } catch {
      // The lease of the rest ends by itself.
    }
    return byTime.size;
  }

  /** A swap also clears the mark of the claim, so that `cancel` works. Where it fails, the lease ends by itself. */
  async #park(queue: string, unfit: ReadonlyMap<StoredTimer, Error>): Promise<void> {
    await Promise.all([...unfit].map(([{ data }, error]) => {
      const timer = readTimer(data);
      if (timer instanceof Error) return undefined;
      return this.beforePark?.({ queue: timer.queue, id: "", body: timer.message.body }, "", error);
    }));
    const timers = [...unfit.keys()].map((timer) => ({ ...timer, dueAtMs: PARKED_AT_MS }));
    const swaps = timers.map((timer) => ({ expected: timer, timers: [timer] }));
    await this.#calls.call<unknown>(
      "park timers",
      (store, signal) =>
        store.swap?.(swaps, signal, true) ?? store.postpone(timers, PARKED_AT_MS, signal),
    ).catch(() => {});
    const [cause] = unfit.values();
    this.#warn(`a due timer of '${queue}' is parked, as 'bq timers list' shows`, cause!);
  }

  #warn(what: string, error: Error): void {
    const { clock, emit } = this.#host;
    if (clock.elapsed() - (this.#warnedAtMs.get(what) ?? -Infinity) < WARNING_INTERVAL_MS) return;
    this.#warnedAtMs.set(what, clock.elapsed());
    const message = `${what}: ${error.message}`;
    emit({ level: "warn", type: "warning", code: "timerFailed", message });
  }
}

function readTimer(data: Uint8Array): Timer | Error {
  try {
    return decodeTimer(data);
  } catch (error) {
    return new Error(`Cannot read the timer: ${asError(error).message}`, { cause: error });
  }
}
