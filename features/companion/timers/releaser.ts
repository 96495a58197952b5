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
 * A timer that cannot be published is put back, or _parked_ for an operator; see
 * `failed_timers.ts`.
 *
 * The store knows a queue by its _full name_, which adds the transport's name and prefix.
 *
 * Webhook and Lambda handlers can store timers, but do not release them.
 *
 * @module
 */

import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { FinalFailureListener } from "../../../runtime/api/internals.ts";
import { beginRelease, type ClaimedTimer } from "./begin_release.ts";
import { ClaimSize } from "./claim_size.ts";
import { decodeOrError, FailedTimers, sortByOutcome } from "./failed_timers.ts";
import { PollLoop } from "./poll_loop.ts";
import { publishDue } from "./publish_due.ts";
import { asSent } from "./sent_timers.ts";
import { releaseTimeChanges } from "../ticks/record.ts";
import type { StoredTimer, TimerVersion } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { MAX_POSTPONED_MS } from "./timer.ts";
import { PendingRemovals } from "./unremoved.ts";
import { retryReplacedWarning } from "./versions.ts";

/** The longest wait between claims. It bounds how late another process's timer is noticed. */
const MAX_POLL_MS = 250;
/** The shortest wait when nothing more is due, so that timers in close succession share a claim. */
const MIN_POLL_MS = 10;
/** The wait after a failure of the store or the broker. */
const BACKOFF_MS = 1_000;

const MAX_CLAIM_BYTES = 4_194_304;

/** The lease of a claim. If the claiming process dies, the timers are late by this much. */
const LEASE_MS = 15_000;
/** The last part of the lease, which is reserved for removing the published timers. */
const REMOVAL_RESERVE_MS = 4_000;

/** Added to a queue's backoff for each call that puts timers back, to limit the store's load. */
const BACKOFF_PER_CALL_MS = 5;

/** Why a queue's last release has failed, and for which timer. */
export interface Refusal {
  readonly error: Error;
  readonly timer: Pick<TimerVersion, "id" | "version">;
}

