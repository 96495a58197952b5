/**
 * Sends delayed messages to the broker when they are due. Until then each is a _timer_ in the store
 * of the _companion_, a database alongside the broker. _Releasing_ a timer takes three steps:
 *
 * 1. _Claim_ a batch of due timers. The store moves their due time to the end of a lease, which
 *    hides them from other processes. So every client can run this loop, and no leader is needed.
 * 2. Publish their messages, separately for each queue.
 * 3. Remove the timers that the broker has confirmed. After a crash before this step, the lease
 *    expires and they are published again, so delivery is at least once.
 *
 * A timer whose publish fails is put back for another try. One that is unreadable or too large can
 * never succeed, so it is _parked_: it gets an unreachable due time, and waits for an operator.
 *
 * The store knows a queue by its _full name_, which adds the transport's name and prefix.
 *
 * Webhook and Lambda handlers can store timers, but do not release them.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import { sleep } from "../../../internal/util/timeouts.ts";
import { outsideTrace } from "../../../internal/util/trace_context.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { FinalFailureListener } from "../../../runtime/api/internals.ts";
import { isTooLargeError } from "../../../transports/kit/rules.ts";
import { publishDue } from "./publish_due.ts";
import { asSent } from "./sent_timers.ts";
import { releaseTimeChanges } from "../ticks/record.ts";
import type { StoredTimer, TimerVersion } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { decodeTimer, MAX_POSTPONED_MS, PARKED_AT_MS, type Timer } from "./timer.ts";
import { PendingRemovals } from "./unremoved.ts";
import { beginRelease, type ClaimedTimer, retryReplacedWarning } from "./versions.ts";

/** The longest wait between claims. It bounds how late another process's timer is noticed. */
const MAX_POLL_MS = 250;
/** The shortest wait when nothing more is due, so that timers in close succession share a claim. */
const MIN_POLL_MS = 10;
/** The wait after a failure of the store or the broker. */
const BACKOFF_MS = 1_000;

/**
 * The bounds of one claim. A crash or a failed removal can duplicate all of a claim's messages, so
 * the size starts small, and doubles only while there is a backlog and the store is quick.
 */
const MIN_CLAIM_SIZE = 50;
const MAX_CLAIM_SIZE = 500;
const MAX_CLAIM_BYTES = 4_194_304;
/** A call this slow resets the claim size, as handlers may be using up the store's connections. */
const SLOW_CALL_MS = 250;

/** The lease of a claim. If the claiming process dies, the timers are late by this much. */
const LEASE_MS = 15_000;
/** The last part of the lease, which is reserved for removing the published timers. */
const REMOVAL_RESERVE_MS = 4_000;

/** The minimum delay of a timer that is postponed after a failed publish. */
const MIN_POSTPONED_MS = 1_000;
/** Added to a queue's backoff for each call that puts timers back, to limit the store's load. */
const BACKOFF_PER_CALL_MS = 5;

/** The minimum time between two warnings of the same kind for one queue. */
const WARNING_INTERVAL_MS = 60_000;

/** Polls the store, and releases the due timers of the queues that one client serves. */
export class Releaser {
  /** The number of timers that the broker has confirmed. */
  released = 0;
  /**
   * The full names of the queues to which a timer was released. Before a worker stops at an empty
   * queue, it deletes the queue's entry. If there was an entry, it receives once more instead.
   */
  readonly fed: Set<string> = new Set();
  /** The publish error of each queue whose last release has failed for some timer, by full name. */
  readonly refusals: Map<string, Error> = new Map();
  /**
   * Makes this client's handlers wait briefly until the timer of their message is removed. A
   * handler that crashes the process would otherwise duplicate the whole claim.
   */
  readonly unremoved: PendingRemovals;
  /** Called before each claim of the loop, so that other periodic work needs no loop of its own. */
  onRound: (() => void) | undefined;
  /** Called and awaited with the message and the error, before a readable timer is parked. */
  beforePark: FinalFailureListener | undefined;
  /** Set by `UnservedQueues`. A publisher calls it for a timer that it has stored with a job. */
  watchIfUnserved: ((queue: string, dueAtMs: number) => void) | undefined;
  readonly #calls: StoreCalls;
  readonly #host: CompanionHost;
  readonly #servedQueues: () => ReadonlyMap<string, string>;
  readonly #hasWorkers: () => boolean;
  /** The timer whose publish failed most recently, for each queue that has had a failure. */
  readonly #lastFailedTimers: Map<string, TimerVersion> = new Map();
  /** The release in progress for each queue, so that a queue that hangs blocks no other. */
  readonly #activeReleases: Map<string, Promise<void>> = new Map();
  /** For each queue whose publishes all failed, the end of its backoff, by `Clock.elapsed`. */
  readonly #backoffUntilMs: Map<string, number> = new Map();
  /** When each warning was last emitted, by its summary text. */
  readonly #warnedAtMs: Map<string, number> = new Map();
  /** Timers that are published or withdrawn, and that the store has not removed yet. */
  #pendingRemovals: TimerVersion[] = [];
  #claimSize: number = MIN_CLAIM_SIZE;
  #pollLoop: Promise<void> | undefined;
  /** The end of the chain of claims, which run one at a time. It never rejects. */
  #lastClaim: Promise<unknown> | undefined;
  /** Aborted to end the loop's sleep early. */
  #wakeUp: AbortController = new AbortController();
  /** When the loop's sleep ends, in Unix milliseconds. Infinity while the loop is claiming. */
  #nextClaimAtMs = Infinity;

