/**
 * Simulates a store for shared rate limits, with latency and faults. Also checks that message
 * starts obey every limit, shared or not. A _grant_ is the store's permission for one start.
 *
 * @module
 */

import type {
  RateLimitGrant,
  RateLimitRequest,
  RateLimitStore,
} from "../../../runtime/api/rate_limit_store.ts";
import type { Host, Simulation } from "../simulated_broker.ts";
import { keyOf } from "./plan.ts";

/** A worker ignores a store's reply that takes longer than this. */
const STORE_TIMEOUT_MS = 5_000;

/** Tracks the grants and the starts of all processes in one simulated run. */
export class Limits {
  /** The times of recent grants and starts, per limit, and per key if the limit has keys. */
  readonly #grantTimesMs: Map<string, number[]> = new Map();
  readonly #startTimesMs: Map<string, number[]> = new Map();
  /** The number of grants received but not yet used, per process and limit. */
  readonly #unusedGrants: Map<string, number> = new Map();
  readonly #pausedUntilMs: Map<string, number> = new Map();
  /** The longest time that any store call so far may have kept its caller waiting. */
  #longestWaitMs = 0;

  /** Returns one process's connection to the store. */
  storeOf(host: Host): RateLimitStore {
    return {
      take: (name, request) =>
        this.#call(host, `take(${name}, ${request.count})`, () => this.#take(host, name, request)),
      pause: (name, forMs) =>
        this.#call(host, `pause(${name}, ${forMs})`, () => {
          const untilMs = host.simulated.time.nowMs + forMs;
          this.#pausedUntilMs.set(name, Math.max(untilMs, this.#pausedUntilMs.get(name) ?? 0));
        }),
    };
  }

  /** Records that a message starts, and checks the start against each limit. */
  starts(host: Host, serial: number): void {
    const { plan: { flow, lagMs }, time, log } = host.simulated;
    const key = keyOf(flow!, serial);
    for (const { name: limit, max, perMs, byKey, shared } of flow!.limits) {
      if (byKey && key === undefined) continue;
      const name = `${limit}/${perMs}${byKey ? `/${key}` : ""}`;
      const localName = `${host.name} ${name}`;
      if (shared && !this.#adjustUnused(localName, -1)) {
        log.violation("a start has a grant of the store", localName);
      }
      // A start may lag behind its grant until the stores of all limits have replied.
      const maxLagMs = shared
        ? flow!.limits.length * (this.#longestWaitMs + lagMs) + time.blockedMs
        : 0;
      const starts = pruneTimes(
        this.#startTimesMs,
        shared ? name : localName,
        time.nowMs - perMs + maxLagMs,
      );
      if (starts.push(time.nowMs) > max && maxLagMs < perMs) {
        log.violation("starts ≤ rate limit", `${localName}: ${starts.length} of ${max}`);
      }
    }
  }

  /** Adds to a process's unused grants. Returns false if it has used more than it received. */
  #adjustUnused(localName: string, change: number): boolean {
    const unused = (this.#unusedGrants.get(localName) ?? 0) + change;
    this.#unusedGrants.set(localName, unused);
    return unused >= 0;
  }

  #take(host: Host, name: string, { count, max, perMs }: RateLimitRequest): RateLimitGrant {
    const { nowMs } = host.simulated.time;
    const pauseLeftMs = (this.#pausedUntilMs.get(name) ?? 0) - nowMs;
    if (pauseLeftMs > 0) return { taken: 0, left: 0, waitMs: pauseLeftMs };
    const grants = pruneTimes(this.#grantTimesMs, name, nowMs - perMs);
    const taken = Math.min(count, max - grants.length);
    grants.push(...Array.from({ length: taken }, () => nowMs));
    this.#adjustUnused(`${host.name} ${name}`, taken);
    const left = max - grants.length;
    return { taken, left, waitMs: left > 0 ? 0 : grants[0]! + perMs - nowMs };
  }

  #call<T>(host: Host, description: string, effect: () => T): Promise<T> {
    const { faults, time, log, chance } = host.simulated;
    log.step(host.name, `calls store.${description}`);
    if (host.closed) log.violation("nothing after close", `${host.name}: store.${description}`);
    if (faults.strikes("store throws")) throw new Error("no connection to the store");
    if (faults.strikes("store hangs")) return new Promise(() => {});
    const shouldReject = faults.strikes("store rejects");
    const extraDelayMs = faults.strikes("store late") ? chance.pick([100, 2_000, 8_000]) : 0;
    const requestMs = drawLatencyMs(host.simulated);
    const replyMs = drawLatencyMs(host.simulated) + extraDelayMs;
    // A caller may wait for the calls of up to four handler slots and then its own: five in all.
    this.#longestWaitMs = Math.max(
      this.#longestWaitMs,
      5 * Math.min(requestMs + replyMs, STORE_TIMEOUT_MS),
    );
    return new Promise((resolve, reject) => {
      time.schedule(requestMs, () => {
        const answer = effect();
        time.schedule(replyMs, () => {
          if (!host.alive) return;
          log.step(
            host.name,
            `gets store.${description}: ${shouldReject ? "an error" : JSON.stringify(answer)}`,
          );
          if (shouldReject) reject(new Error("the store failed"));
          else resolve(answer);
        });
      });
    });
  }
}

function drawLatencyMs({ chance, plan, faults }: Simulation): number {
  return faults.healed ? 0 : chance.between(0, plan.flow!.storeLatencyMs);
}

/** Drops the times up to `sinceMs`. Returns the stored list itself, so the caller can add to it. */
function pruneTimes(times: Map<string, number[]>, name: string, sinceMs: number): number[] {
  const recent = times.get(name)?.filter((atMs) => atMs > sinceMs) ?? [];
  times.set(name, recent);
  return recent;
}
