/**
 * Makes the _ticks_ (messages) of a schedule with `overlap: "skip"` run one at a time across all
 * workers.
 *
 * The companion's store has a `LastRun` record for each such schedule and consumer group. It is
 * kept as a timer on a queue that no worker serves, and changed by compare-and-swap. A tick takes
 * the record's lease, renews it while the handler runs, and then releases it.
 *
 * A new tick is skipped if the lease is taken, or if the tick was due before the last run ended.
 * Retries, ticks that have started before, and ticks that an operator triggers wait for the lease.
 *
 * @module
 */

import { systemRandom } from "../../../core/clock.ts";
import { BabelQueueError, DependencyError } from "../../../core/errors.ts";
import { codeOf, messageOf, orUndefined } from "../../../core/thrown.ts";
import type { Tick } from "../../../internal/util/tick_meta.ts";
import { callAsPromise, combineSignals, sleep } from "../../../internal/util/timeouts.ts";
import { ClaimedError } from "../../../runtime/delivery/claimed_error.ts";
import type { ActiveDelivery } from "../../../runtime/delivery/active_delivery.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { SKIPPED } from "../../../runtime/delivery/worker_link.ts";
import { toDependencyError } from "../../../runtime/delivery/outage.ts";
import { hashOf } from "../store/hash.ts";
import type { Names } from "../store/names.ts";
import type { ScheduleCalls } from "../ticks/shared_calls.ts";

/** A killed worker blocks its schedule for this long at most. */
const LEASE_MS = 30_000;
const RENEW_INTERVAL_MS = 5_000;
const RELEASE_RETRY_MS = 1_000;
/** A waiting tick is deferred by a tenth of the other run's age, but at least about this long. */
const MIN_DEFERRAL_MS = 900;
/** Maximum length of `LastRun.unfinished`. */
const MAX_UNFINISHED = 1_000;

/** The record, stored as JSON. Times are Unix times, and a tick is identified by its time. */
interface LastRun {
  readonly v: 1;
  /** The lease of the running tick. `token` identifies the delivery that holds it. */
  readonly lease?:
    | { readonly token: string; readonly sinceMs: number; readonly untilMs: number }
    | undefined;
  /** The tick that took the last lease, if that was a _rerun_: the tick had started before. */
  readonly rerunOf?: number | undefined;
  /** When the last run ended. A run that failed because a dependency was down does not count. */
  readonly endedAtMs: number;
  /**
   * Ticks that started but have not succeeded. Their retries, redeliveries and redrives are not
   * skipped.
   */
  readonly unfinished: readonly number[];
}

const NEVER_RAN: LastRun = { v: 1, endedAtMs: 0, unfinished: [] };

type Run = NonNullable<ActiveDelivery["run"]>;

/** Takes, renews and releases the leases for the ticks that one client handles. */
export class OverlapGuard {
  readonly #calls: ScheduleCalls;
  readonly #host: CompanionHost;
  readonly #names: Names;
  readonly #nextId: () => string;
  readonly #leaseTokens: WeakMap<ActiveDelivery, string> = new WeakMap();

  constructor(calls: ScheduleCalls, host: CompanionHost, names: Names, nextId: () => string) {
    this.#calls = calls;
    this.#host = host;
    this.#names = names;
    this.#nextId = nextId;
  }