  /**
   * @param servedQueues Returns the queues to serve now: each full name, with its plain name.
   * @param hasWorkers Returns true while any worker remains, even one that is shutting down.
   */
  constructor(
    calls: StoreCalls,
    host: CompanionHost,
    servedQueues: () => ReadonlyMap<string, string>,
    hasWorkers: () => boolean = () => false,
  ) {
    this.#calls = calls;
    this.#host = host;
    this.#servedQueues = servedQueues;
    this.#hasWorkers = hasWorkers;
    this.unremoved = new PendingRemovals(host.clock);
  }

  /** Claims immediately, and keeps polling while there is a queue to serve. */
  start(): void {
    this.#wakeUp.abort(null);
    this.#pollLoop ??= outsideTrace(() => this.#poll());
  }

  /** Wakes the loop if a timer that this client has just stored is due before the next claim. */
  stored({ dueAtMs }: StoredTimer): void {
    const nextAtMs = Math.min(this.#nextClaimAtMs, this.#host.clock.now() + MAX_POLL_MS);
    if (dueAtMs < nextAtMs) this.#wakeUp.abort(null);
  }

  /** Queues a timer for removal from the store, at the latest before the next claim. */
  withdraw({ id, version, queue, "~wasSent": wasSent }: TimerVersion): void {
    const timer = { id, version, queue };
    this.#pendingRemovals.push(wasSent ? asSent(timer, this.#host.transport) : timer);
  }

  /** Claims one batch of due timers, and waits for its release. It never rejects. */
  async releaseDue(): Promise<void> {
    await this.idle();
    if (!this.#calls.isDown) await this.#enqueueClaim();
    await this.idle();
  }

  /** Resolves when the claims and releases in progress have finished. It never rejects. */
  async idle(): Promise<void> {
    await this.#lastClaim;
    await Promise.all(this.#activeReleases.values());
  }

  /**
   * Called when a queue is no longer served. Waits for the releases in progress, forgets the errors
   * of unserved queues, and tries the pending removals once more.
   */
  async left(): Promise<void> {
    this.#wakeUp.abort(null);
    await this.idle();
    const servedQueues = this.#servedQueues();
    for (const fullName of this.refusals.keys()) {
      if (!servedQueues.has(fullName)) this.refusals.delete(fullName);
    }
    await this.#flushRemovals();
  }

  async #poll(): Promise<void> {
    const { clock } = this.#host;
    // Yield, so that `start` assigns `#pollLoop` before the end of this method can clear it.
    await undefined;
    // A stopping worker serves no queue, but its shutdown can outlast a lease. Keep retrying failed
    // removals until it is gone, or another process would publish those timers again.
    while (this.#hasWorkers() || this.#servedQueues().size > 0) {
      this.#wakeUp = new AbortController();
      const { signal } = this.#wakeUp;
      this.#nextClaimAtMs = Infinity;
      if (this.onRound && this.#servedQueues().size > 0) this.onRound();
      const waitMs = await this.#enqueueClaim();
      this.#nextClaimAtMs = clock.now() + waitMs;
      if (waitMs > 0) await sleep(clock, waitMs, signal);
    }
    this.#pollLoop = undefined;
  }

  /** Runs `#claimNow` after any claim in progress. If that fails, resolves with `BACKOFF_MS`. */
  #enqueueClaim(): Promise<number> {
    const claim = Promise.resolve(this.#lastClaim).then(() => this.#claimNow()).catch(() =>
      BACKOFF_MS
    );
    this.#lastClaim = claim;
    return claim;
  }

  /** Claims due timers, and starts their releases. Returns the wait until the next claim. */
  async #claimNow(): Promise<number> {
    const { clock } = this.#host;
    // Remove published timers first. If their lease has expired, this claim would take them again.
    if (this.#pendingRemovals.length > 0 && !await this.#flushRemovals()) return BACKOFF_MS;
    const servedQueues = this.#servedQueues();
    const startedAtMs = clock.elapsed();
    const claimableQueues = [...servedQueues.keys()].filter((fullName) =>
      !this.#activeReleases.has(fullName) &&
      (this.#backoffUntilMs.get(fullName) ?? -Infinity) <= startedAtMs
    );
    if (claimableQueues.length === 0) return MAX_POLL_MS;
    const nowMs = Math.floor(clock.now());
    const claim = {
      queues: claimableQueues,
      nowMs,
      untilMs: nowMs + LEASE_MS,
      max: this.#claimSize,
      maxBytes: MAX_CLAIM_BYTES,
    };
    const { timers, nextDueAtMs = Infinity } = await this.#calls.call(
      "claim due timers",
      (store, signal) => store.claim(claim, signal),
    );
    // A timer that is still due did not fit into this claim.
    const hasBacklog = timers.length > 0 && nextDueAtMs <= nowMs;
    const shouldGrow = hasBacklog && clock.elapsed() - startedAtMs < SLOW_CALL_MS;
    // Keep the size after an empty claim, because a skipped queue may still have a backlog.
    if (timers.length > 0) {
      this.#claimSize = shouldGrow ? Math.min(MAX_CLAIM_SIZE, 2 * claim.max) : MIN_CLAIM_SIZE;
    }
    // Timers that fail and are put back would fill the next claim too, and so block later timers.
    // The exception is a claim size that has just grown, if the byte limit did not end this claim.
    const blocksLaterTimers = hasBacklog &&
      (this.#claimSize <= claim.max || timers.length < claim.max);
    for (const [fullName, queueTimers] of Map.groupBy(timers, ({ queue }) => queue)) {
      const release = this.#release(
        fullName,
        servedQueues.get(fullName)!,
        queueTimers,
        startedAtMs + LEASE_MS - REMOVAL_RESERVE_MS,
        blocksLaterTimers,
      );
      this.#activeReleases.set(
        fullName,
        release.then(() => this.#onReleaseEnded(fullName, hasBacklog ? -Infinity : nextDueAtMs)),
      );
    }
    for (const fullName of claimableQueues) {
      // A queue whose timers were just claimed gets its answer from their release.
      const isRefused = this.refusals.has(fullName) && !this.#activeReleases.has(fullName);
      if (isRefused) await this.#forgetRefusalIfObsolete(fullName, nowMs);
    }
    return hasBacklog ? 0 : Math.min(MAX_POLL_MS, Math.max(MIN_POLL_MS, nextDueAtMs - clock.now()));
  }

  /**
   * Forgets a queue's publish error once the failed timer is no longer waiting, as when another
   * worker has released it. If the store fails, the error stays.
   */
  async #forgetRefusalIfObsolete(fullName: string, nowMs: number): Promise<void> {
    const { id, version } = this.#lastFailedTimers.get(fullName)!;
    const isObsolete = await this.#calls.call("check a failed timer", async (store, signal) => {
      const { nextDueAtMs = Infinity } = await store.count(fullName, signal, 1);
      // Neither a claim nor a failed publish moves a due timer this far.
      if (nextDueAtMs > nowMs + MAX_POSTPONED_MS) return true;
      // The next timer may be another one, which is simply not due yet.
      return (await store.find([id], signal))[0]?.version !== version;
    }).catch(() => false);
    if (isObsolete) this.refusals.delete(fullName);
  }

  /**
   * Wakes the loop if it would sleep past `nextDueAtMs`. Claims skip a queue during its release, so
   * the loop has chosen its sleep without that queue's next timer.
   */
  #onReleaseEnded(fullName: string, nextDueAtMs: number): void {
    this.#activeReleases.delete(fullName);
    if (nextDueAtMs + MIN_POLL_MS < this.#nextClaimAtMs) this.#wakeUp.abort(null);
  }

  /**
   * Publishes one queue's claimed timers, then removes, parks or puts back each. It never rejects.
   *
   * @param blocksLaterTimers True if no other due timer can be claimed while these stay earliest.
   */
  async #release(
    fullName: string,
    queue: string,
    timers: readonly StoredTimer[],
    publishUntilMs: number,
    blocksLaterTimers: boolean,
  ): Promise<void> {
    const toPark = new Map<StoredTimer, Error>();
    const readableTimers: ClaimedTimer[] = [];
    for (const stored of timers) {
      const timer = decodeOrError(stored.data);
      if (timer instanceof Error) toPark.set(stored, timer);
      else readableTimers.push({ stored, timer });
    }
    // Restore the original order. A claim overwrites the due times in the store, so timers whose
    // lease has expired come back unordered.
    const dueTimers = (await this.#dropOutdated(readableTimers)).sort((a, b) =>
      a.timer.dueAtMs - b.timer.dueAtMs
    );
    const messages = dueTimers.map(({ timer }) => timer.message);
    const unblockHandlers = this.unremoved.add(messages);
    const { outcomes, isOutage } = await publishDue(this.#host, queue, messages, publishUntilMs);
    const lastConfirmedIndex = outcomes.findLastIndex(({ status }) => status === "confirmed");
    const toPostpone: ClaimedTimer[] = [];
    const toRestore: ClaimedTimer[] = [];
    let error: Error | undefined;
    for (const [index, claimedTimer] of dueTimers.entries()) {
      const outcome = outcomes[index]!;
      if (outcome.status === "confirmed") this.#onConfirmed(fullName, claimedTimer);
      else if (isTooLargeError(outcome.error)) toPark.set(claimedTimer.stored, outcome.error);
      else {
        error = outcome.error;
        const { id, version } = claimedTimer.stored;
        this.#lastFailedTimers.set(fullName, { id, version, queue: fullName });
        // A failed timer normally keeps its due time, to preserve the order. Postpone it if the
        // broker has accepted a later timer, or is up and might accept those that this one blocks.
        const mustPostpone = index < lastConfirmedIndex || (blocksLaterTimers && !isOutage);
        if (mustPostpone) toPostpone.push(claimedTimer);
        else toRestore.push(claimedTimer);
      }
    }
    await this.#flushRemovals();
    unblockHandlers();
    if (toPark.size > 0) await this.#park(queue, toPark);
    if (error === undefined) {
      this.refusals.delete(fullName);
      return;
    }
    this.refusals.set(fullName, error);
    this.#warn(`a due timer for '${queue}' could not be published, and will be retried`, error);
    if (isOutage) this.#claimSize = MIN_CLAIM_SIZE;
    const callCount = await this.#putBack(
      toPostpone,
      toRestore,
      publishUntilMs + REMOVAL_RESERVE_MS,
    );
    if (lastConfirmedIndex >= 0) return;
    this.#backoffUntilMs.set(
      fullName,
      this.#host.clock.elapsed() + BACKOFF_MS + callCount * BACKOFF_PER_CALL_MS,
    );
  }

  /** Withdraws the outdated timers of cancelable messages, and returns the timers to send. */
  async #dropOutdated(claimed: ClaimedTimer[]): Promise<ClaimedTimer[]> {
    if (!claimed.some(({ timer }) => timer.messageVersion)) return claimed;
    // If the check fails, release all of them, so that it cannot hold up the queue.
    const { toSend, outdated } = await this.#calls.call(
      "check retries",
      (store, signal) => beginRelease(store, claimed, Math.floor(this.#host.clock.now()), signal),
    ).catch(() => ({ toSend: claimed, outdated: [] }));
    for (const { stored, timer } of outdated) {
      this.withdraw(stored);
      this.#host.emit(retryReplacedWarning(timer));
    }
    return toSend;
  }

  #onConfirmed(fullName: string, { stored, timer }: ClaimedTimer): void {
    this.released++;
    this.fed.add(fullName);
    this.withdraw(asSent(stored, this.#host.transport));
    // Since the claim, a next run may have moved this retry to its own id (`version_writes.ts`).
    const { id, version, queue } = stored;
    if (timer.retryOf === id) this.withdraw({ id: version, version, queue });
  }

  /** Removes the pending timers. If the store fails, keeps them for later and returns false. */
  async #flushRemovals(): Promise<boolean> {
    const timers = this.#pendingRemovals;
    if (timers.length === 0) return true;
    this.#pendingRemovals = [];
    const startedAtMs = this.#host.clock.elapsed();
    try {
      const nowMs = Math.floor(this.#host.clock.now());
      // `releaseTimeChanges` records when each recurring schedule last had a timer released.
      const changes = releaseTimeChanges(timers, nowMs);
      await this.#calls.call("remove released timers", async (store, signal) => {
        // A failed counter update must not prevent the removal, or messages would be duplicated.
        if (changes.length > 0) await store.change(changes, nowMs, signal).catch(() => {});
        await store.remove(timers, signal);
      });
      if (this.#host.clock.elapsed() - startedAtMs >= SLOW_CALL_MS) {
        this.#claimSize = MIN_CLAIM_SIZE;
      }
      return true;
    } catch {
      this.#claimSize = MIN_CLAIM_SIZE;
      this.#pendingRemovals = [...timers, ...this.#pendingRemovals];
      return false;
    }
  }

  /**
   * Ends the claim on timers whose publish has failed. `toRestore` get their original due time.
   * `toPostpone` are delayed by a quarter of their lateness, so repeated failures back off.
   *
   * @returns The number of store calls that this needs: one for each distinct due time.
   */
  async #putBack(
    toPostpone: ClaimedTimer[],
    toRestore: readonly ClaimedTimer[],
    leaseEndMs: number,
  ): Promise<number> {
    const { clock } = this.#host;
    const nowMs = Math.floor(clock.now());
    const timersByDueTime = Map.groupBy(toRestore, ({ timer }) => Math.min(timer.dueAtMs, nowMs));
    if (toPostpone.length > 0) {
      const waitMs = Math.max(MIN_POSTPONED_MS, (nowMs - toPostpone.at(-1)!.timer.dueAtMs) / 4);
      timersByDueTime.set(nowMs + Math.ceil(Math.min(MAX_POSTPONED_MS, waitMs)), toPostpone);
    }
    try {
      for (const [atMs, group] of timersByDueTime) {
        if (clock.elapsed() >= leaseEndMs) break;
        const timers = group.map(({ stored }) => stored);
        await this.#calls.call(
          "postpone timers",
          (store, signal) => store.postpone(timers, atMs, signal),
        );
      }
    } catch {
      // The remaining timers become due again when their lease expires.
    }
    return timersByDueTime.size;
  }

  /** Parks timers, and warns. If the store fails, they are claimed again after their lease. */
  async #park(queue: string, errorsByTimer: ReadonlyMap<StoredTimer, Error>): Promise<void> {
    await Promise.all([...errorsByTimer].map(([{ data }, error]) => {
      const timer = decodeOrError(data);
      if (timer instanceof Error) return undefined;
      // The message's id and URN are empty, because they have not been read from the body.
      return this.beforePark?.({ queue: timer.queue, id: "", body: timer.message.body }, "", error);
    }));
    const timers = [...errorsByTimer.keys()].map((timer) => ({ ...timer, dueAtMs: PARKED_AT_MS }));
    // Unlike `postpone`, `swap` clears the claim, so that the timer can be cancelled.
    const swaps = timers.map((timer) => ({ expected: timer, timers: [timer] }));
    await this.#calls.call("park timers", (store, signal) => store.swap(swaps, signal, true)).catch(
      () => {},
    );
    const [cause] = errorsByTimer.values();
    this.#warn(
      `a due timer for '${queue}' cannot be published and was parked (see 'bq timers list')`,
      cause!,
    );
  }

  #warn(summary: string, error: Error): void {
    const { clock, emit } = this.#host;
    if (clock.elapsed() - (this.#warnedAtMs.get(summary) ?? -Infinity) < WARNING_INTERVAL_MS) {
      return;
    }
    this.#warnedAtMs.set(summary, clock.elapsed());
    const message = `${summary}: ${error.message}`;
    emit({ level: "warn", type: "warning", code: "timerFailed", message });
  }
}

function decodeOrError(data: Uint8Array): Timer | Error {
  try {
    return decodeTimer(data);
  } catch (error) {
    return new Error(`Cannot read the timer: ${asError(error).message}`, { cause: error });
  }
}
