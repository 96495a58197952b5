/**
 * Runs the ticks of a schedule with `overlap: "skip"` one at a time, in all workers. The store has a record of the
 * last run for each such schedule and group of consumers, kept as a timer of a queue that no worker serves.
 *
 * @module
 */

import { systemRandom } from "../../../core/clock.ts";
import { BabelQueueError, DependencyError } from "../../../core/errors.ts";
import { codeOf, messageOf, orUndefined } from "../../../core/thrown.ts";
import type { Tick } from "../../../internal/util/tick_meta.ts";
import { firstOf, promiseOf, sleep } from "../../../internal/util/time_outs.ts";
import { ClaimedError } from "../../../runtime/delivery/claimed_error.ts";
import {
  type CompanionHost,
  type CompanionLink,
  SKIPPED,
} from "../../../runtime/delivery/companion_link.ts";
import { forWorker } from "../../../runtime/delivery/outage.ts";
import { hashOf } from "../store/hash.ts";
import type { Names } from "../store/names.ts";
import type { SharedCalls } from "../ticks/shared_calls.ts";

/** A killed worker blocks its schedule for this long at most. All times are milliseconds. */
const LEASE_MS = 30_000;
const RENEW_MS = 5_000;
const BACK_OFF_MS = 1_000;
/** A tick that waits comes again after a tenth of the other run's time so far, and at least after about this. */
const MIN_WAIT_MS = 900;
/** The most ticks that a record remembers as unfinished. */
const MAX_UNFINISHED = 1_000;

/** The JSON of a record. Times are Unix milliseconds. */
interface LastRun {
  readonly v: 1;
  /** The lease of the tick that runs. */
  readonly lease?:
    | { readonly token: string; readonly sinceMs: number; readonly untilMs: number }
    | undefined;
  /** The time of the tick that took the last lease, if that tick had started before. */
  readonly rerunOf?: number | undefined;
  readonly endedAtMs: number;
  /** The times of the ticks that have started and not succeeded. Their retry, redelivery or redrive is not skipped. */
  readonly unfinished: readonly number[];
}

const NEVER_RAN: LastRun = { v: 1, endedAtMs: 0, unfinished: [] };

type Active = Parameters<CompanionLink["run"]>[0];
type Run = NonNullable<Active["run"]>;

/** The runs of one client. */
export class LastRuns {
  readonly #calls: SharedCalls;
  readonly #host: CompanionHost;
  readonly #names: Names;
  readonly #nextId: () => string;
  readonly #tokens: WeakMap<Active, string> = new WeakMap();

  constructor(calls: SharedCalls, host: CompanionHost, names: Names, nextId: () => string) {
    this.#calls = calls;
    this.#host = host;
    this.#names = names;
    this.#nextId = nextId;
  }

