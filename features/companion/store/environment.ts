/**
 * Warns about two deployment mistakes: a companion store that two different brokers share, and a
 * local clock that differs from the store's clock.
 *
 * To detect sharing, each client that stores or releases timers writes its broker's location to the
 * store's list of workers, as a special row that expires after a day. It then compares those rows.
 *
 * A store distinguishes queues by broker type and queue prefix, but not by server, virtual host or
 * account. The check compares hosts, so two hostnames for one broker also trigger it. With a user's
 * own broker client or at the edge, the host is unknown, so there is no warning.
 *
 * @module
 */

import { Once } from "../../../core/once.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { withTimeout } from "../../../internal/util/timeouts.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Finding } from "../../../transports/kit/transport.ts";
import { hashOf } from "./hash.ts";
import { type CompanionStore, KEPT_MS } from "./store.ts";
import { CALL_TIMEOUT_MS } from "./store_calls.ts";

const CHECK_INTERVAL_MS = 600_000;
/** The largest difference between the clocks that counts as harmless. */
const MAX_SKEW_MS = 5_000;

/** The settings that distinguish two brokers on one host. A group, layout or prefix does not. */
const ID_SETTINGS: readonly string[] = ["database", "master", "vhost", "region", "account"];

/** The stored location. Code that lists workers skips it, because the format `v` is not 1. */
interface LocationRow {
  readonly v: "location";
  readonly scope: string;
  readonly hosts: readonly string[];
  readonly settings: Readonly<Record<string, string>>;
}

type Fault = Finding & { readonly check: "companionShared" | "companionClock" };

/**
 * Runs the checks for one client. They call the store directly, because the usual wrapper,
 * `StoreCalls`, would treat a store that merely refuses a check as being down.
 */
export class DeploymentChecks {
  readonly #store: CompanionStore;
  readonly #host: CompanionHost;
  readonly #scope: string;
  readonly #warnedCodes: Once = new Once();
  readonly #closed: AbortController = new AbortController();
  #nextCheckAtMs = -Infinity;
  /** The latest background check. It never rejects. */
  checking: Promise<void> = Promise.resolve();

  constructor(store: CompanionStore, host: CompanionHost, scope: string) {
    this.#store = store;
    this.#host = host;
    this.#scope = scope;
  }

  /**
   * Called after the client has stored or claimed timers. Starts a background check if one is due.
   * Each fault is reported once.
   */
  used(): void {
    const [{ clock }, { signal }] = [this.#host, this.#closed];
    if (clock.elapsed() < this.#nextCheckAtMs || signal.aborted) return;
    this.#nextCheckAtMs = clock.elapsed() + CHECK_INTERVAL_MS;
    // Ignore a failure: other calls report an outage, and the `doctor` command reports a refusal.
    this.checking = withTimeout(CALL_TIMEOUT_MS, clock, signal, (timeout) => this.#check(timeout))
      .catch(() => {});
  }

  /** Returns the current faults, without writing to the store. */
  async diagnose(signal: AbortSignal): Promise<Fault[]> {
    return [...await this.#detectSharing(signal), ...await this.#detectSkew(signal)];
  }

  /** Aborts the running check and prevents new ones, because a check would reconnect the store. */
  close(): void {
    this.#closed.abort();
  }

  async #check(signal: AbortSignal): Promise<void> {
    const { clock, transport, emit } = this.#host;
    const location = transport.forTools?.location();
    if (location !== undefined) {
      const settings = Object.entries(location.settings).filter(([name]) =>
        ID_SETTINGS.includes(name)
      );
      const ownLocation: LocationRow = {
        v: "location",
        scope: this.#scope,
        hosts: location.host?.split(",") ?? [],
        settings: Object.fromEntries(settings),
      };
      const [row, nowMs] = [JSON.stringify(ownLocation), Math.floor(clock.now())];
      // A report lets the store delete rows that had expired by `nowMs`. Backdate that time by a
      // day, because the rows of dead workers must stay.
      const times = { nowMs: nowMs - KEPT_MS, untilMs: nowMs + KEPT_MS };
      const report = { id: hashOf(row), row, ...times, counts: [] };
      await this.#store.report(report, signal);
    }
    for (const { check: code, message, cure } of await this.diagnose(signal)) {
      if (!this.#warnedCodes.first(code)) continue;
      emit({ level: "warn", type: "warning", code, message: `${message} ${cure}` });
    }
  }

  async #detectSharing(signal: AbortSignal): Promise<Fault[]> {
    signal.throwIfAborted();
    // Ask for rows that are still valid in ten minutes, which leaves out the rows of real workers.
    const rows = await this.#store.workers(
      Math.floor(this.#host.clock.now()) + CHECK_INTERVAL_MS,
      signal,
    );
    const locations = rows.flatMap((row) => orUndefined(() => JSON.parse(row) as LocationRow) ?? [])
      .filter(({ v, scope }) => v === "location" && scope === this.#scope);
    const names = locations.filter((row) => locations.some((other) => locationsDiffer(row, other)))
      .map(({ hosts, settings }) => [...hosts, ...Object.entries(settings).flat()].join(" "));
    return names.length === 0 ? [] : [{
      level: "warning",
      check: "companionShared",
      message: "In the last day, the companion's store was used with the broker addresses " +
        `'${names.sort().join("' and '")}'. If these are different brokers, their workers share ` +
        "each other's timers (delayed messages) and pauses.",
      cure: "If they are different brokers, give each broker's companion its own 'keyPrefix' or " +
        "'table'. If they are the same broker, use the same address everywhere.",
    }];
  }

  async #detectSkew(signal: AbortSignal): Promise<Fault[]> {
    signal.throwIfAborted();
    const { clock } = this.#host;
    const startedAtMs = clock.now();
    // On an older Redis, a restricted user cannot read the time. Assume no skew in that case.
    const storeMs = await this.#store.now?.(signal).catch(() => undefined) ?? startedAtMs;
    // The call's latency is not skew, so measure only how far the store's time is outside the call.
    const skewMs = Math.max(storeMs - clock.now(), startedAtMs - storeMs);
    const side = storeMs < startedAtMs ? "ahead of" : "behind";
    return skewMs <= MAX_SKEW_MS ? [] : [{
      level: "warning",
      check: "companionClock",
      message: `This machine's clock is ${Math.round(skewMs / 1_000)} s ${side} the clock of ` +
        "the companion's store, so timers may fire early or late.",
      cure: "Synchronise the clocks, for instance with NTP.",
    }];
  }
}

/** Overlapping host lists mean the same cluster. A value that only one row has is ignored. */
function locationsDiffer(a: LocationRow, b: LocationRow): boolean {
  const hasHosts = a.hosts.length > 0 && b.hosts.length > 0;
  return (hasHosts && !a.hosts.some((host) => b.hosts.includes(host))) ||
    Object.entries(a.settings).some(([name, value]) => value !== (b.settings[name] ?? value));
}