/** Polls the store, and releases the due timers of the queues that one client serves. */
export class Releaser {
  /** The number of timers that the broker has confirmed. */
  released = 0;
  /**
   * The full names of the queues to which a timer was released. Before a worker stops at an empty
   * queue, it deletes the queue's entry. If there was an entry, it receives once more instead.
   */
  readonly fed: Set<string> = new Set();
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
  readonly #loop: PollLoop;
  readonly #failedTimers: FailedTimers;
  readonly #claimSize: ClaimSize = new ClaimSize();
  readonly #refusals: Map<string, Refusal> = new Map();
  /** The release in progress for each queue, so that a queue that hangs blocks no other. */
  readonly #activeReleases: Map<string, Promise<void>> = new Map();
  /** For each queue whose publishes all failed, the end of its backoff, by `Clock.elapsed`. */
  readonly #backoffUntilMs: Map<string, number> = new Map();
  /** Timers that are published or withdrawn, and that the store has not removed yet. */
  #pendingRemovals: TimerVersion[] = [];
  /** The end of the chain of claims, which run one at a time. It never rejects. */
  #lastClaim: Promise<unknown> | undefined;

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
    this.#failedTimers = new FailedTimers(calls, host);
    this.unremoved = new PendingRemovals(host.clock);
    // A stopping worker serves no queue, but its shutdown can outlast a lease. Keep retrying failed
    // removals until it is gone, or another process would publish those timers again.
    const shouldContinue = (): boolean => hasWorkers() || servedQueues().size > 0;
    this.#loop = new PollLoop(host.clock, shouldContinue, () => {
      if (this.onRound && servedQueues().size > 0) this.onRound();
      return this.#enqueueClaim();
    });
  }

  /** The queues whose last release has failed for some timer, by full name. */
  get refusals(): ReadonlyMap<string, Refusal> {
    return this.#refusals;
  }

  /** Claims immediately, and keeps polling while there is a queue to serve. */
  start(): void {
    this.#loop.start();
  }

  /** Wakes the loop if a timer that this client has just stored is due before the next claim. */
  stored({ dueAtMs }: StoredTimer): void {
    if (dueAtMs < this.#host.clock.now() + MAX_POLL_MS) this.#loop.wakeFor(dueAtMs);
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
    this.#loop.wake();
    await this.idle();
    const servedQueues = this.#servedQueues();
    for (const fullName of this.#refusals.keys()) {
      if (!servedQueues.has(fullName)) this.#refusals.delete(fullName);
    }
    await this.#flushRemovals();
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
      max: this.#claimSize.current,
      maxBytes: MAX_CLAIM_BYTES,
    };
    const { timers, nextDueAtMs = Infinity } = await this.#calls.call(
      "claim due timers",
      (store, signal) => store.claim(claim, signal),
    );
    // A timer that is still due did not fit into this claim.
    const hasBacklog = timers.length > 0 && nextDueAtMs <= nowMs;
    // Keep the size after an empty claim, because a skipped queue may still have a backlog.
    if (hasBacklog) this.#claimSize.afterBacklog(claim.max, clock.elapsed() - startedAtMs);
    else if (timers.length > 0) this.#claimSize.reset();
    // Timers that fail and are put back would fill the next claim too, and so block later timers.
    // The exception is a claim size that has just grown, if the byte limit did not end this claim.
    const isNextClaimLarger = this.#claimSize.current > claim.max && timers.length >= claim.max;
    const blocksLaterTimers = hasBacklog && !isNextClaimLarger;
    for (const [fullName, queueTimers] of Map.groupBy(timers, ({ queue }) => queue)) {
      const release = this.#release(
        fullName,
        servedQueues.get(fullName)!,
        queueTimers,
        startedAtMs + LEASE_MS - REMOVAL_RESERVE_MS,
        blocksLaterTimers,
      );
      const onEnded = (): void => {
        this.#activeReleases.delete(fullName);
        // Claims skip a queue during its release, so the loop has chosen its sleep without that
        // queue's next timer.
        if (hasBacklog) this.#loop.wake();
        else this.#loop.wakeFor(nextDueAtMs + MIN_POLL_MS);
      };
      this.#activeReleases.set(fullName, release.then(onEnded));
    }
    for (const fullName of claimableQueues) {
      // A queue whose timers were just claimed gets its answer from their release.
      const refusal = this.#activeReleases.has(fullName) ? undefined : this.#refusals.get(fullName);
      if (refusal) await this.#forgetRefusalIfObsolete(fullName, refusal, nowMs);
    }
    return hasBacklog ? 0 : Math.min(MAX_POLL_MS, Math.max(MIN_POLL_MS, nextDueAtMs - clock.now()));
  }

  /**
   * Forgets a queue's publish error once the failed timer is no longer waiting, as when another
   * worker has released it. If the store fails, the error stays.
   */
  async #forgetRefusalIfObsolete(
    fullName: string,
    { timer: { id, version } }: Refusal,
    nowMs: number,
  ): Promise<void> {
    const isObsolete = await this.#calls.call("check a failed timer", async (store, signal) => {
      const { nextDueAtMs = Infinity } = await store.count(fullName, signal, 1);
      // Neither a claim nor a failed publish moves a due timer this far.
      if (nextDueAtMs > nowMs + MAX_POSTPONED_MS) return true;
      // The next timer may be another one, which is simply not due yet.
      return (await store.find([id], signal))[0]?.version !== version;
    }).catch(() => false);
    if (isObsolete) this.#refusals.delete(fullName);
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
    const sorted = sortByOutcome(dueTimers, outcomes, blocksLaterTimers && !isOutage);
    for (const timer of sorted.confirmed) this.#onConfirmed(fullName, timer);
    await this.#flushRemovals();
    unblockHandlers();

    for (const [stored, error] of sorted.tooLarge) toPark.set(stored, error);
    if (toPark.size > 0) await this.#failedTimers.park(queue, toPark, this.beforePark);
    if (sorted.lastFailure === undefined) {
      this.#refusals.delete(fullName);
      return;
    }

    const { error, stored: { id, version } } = sorted.lastFailure;
    this.#refusals.set(fullName, { error, timer: { id, version } });
    this.#failedTimers.warn(
      `a due timer for '${queue}' could not be published, and will be retried`,
      error,
    );
    if (isOutage) this.#claimSize.reset();
    const callCount = await this.#failedTimers.putBack(sorted, publishUntilMs + REMOVAL_RESERVE_MS);
    if (sorted.confirmed.length > 0) return;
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
      this.#claimSize.afterRemoval(this.#host.clock.elapsed() - startedAtMs);
      return true;
    } catch {
      this.#claimSize.reset();
      this.#pendingRemovals = [...timers, ...this.#pendingRemovals];
      return false;
    }
  }
}