  /**
   * Runs a tick under the lease of its schedule, or skips it.
   *
   * @throws {ClaimedError} when it must wait for another tick.
   * @throws {DependencyError} while the store is down.
   */
  async run(
    active: Active,
    tick: Tick,
    handle: () => Promise<void>,
  ): Promise<void | typeof SKIPPED> {
    const [run, { queue }] = [active.run!, active.delivery];
    const group = this.#host.transport.forCompanion?.copyFor?.(queue) ?? "";
    const id = `${this.#names.runs} ${tick.name}\n${hashOf(`${queue}\n${group}`)}\n`;
    // A write whose answer was lost may have made the lease, and this delivery then finds its own.
    const token = this.#tokens.get(active) ?? this.#nextId();
    this.#tokens.set(active, token);
    const ended = new AbortController();
    const beginning = this.#begin(id, token, tick, active, ended.signal);
    if (!await this.#comesInTime(run, beginning)) {
      ended.abort(null);
      throw new DependencyError(
        `Cannot start the tick of '${tick.name}': the companion's store does not answer`,
      );
    }
    if (!await beginning) return SKIPPED;
    this.#tokens.delete(active);
    const renewing = this.#renew(id, token, run, ended.signal);
    const [result] = await Promise.allSettled([promiseOf(handle)]);
    ended.abort(null);
    const isDone = result.status === "fulfilled" && run.reason === undefined;
    const endedAtMs = Math.floor(this.#host.clock.now());
    // An outage stops each new tick in the same way. If they counted as started, they would all run after it.
    const metOutage = result.status === "rejected" &&
      codeOf(forWorker(result.reason)) === "dependency";
    const end = (last: LastRun): LastRun => {
      const isOurs = last.lease?.token === token;
      const isOver = isDone || (metOutage && isOurs && last.rerunOf === undefined);
      return {
        ...last,
        lease: isOurs ? undefined : last.lease,
        endedAtMs: metOutage ? last.endedAtMs : Math.max(last.endedAtMs, endedAtMs),
        unfinished: last.unfinished.filter((atMs) => !isOver || atMs !== tick.atMs),
      };
    };
    const ending = renewing.then(() => this.#change(id, end));
    void ending.catch(() => this.#endLater(id, end));
    await this.#comesInTime(run, ending);
    if (result.status === "rejected") throw result.reason;
  }

  /** Waits for half of the time that the handler has left, so that a silent store is no timeout of the handler. */
  #comesInTime({ leftMs }: Run, answer: Promise<unknown>): Promise<boolean> {
    return sleep(this.#host.clock, Math.max(0, leftMs) / 2, answer);
  }

  /** Ticks are skipped while the lease stands, so this tries until it has expired by itself. */
  async #endLater(id: string, end: (last: LastRun) => LastRun): Promise<void> {
    const { clock, closing } = this.#host;
    for (const untilMs = clock.elapsed() + LEASE_MS; clock.elapsed() < untilMs;) {
      await sleep(clock, BACK_OFF_MS, closing);
      if (closing.aborted || await this.#change(id, end).catch(() => false)) return;
    }
  }

  /** Takes the lease. Returns false for a tick that is skipped. */
  #begin(
    id: string,
    token: string,
    { name, atMs, overlap }: Tick,
    active: Active,
    ended: AbortSignal,
  ): Promise<boolean> {
    const { attempt } = active.eventFields();
    return this.#change(id, (last, nowMs) => {
      if (ended.aborted) return undefined;
      const { lease, endedAtMs, unfinished } = last;
      // A tick that was interrupted twice goes first when its old lease ends, so that new ones cannot starve it.
      const graceMs = (last.rerunOf ?? atMs) === atMs ? 0 : LEASE_MS;
      const isTaken = lease !== undefined && lease.token !== token &&
        lease.untilMs + graceMs > nowMs;
      const maySkip = overlap === "skip" && attempt === 1 && !unfinished.includes(atMs);
      if (maySkip && (isTaken || atMs < endedAtMs)) return undefined;
      if (isTaken) throw deferral(name, nowMs - lease.sinceMs, lease.untilMs - nowMs);
      return {
        ...last,
        lease: { token, sinceMs: nowMs, untilMs: nowMs + LEASE_MS },
        rerunOf: unfinished.includes(atMs) ? atMs : undefined,
        unfinished: [...new Set([...unfinished, atMs])].slice(-MAX_UNFINISHED),
      };
    });
  }

  /** A handler that was abandoned, as at its timeout, keeps the lease only until that expires. */
  async #renew(
    id: string,
    token: string,
    run: Run,
    ended: AbortSignal,
  ): Promise<void> {
    const { signal, end } = firstOf([ended, run.signal()]);
    while (true) {
      await sleep(this.#host.clock, RENEW_MS, signal);
      if (signal.aborted) return end();
      const isOurs = await this.#change(id, (last, nowMs) => {
        // The store may have lost its data.
        const { lease = { token, sinceMs: nowMs } } = last;
        return lease.token === token
          ? { ...last, lease: { ...lease, untilMs: nowMs + LEASE_MS } }
          : undefined;
      }).catch(() => true);
      if (isOurs) continue;
      run.abort(
        new BabelQueueError("lease_lost", "Lost the lease of the schedule: another tick runs"),
      );
    }
  }

  /** Edits a record until no other worker comes between. Returns false when `edit` gives none. */
  async #change(
    id: string,
    edit: (last: LastRun, nowMs: number) => LastRun | undefined,
  ): Promise<boolean> {
    const queue = this.#names.runs;
    while (true) {
      const found = await this.#calls.read(queue, id).catch(storeFailed);
      const last = found &&
        orUndefined(() => JSON.parse(new TextDecoder().decode(found.data)) as LastRun);
      const next = edit(last?.v === 1 ? last : NEVER_RAN, Math.floor(this.#host.clock.now()));
      if (next === undefined) return false;
      const data = new TextEncoder().encode(JSON.stringify(next));
      const timers = [{ id, version: this.#nextId(), queue, dueAtMs: 0, data }];
      if (await this.#calls.swap({ expected: found ?? null, timers }, true).catch(storeFailed)) {
        return true;
      }
    }
  }
}

/** The jitter keeps a waiting tick from always coming just after a new one. */
function deferral(name: string, hasRunMs: number, leftMs: number): Error {
  const waitMs = Math.min(LEASE_MS, Math.max(MIN_WAIT_MS, hasRunMs / 10));
  const jitter = (1 + systemRandom()) / 2;
  const why = `another tick of '${name}' runs`;
  return new ClaimedError(Math.ceil(waitMs * jitter), why, { leaseMs: LEASE_MS, leftMs });
}

function storeFailed(cause: unknown): never {
  throw new DependencyError(messageOf(cause), { cause });
}
