/**
 * The relay of a transactional outbox: it moves messages from the rows of a table to the broker.
 *
 * 1. It _claims_ a batch of due rows. They are then _leased_: no other relay gets them for
 *    `leaseMs`. Of the rows with the same queue and key, only the oldest can be claimed.
 * 2. `BatchPublisher` publishes them.
 * 3. It _marks_ each row in the store as published or failed, and _releases_ those that it did not
 *    try. A failed row is due again after a backoff, or is _parked_: kept, but not tried any more.
 *
 * `flush` and `drain` take these steps one after another. `run` overlaps them: it claims the next
 * batch while it publishes a full one, and marks published rows together with a later claim.
 *
 * A claim can return fewer rows than requested although more are due. The store then sets a flag:
 * `isCut` if the rows reached a byte limit, or `more` if the claim is empty because the search is
 * unfinished, in which case the next claim resumes it.
 *
 * An _outage_ is a failure of the broker as a whole, which does not count against any row.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { nextEventLoopTurn } from "../core/clock.ts";
import { BabelQueueError } from "../core/errors.ts";
import { asError, messageOf } from "../core/thrown.ts";
import { clientsByRelay } from "../internal/util/relay_clients.ts";
import type { BabelQueue } from "../runtime/babel_queue.ts";
import type { ClientInternals } from "../runtime/api/internals.ts";
import { abortSignal, checkOptions, integer } from "../internal/util/option_checks.ts";
import { isReadOnly, MAX_READ_ONLY_WAIT_MS } from "../internal/util/sql_errors.ts";
import { backOffMs, sleep } from "../internal/util/timeouts.ts";
import { outsideTrace } from "../internal/util/trace_context.ts";
import { type Batch, BatchPublisher, type Outcome } from "./batch.ts";
import { ContractStore } from "./contract_store.ts";
import { idsToMark, type PublishedRow } from "./recent_claims.ts";
import {
  type OutboxRelayOptions,
  type OutboxRunOptions,
  type ResolvedRelayOptions,
  resolveRelayOptions,
} from "./relay_options.ts";
import { createRelayStop, type RelayStop } from "./relay_stop.ts";
import { refusalOf } from "../transports/kit/refusal_kinds.ts";
import type { LeasingOutboxStore, OutboxStore } from "./store.ts";
import { SharedTimer } from "../internal/util/shared_timer.ts";
import { type KeepWaiting, type RelayStore, timedStore } from "./timed_store.ts";
import { Waker } from "./waker.ts";

/** The result of `flush` or `drain`. */
export interface OutboxRelayResult {
  /** Rows that were published and marked. */
  readonly published: number;
  /** Rows that were not published: refused, unconfirmed, or parked (given up on). */
  readonly failed: number;
  /** The sum of `published` and `failed`. */
  readonly attempted: number;
}

/** The health of a relay's access to its database. For the broker, use the client's `health()`. */
export interface OutboxRelayHealth {
  /** True if the relay is running and its last claim succeeded. */
  readonly ok: boolean;
  /** The reasons why `ok` is false. */
  readonly reasons: readonly string[];
}

/** The counts for one batch, and the error of a broker outage during that batch, if any. */
interface BatchResult extends Omit<OutboxRelayResult, "attempted"> {
  readonly postponed: number;
  readonly outage: Error | undefined;
}

/** By default, `drain` stops after this many full batches' worth of rows. Contract: C231. */
const MAX_DRAIN_BATCHES = 10_000;
/** Maximum chunks that `drain` purges, because a platform may limit the queries per invocation. */
const MAX_PURGE_STEPS = 10;
/** Maximum number of tries to mark the last published rows when `run` stops. */
const MAX_MARK_TRIES = 3;
/** After the store has listened for this long, the backoff between tries to listen starts over. */
const STABLE_LISTEN_MS = 30_000;