  /**
   * Calls `handle` while holding the schedule's lease, or returns `SKIPPED` without calling it.
   *
   * @throws {ClaimedError} if the tick must wait for another tick to finish.
   * @throws {DependencyError} while the store is down.
   */
  async run(
    active: ActiveDelivery,
    tick: Tick,
    handle: () => Promise<void>,
  ): Promise<void | typeof SKIPPED> {
    const [run, { queue }] = [active.run!, active.delivery];
    const group = this.#host.transport.forCompanion?.copyFor?.(queue) ?? "";
    const id = `${this.#names.runs} ${tick.name}\n${hashOf(`${queue}\n${group}`)}\n`;
    // An earlier try may have taken the lease although the store's reply was lost. Reusing the
    // token lets this delivery recognize that lease as its own.
    const token = this.#leaseTokens.get(active) ?? this.#nextId();
    this.#leaseTokens.set(active, token);
    const runEnded = new AbortController();
    const acquisition = this.#acquireLease(id, token, tick, active, runEnded.signal);
    if (!await this.#waitForStore(run, acquisition)) {
      runEnded.abort(null);
      throw new DependencyError(
        `Cannot start a run of the schedule '${tick.name}': the companion's store did not respond`,
      );
    }
    if (!await acquisition) return SKIPPED;
    this.#leaseTokens.delete(active);
    const renewalLoop = this.#keepRenewing(id, token, run, runEnded.signal);
    const [result] = await Promise.allSettled([callAsPromise(handle)]);
    runEnded.abort(null);
    const hasSucceeded = result.status === "fulfilled" && run.reason === undefined;
    const endedAtMs = Math.floor(this.#host.clock.now());
    // An outage of a dependency fails every new tick in the same way. If those ticks stayed in
    // `unfinished`, none could be skipped, and they would all run after the outage.
    const failedByOutage = result.status === "rejected" &&
      codeOf(toDependencyError(result.reason)) === "dependency";
    const releaseLease = (record: LastRun): LastRun => {
      const isOurs = record.lease?.token === token;
      const shouldForget = hasSucceeded ||
        (failedByOutage && isOurs && record.rerunOf === undefined);
      return {
        ...record,
        lease: isOurs ? undefined : record.lease,
        endedAtMs: failedByOutage ? record.endedAtMs : Math.max(record.endedAtMs, endedAtMs),
        unfinished: record.unfinished.filter((atMs) => !shouldForget || atMs !== tick.atMs),
      };
    };
    const releasing = renewalLoop.then(() => this.#update(id, releaseLease));
    void releasing.catch(() => this.#retryRelease(id, releaseLease));
    await this.#waitForStore(run, releasing);
    if (result.status === "rejected") throw result.reason;
  }

  /**
   * Returns true if `storeCall` settles within half of the time left before the handler's timeout.
   * The limit keeps an unresponsive store from causing that timeout.
   */
  #waitForStore({ leftMs }: Run, storeCall: Promise<unknown>): Promise<boolean> {
    return sleep(this.#host.clock, Math.max(0, leftMs) / 2, storeCall);
  }

  /** Retries a failed release until the lease has expired, as the lease makes other ticks skip. */
  async #retryRelease(id: string, releaseLease: (record: LastRun) => LastRun): Promise<void> {
    const { clock, closing } = this.#host;
    for (const untilMs = clock.elapsed() + LEASE_MS; clock.elapsed() < untilMs;) {
      await sleep(clock, RELEASE_RETRY_MS, closing);
      if (closing.aborted || await this.#update(id, releaseLease).catch(() => false)) return;
    }
  }

  /** Takes the lease. Returns false if the tick is skipped, and rejects if it must wait. */
  #acquireLease(
    id: string,
    token: string,
    { name, atMs, overlap }: Tick,
    active: ActiveDelivery,
    runEnded: AbortSignal,
  ): Promise<boolean> {
    const { attempt } = active.eventFields();
    return this.#update(id, (record, nowMs) => {
      if (runEnded.aborted) return undefined;
      const { lease, endedAtMs, unfinished } = record;
      // When the lease of a rerun expires, that tick has been interrupted twice. Other ticks then
      // treat the lease as taken for one more period, so that new ticks cannot starve the rerun.
      const graceMs = (record.rerunOf ?? atMs) === atMs ? 0 : LEASE_MS;
      const isTaken = lease !== undefined && lease.token !== token &&
        lease.untilMs + graceMs > nowMs;
      const maySkip = overlap === "skip" && attempt === 1 && !unfinished.includes(atMs);
      if (maySkip && (isTaken || atMs < endedAtMs)) return undefined;
      if (isTaken) throw deferralError(name, nowMs - lease.sinceMs, lease.untilMs - nowMs);
      return {
        ...record,
        lease: { token, sinceMs: nowMs, untilMs: nowMs + LEASE_MS },
        rerunOf: unfinished.includes(atMs) ? atMs : undefined,
        unfinished: [...new Set([...unfinished, atMs])].slice(-MAX_UNFINISHED),
      };
    });
  }

  /**
   * Renews the lease until the run finishes or is aborted, so a handler that has timed out keeps
   * the lease only until it expires. Aborts the run if another tick has taken the lease, but not if
   * the store fails.
   */
  async #keepRenewing(
    id: string,
    token: string,
    run: Run,
    runEnded: AbortSignal,
  ): Promise<void> {
    const { signal, end } = combineSignals([runEnded, run.signal()]);
    while (true) {
      await sleep(this.#host.clock, RENEW_INTERVAL_MS, signal);
      if (signal.aborted) return end();
      const mayContinue = await this.#update(id, (record, nowMs) => {
        // Recreate a missing lease, because the store may have lost its data.
        const { lease = { token, sinceMs: nowMs } } = record;
        return lease.token === token
          ? { ...record, lease: { ...lease, untilMs: nowMs + LEASE_MS } }
          : undefined;
      }).catch(() => true);
      if (mayContinue) continue;
      run.abort(
        new BabelQueueError("lease_lost", "Lost the lease of the schedule: another tick runs"),
      );
    }
  }

  /** Applies `edit` in a compare-and-swap loop. Returns false if `edit` returns undefined. */
  async #update(
    id: string,
    edit: (record: LastRun, nowMs: number) => LastRun | undefined,
  ): Promise<boolean> {
    const queue = this.#names.runs;
    while (true) {
      const stored = await this.#calls.read(id).catch(throwAsOutage);
      const record = stored &&
        orUndefined(() => JSON.parse(new TextDecoder().decode(stored.data)) as LastRun);
      const next = edit(record?.v === 1 ? record : NEVER_RAN, Math.floor(this.#host.clock.now()));
      if (next === undefined) return false;
      const data = new TextEncoder().encode(JSON.stringify(next));
      const timers = [{ id, version: this.#nextId(), queue, dueAtMs: 0, data }];
      if (await this.#calls.swap({ expected: stored ?? null, timers }, true).catch(throwAsOutage)) {
        return true;
      }
    }
  }
}

/** Defers a tick. The jitter keeps it from always coming back just after a new tick has started. */
function deferralError(name: string, otherRunAgeMs: number, leftMs: number): Error {
  const waitMs = Math.min(LEASE_MS, Math.max(MIN_DEFERRAL_MS, otherRunAgeMs / 10));
  const jitter = (1 + systemRandom()) / 2;
  const reason = `another run of the schedule '${name}' is in progress`;
  return new ClaimedError(Math.ceil(waitMs * jitter), reason, { leaseMs: LEASE_MS, leftMs });
}

function throwAsOutage(cause: unknown): never {
  throw new DependencyError(messageOf(cause), { cause });
}