/**
 * Publishes the rows of an outbox.
 *
 * Several relays can run concurrently: one of them claims a row, and another can claim it only
 * after that lease has expired. Of the rows with the same queue and key, only one is in flight, and
 * a failing row blocks the later ones. After a crash or an unconfirmed publish, a row is published
 * again, so consumers should deduplicate on `meta.id`. A crash repeats up to two batches.
 *
 * @example Alongside the application
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { queue: "orders" });
 * const store = new InMemoryOutboxStore();
 * const stop = new AbortController();
 * const relay = new OutboxRelay(bq, store, { pollIntervalMs: 5 }).run({ signal: stop.signal });
 * await new Outbox(bq, store).publish(null, "urn:babel:orders:created", { order_id: 1042 });
 * while (store.pendingCount() > 0) await new Promise((resolve) => setTimeout(resolve, 1));
 * stop.abort();
 * await relay;
 * assert.equal((await bq.size()).ready, 1);
 * await bq.close();
 * ```
 */
// Publishes the stored bytes unchanged, oldest first, and records each result. Contract: C224–C231.
export class OutboxRelay {
  readonly #client: ClientInternals;
  readonly #untimedStore: RelayStore;
  /** The same store, with a timeout of `databaseTimeoutMs` on each call. */
  readonly #store: RelayStore;
  readonly #options: ResolvedRelayOptions;
  readonly #batchPublisher: BatchPublisher;
  readonly #timer: SharedTimer;
  /** Rows that the broker has confirmed, but that the store still lists as pending. */
  readonly #unmarkedRows: PublishedRow[] = [];
  /** The stop signals of the current `run`, or undefined if there is none. */
  #stopSignals: RelayStop | undefined;
  /** Why the last claim failed, or undefined if it succeeded. */
  #unhealthyReason: string | undefined;

  /**
   * Creates a relay, which publishes the committed rows of an outbox once you call `run` or
   * `drain`. Several relays can share a table. After a crash a row can be published twice, so make
   * handlers idempotent.
   *
   * @param bq The client that publishes. The relay does not close it.
   * @param store The store that holds the rows.
   * @param options Batch size, leases, backoff and parking.
   * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
   */
  constructor(
    bq: BabelQueue,
    store: OutboxStore | LeasingOutboxStore,
    options: OutboxRelayOptions = {},
  ) {
    this.#options = resolveRelayOptions(options);
    this.#client = bq.internals;
    clientsByRelay.set(this, bq);
    const { clock } = bq.internals;
    let leasingStore: LeasingOutboxStore;
    if (typeof store === "object" && store !== null && "claim" in store) leasingStore = store;
    else if (typeof store?.fetchUnpublished === "function") {
      // The minimal store of the wire contract has no leases. This adapter keeps them in memory.
      leasingStore = new ContractStore(store, clock);
    } else {
      throw new BabelQueueError(
        "invalid_option",
        "Cannot create a relay: the store has no claim() or fetchUnpublished() method",
      );
    }
    this.#timer = new SharedTimer(clock);
    this.#untimedStore = leasingStore;
    this.#store = this.#createTimedStore();
    this.#batchPublisher = new BatchPublisher(
      bq.internals,
      this.#store.table,
      this.#options,
      this.#timer,
    );
  }

  /**
   * Publishes until stopped, and survives outages of the database and the broker. Before it
   * returns, it marks every row that it has published, provided that the database answers within
   * `databaseTimeoutMs`. During an outage, it backs off for up to 30 s.
   *
   * @param options `signal` stops the relay gracefully, and `forceSignal` within two seconds.
   * @throws {BabelQueueError} `closed` at the first row after the client was closed. An idle relay
   *   does not notice the close, so stop it with `signal`. `invalid_option` if the relay is already
   *   running, or if the store has no usable client.
   * @throws {ConnectionError} when connecting fails with a fatal error, such as a wrong password.
   */
  async run(options: OutboxRunOptions = {}): Promise<void> {
    const signals = checkOptions(options, { signal: abortSignal, forceSignal: abortSignal });
    if (this.#stopSignals !== undefined) {
      throw new BabelQueueError("invalid_option", "Cannot run the relay: it is already running");
    }
    const stop = createRelayStop(this.#client, signals);
    this.#stopSignals = stop;
    this.#unhealthyReason = "the database has not responded yet";
    const waker = new Waker(this.#client.clock, this.#options.pollIntervalMs);
    const stopFollowingWrites = waker.followWrites(this.#untimedStore);
    const backgroundTasks = outsideTrace(
      () => [
        this.#listenForWrites(waker, stop.stopping),
        this.#reportBacklogAndPurge(stop.stopping),
      ],
    );
    try {
      // The loop must not join the caller's trace. `reuseDuring` keeps one timer alive for all of
      // the loop's timeouts, which is cheaper than a timer for each.
      await outsideTrace(() => this.#timer.reuseDuring(this.#relayUntilStopped(waker, stop)));
    } finally {
      stopFollowingWrites();
      await stop.abortAndAwait(Promise.all(backgroundTasks));
      this.#stopSignals = undefined;
    }
  }

  /**
   * Reports whether the relay is running and reaches its database. `monitor(bq, { relays })` serves
   * it to probes.
   *
   * @returns The state as of the last claim.
   */
  health(): OutboxRelayHealth {
    const problem = this.#stopSignals?.stopping.aborted === false
      ? this.#unhealthyReason
      : "it is not running";
    if (problem === undefined) return { ok: true, reasons: [] };
    return { ok: false, reasons: [`the outbox relay for '${this.#store.table}': ${problem}`] };
  }

  /**
   * Publishes up to `batchSize` of the rows that are due now. Large rows take several claims.
   *
   * @returns How many rows were published and how many failed.
   * @throws any database error. Rows that were already published may then be published again.
   * @throws {BabelQueueError} if the broker cannot be reached or refuses the login, or the client
   *   is closed. The rows stay pending.
   */
  // Rejects if marking fails. Contract: C230.
  async flush(): Promise<OutboxRelayResult> {
    let published = 0;
    let failed = 0;
    for (let rowsLeft = this.#options.batchSize; rowsLeft > 0;) {
      const batch = await this.#claimUntilSearchEnds(rowsLeft);
      const result = await this.#publishAndMark(batch);
      published += result.published;
      failed += result.failed;
      if (result.outage !== undefined && published === 0) throw result.outage;
      if (result.outage !== undefined || !batch.isCut) break;
      rowsLeft -= Math.max(1, batch.records.length);
    }
    return { published, failed, attempted: published + failed };
  }

  /** Publishes a batch and marks its rows. Adds its failed and postponed rows to `failedIds`. */
  async #publishAndMark(batch: Batch, failedIds?: Set<string>): Promise<BatchResult> {
    let published = 0;
    let failed = 0;
    let postponed = 0;
    // The publisher may call this before the batch is done. Each call takes its rows out of
    // `outcome`, so that none is marked or counted twice.
    const markFinishedRows = async (outcome: Outcome): Promise<void> => {
      const ids = idsToMark(takePublishedRows(outcome));
      published += ids.length;
      if (ids.length > 0) await this.#store.published(ids);
      failed += outcome.failed.length;
      postponed += outcome.postponed.length;
      for (const { id } of [...outcome.failed, ...outcome.postponed]) failedIds?.add(id);
      await this.#markFailedAndRelease(outcome);
    };
    const outcome = await this.#batchPublisher.publish(batch, markFinishedRows);
    await markFinishedRows(outcome);
    if (outcome.markError !== undefined) throw outcome.markError;
    return { published, failed, postponed, outage: outcome.outage };
  }

  /**
   * Publishes batches until every due row is published or has failed. Failed rows wait for their
   * next attempt. Use it in serverless functions and tests. Without `maxPasses`, it then deletes up
   * to 10,000 rows that were published more than `keepPublishedMs` ago. If that cleanup fails, it
   * only emits `outboxBlocked`.
   *
   * Unlike `flush`, it can send more than one row per key. Each further row with the same key takes
   * more queries, and your platform may limit the queries per invocation.
   *
   * @param maxPasses Maximum number of batches. 0 allows as many rows as 10,000 full batches hold.
   * @returns The totals of all batches. A row that failed in several batches counts in each.
   * @throws the same errors as `flush`.
   */
  async drain(maxPasses: number = 0): Promise<OutboxRelayResult> {
    integer(0)("maxPasses", maxPasses);
    const { batchSize } = this.#options;
    let published = 0;
    let failed = 0;
    const failedIds: Set<string> = new Set();
    const heldBatches: Batch[] = [];
    // After a batch has published nothing, failed rows that are due again are _held_: left claimed
    // but not sent. Otherwise they would be claimed ahead of the later rows forever.
    let shouldHoldFailedRows = false;
    try {
      // Large rows split one batch into several claims (`isCut`), so the budget is counted in rows.
      // With batches of 100, a claim that is cut at 30 rows is followed by one for the other 70.
      for (let rowsLeft = (maxPasses || MAX_DRAIN_BATCHES) * batchSize; rowsLeft > 0;) {
        const rowsLeftInBatch = rowsLeft % batchSize || batchSize;
        const limit = maxPasses === 0 ? batchSize : rowsLeftInBatch;
        const batch = await this.#claimUntilSearchEnds(limit);
        const { hold, send = [] } = Object.groupBy(
          batch.records,
          ({ id }) => shouldHoldFailedRows && failedIds.has(id) ? "hold" : "send",
        );
        if (hold !== undefined) heldBatches.push({ ...batch, records: hold });
        const result = await this.#publishAndMark({ ...batch, records: send }, failedIds);
        if (result.outage !== undefined && result.published === 0) throw result.outage;
        published += result.published;
        failed += result.failed;
        if (result.published + result.failed + result.postponed === 0 && hold === undefined) break;
        shouldHoldFailedRows ||= result.published === 0;
        // With `maxPasses`, a claim that was not cut ends its batch, however few rows it had.
        rowsLeft -= maxPasses === 0 || batch.isCut ? batch.records.length : limit;
      }
    } finally {
      await Promise.all(heldBatches.map((batch) => this.#release(batch)));
    }
    // A `backlogIntervalMs` of 0 turns purging off for `drain`, as it does for `run`.
    if (maxPasses === 0 && this.#options.backlogIntervalMs > 0) {
      await this.#purge((steps) => steps < MAX_PURGE_STEPS)
        .catch((error) => this.#reportBlocked(asError(error), 0));
    }
    return { published, failed, attempted: published + failed };
  }

  /** Deletes published rows whose retention has expired, one chunk per step. */
  async #purge(shouldContinue: (steps: number) => boolean): Promise<void> {
    for (let steps = 0; shouldContinue(steps) && await this.#store.purge?.(); steps++) {
      await nextEventLoopTurn();
    }
  }

  /** The loop of `run`. It backs off after a failure, and throws only if the failure is fatal. */
  async #relayUntilStopped(waker: Waker, stop: RelayStop): Promise<void> {
    const { stopping: signal } = stop;
    const { batchSize } = this.#options;
    const store = this.#storeForClaims(signal);
    let failureStreak = 0;
    let nextClaim: Promise<Batch> | undefined;
    let fatalError: Error | undefined;
    while (!signal.aborted && fatalError === undefined) {
      let failure: Error | undefined;
      const prefetchedClaim = nextClaim;
      nextClaim = undefined;
      try {
        // Arm before claiming, so that a row written during the claim still interrupts the sleep.
        const sleepUnlessWoken = waker.arm();
        const batch = await (prefetchedClaim ?? this.#claim(store, batchSize, true));
        const isStoreStillSearching = batch.more;
        if (isStoreStillSearching) await nextEventLoopTurn();
        else if (batch.records.length === 0) {
          // A prefetched claim ran while the previous batch still blocked the later rows of its
          // keys. Those may be due now, so sleep only after a fresh claim has found nothing.
          if (prefetchedClaim === undefined) await sleepUnlessWoken(signal);
        } else {
          waker.onRowsClaimed(batch.records);
          if (this.#shouldPrefetchAfter(batch)) {
            nextClaim = suppressUnhandledRejection(this.#claim(store, batchSize, true));
            // Yield the event loop so that the claim query is sent, and runs while the relay
            // publishes. Without this, the relay reaches only 60% of the throughput of a
            // hand-written loop (`relay / bare loop` in `bench/outbox/`).
            await nextEventLoopTurn().then(nextEventLoopTurn);
          }
          const outcome = await this.#batchPublisher.publish(batch, this.#markFinishedRows, stop);
          failure = outcome.outage ?? outcome.markError;
          this.#unmarkedRows.push(...takePublishedRows(outcome));
          await this.#markFailedAndRelease(outcome);
          // The next claim normally marks these rows, but after a failure it waits for a backoff.
          if (failure !== undefined) await this.#markPublished();
        }
      } catch (error) {
        failure = asError(error);
      }
      failureStreak = failure === undefined ? 0 : failureStreak + 1;
      if (failure === undefined || signal.aborted) continue;
      if (isFatal(failure)) fatalError = failure;
      else {
        // A read-only database suggests a failover, and an early retry may reach the new primary.
        const maxWaitMs = isReadOnly(failure) ? MAX_READ_ONLY_WAIT_MS : undefined;
        const waitMs = backOffMs(failureStreak, this.#client.random(), maxWaitMs);
        this.#reportBlocked(failure, waitMs);
        await this.#client.backOff(waitMs, signal);
      }
    }
    const unusedBatch = await nextClaim?.catch(() => undefined);
    await Promise.all([unusedBatch && this.#release(unusedBatch), this.#markBeforeExit()]);
    if (fatalError !== undefined) throw fatalError;
  }

  /**
   * Returns true if the next claim should run while `batch` is published. The batch is then marked
   * only by the claim after that one. On a slow database its lease would expire first, and two
   * relays would keep taking the same rows from each other without marking any.
   */
  #shouldPrefetchAfter({ records, claimedAtMs }: Batch): boolean {
    const { batchSize, leaseMs } = this.#options;
    const ageMs = this.#client.clock.elapsed() - claimedAtMs;
    return records.length === batchSize && ageMs <= leaseMs / 4;
  }

  /**
   * Returns a store that keeps waiting for a claim after its timeout, as long as enough of the
   * lease is left to publish. Retrying would not help: the retry could be just as slow, and if the
   * first claim has reserved rows, the retry would get later rows and publish them out of order.
   */
  #storeForClaims(signal: AbortSignal): RelayStore {
    const { leaseMs, timeoutMs: publishTimeoutMs } = this.#options;
    return this.#createTimedStore((error, waitedMs) => {
      if (signal.aborted || waitedMs >= leaseMs - publishTimeoutMs) return false;
      this.#unhealthyReason = messageOf(error);
      this.#reportBlocked(error, 0);
      return true;
    });
  }

  #createTimedStore(keepWaiting?: KeepWaiting): RelayStore {
    const { databaseTimeoutMs } = this.#options;
    const getSignal = (): AbortSignal | undefined => this.#stopSignals?.forcedStopTimedOut;
    return timedStore(this.#untimedStore, databaseTimeoutMs, this.#timer, getSignal, keepWaiting);
  }

  async #release({ token, records }: Batch): Promise<void> {
    // If the release fails, the lease expires anyway.
    await this.#store.release(token, records.map(({ id }) => id)).catch(() => {});
  }

  /** Claims until the store has finished searching, so an empty batch means that no row is due. */
  async #claimUntilSearchEnds(limit: number): Promise<Batch> {
    for (;; await nextEventLoopTurn()) {
      const batch = await this.#claim(this.#store, limit, false);
      if (!batch.more) return batch;
    }
  }

  /**
   * Claims the next rows, and records for `health` whether that succeeded.
   *
   * @param maySkipBlocked True if another claim follows soon. The store may then save time by
   *   skipping rows that it found blocked before.
   */
  async #claim(store: RelayStore, limit: number, maySkipBlocked: boolean): Promise<Batch> {
    try {
      const batch = await this.#markAndClaim(store, limit, maySkipBlocked);
      this.#unhealthyReason = undefined;
      return batch;
    } catch (error) {
      this.#unhealthyReason = messageOf(error);
      throw error;
    }
  }

  /**
   * Marks the published rows and claims the next ones, in one statement if the store can. If
   * marking fails, the ids are kept for the next try.
   */
  async #markAndClaim(store: RelayStore, limit: number, maySkipBlocked: boolean): Promise<Batch> {
    const sinceMs = this.#client.clock.elapsed();
    const { leaseMs } = this.#options;
    const publishedRows = this.#unmarkedRows.splice(0);
    const publishedIds = idsToMark(publishedRows);
    try {
      if (publishedIds.length > 0 && store.markAndClaim !== undefined) {
        const claim = await store.markAndClaim(publishedIds, limit, leaseMs, maySkipBlocked);
        return { ...claim, claimedAtMs: sinceMs };
      }
      if (publishedIds.length > 0) await store.published(publishedIds);
    } catch (error) {
      this.#unmarkedRows.unshift(...publishedRows);
      throw error;
    }
    return { ...await store.claim(limit, leaseMs, maySkipBlocked), claimedAtMs: sinceMs };
  }

  /** Marks every row whose result is known so far. `run` calls it while a batch is in flight. */
  readonly #markFinishedRows = async (outcome: Outcome): Promise<void> => {
    this.#unmarkedRows.push(...takePublishedRows(outcome));
    await this.#markPublished();
    await this.#markFailedAndRelease(outcome);
  };

  async #markFailedAndRelease(
    { token, failed, postponed, toRelease: untried }: Outcome,
  ): Promise<void> {
    if (failed.length > 0) await this.#store.failed(token, failed.splice(0));
    if (postponed.length > 0) await this.#store.failed(token, postponed.splice(0));
    if (untried.length > 0) await this.#store.release(token, untried.splice(0));
  }

  /** Marks the published rows without a claim. On failure, keeps their ids for the next try. */
  async #markPublished(): Promise<void> {
    const rows = this.#unmarkedRows.splice(0);
    if (rows.length === 0) return;
    try {
      await this.#store.published(idsToMark(rows));
    } catch (error) {
      this.#unmarkedRows.unshift(...rows);
      throw error;
    }
  }

  /** Marks the last rows of a run. It retries, because unmarked rows will be published twice. */
  async #markBeforeExit(): Promise<void> {
    const { clock } = this.#client;
    const deadlineMs = clock.elapsed() + this.#options.databaseTimeoutMs;
    for (let tries = 1;; tries++) {
      try {
        return await this.#markPublished();
      } catch (error) {
        const waitMs = backOffMs(tries, this.#client.random());
        this.#reportBlocked(asError(error), waitMs);
        if (tries === MAX_MARK_TRIES || clock.elapsed() + waitMs >= deadlineMs) return;
        await sleep(clock, waitMs, this.#stopSignals?.forcedStopTimedOut);
      }
    }
  }

  #reportBlocked(error: Error, waitMs: number): void {
    const { table } = this.#store;
    this.#client.emit({ level: "warn", type: "outboxBlocked", table, error, backOffMs: waitMs });
  }

  /**
   * Wakes the relay when the database announces new rows. The relay also polls, so a failure here
   * only adds latency.
   */
  async #listenForWrites(waker: Waker, signal: AbortSignal): Promise<void> {
    const { clock } = this.#client;
    for (let attempt = 1; this.#store.listen !== undefined && !signal.aborted; attempt++) {
      const startMs = clock.elapsed();
      await this.#store.listen(waker.wake, signal).catch(() => {});
      // Success alone is not enough, because a pooler may accept LISTEN and then disconnect.
      if (clock.elapsed() - startMs >= STABLE_LISTEN_MS) attempt = 1;
      await sleep(clock, backOffMs(attempt, this.#client.random()), signal);
    }
  }

  async #reportBacklogAndPurge(signal: AbortSignal): Promise<void> {
    const { backlogIntervalMs } = this.#options;
    while (backlogIntervalMs > 0 && !signal.aborted) {
      try {
        const { table } = this.#store;
        const backlog = await this.#store.backlog?.();
        if (backlog) this.#client.emit({ level: "info", type: "outboxBacklog", table, ...backlog });
        await this.#purge(() => !signal.aborted);
      } catch (error) {
        this.#reportBlocked(asError(error), backlogIntervalMs);
      }
      await sleep(this.#client.clock, backlogIntervalMs, signal);
    }
  }
}

/** Removes the published rows from an outcome, so that none is marked twice, and returns them. */
function takePublishedRows({ published, token }: Outcome): PublishedRow[] {
  return published.splice(0).map((id) => ({ id, token }));
}

/** Retrying cannot fix a closed client, a misconfigured store or a fatal error of the broker. */
function isFatal(error: Error): boolean {
  const { code, fatal } = error as { code?: unknown; fatal?: unknown };
  // `fatal` alone is not enough, because a database client may set it for a connection that later
  // recovers. The relay also waits while an HTTP broker rejects every request, for example because
  // a token has expired.
  return code === "closed" || code === "invalid_option" ||
    (code === "connection" && fatal === true && refusalOf(error) !== "outage");
}

/** Prevents an unhandled rejection; the caller awaits the promise later. */
function suppressUnhandledRejection<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => {});
  return promise;
}
