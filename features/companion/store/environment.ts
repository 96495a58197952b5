/**
 * Notices a store that two brokers share, and a clock that differs from the store's.
 *
 * A client that stores or releases timers notes its broker in a row among those of the workers, which lasts a day.
 *
 * @module
 */

import { Once } from "../../../core/once.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { withTimeout } from "../../../internal/util/time_outs.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Finding } from "../../../transports/kit/transport.ts";
import { hashOf } from "./hash.ts";
import { type CompanionStore, KEPT_MS } from "./store.ts";
import { CALL_TIMEOUT_MS } from "./store_calls.ts";

/** The time between two checks, and the largest harmless difference of clocks, in milliseconds. */
const INTERVAL_MS = 600_000;
const MAX_SKEW_MS = 5_000;

/** The settings that tell two brokers on one host apart. A group, a layout or a prefix does not. */
const TELLING: readonly string[] = ["database", "master", "vhost", "region", "account"];

/** The stored row. Readers of workers skip it, because its `v` is not 1. */
interface LocationRow {
  readonly v: "location";
  readonly scope: string;
  readonly hosts: readonly string[];
  readonly settings: Readonly<Record<string, string>>;
}

type Fault = Finding & { readonly check: "companionShared" | "companionClock" };

/** The checks of one client. A store that refuses them is not down, so they do not go through `StoreCalls`. */
export class Environment {
  readonly #store: CompanionStore;
  readonly #host: CompanionHost;
  readonly #scope: string;
  readonly #warned: Once = new Once();
  readonly #closed: AbortController = new AbortController();
  #nextAtMs = -Infinity;
  /** The check under way. It never rejects. */
  checking: Promise<void> = Promise.resolve();

  constructor(store: CompanionStore, host: CompanionHost, scope: string) {
    this.#store = store;
    this.#host = host;
    this.#scope = scope;
  }

  /** Notes that this client uses timers, and from time to time checks in the background. Each fault warns once. */
  used(): void {
    const [{ clock }, { signal }] = [this.#host, this.#closed];
    if (clock.elapsed() < this.#nextAtMs || signal.aborted) return;
    this.#nextAtMs = clock.elapsed() + INTERVAL_MS;
    // The other calls report an outage, and `doctor` reports a refusal.
    this.checking = withTimeout(CALL_TIMEOUT_MS, clock, signal, (over) => this.#check(over))
      .catch(() => {});
  }

  /** Returns the faults, and changes nothing. */
  async diagnose(signal: AbortSignal): Promise<Fault[]> {
    return [...await this.#sharing(signal), ...await this.#skew(signal)];
  }

  /** Ends a check, which would connect the store again. */
  close(): void {
    this.#closed.abort();
  }

  async #check(signal: AbortSignal): Promise<void> {
    const { clock, transport, emit } = this.#host;
    const location = transport.forTools?.location();
    if (location !== undefined) {
      const settings = Object.entries(location.settings).filter(([name]) => TELLING.includes(name));
      const own: LocationRow = {
        v: "location",
        scope: this.#scope,
        hosts: location.host?.split(",") ?? [],
        settings: Object.fromEntries(settings),
      };
      const [row, nowMs] = [JSON.stringify(own), Math.floor(clock.now())];
      // The store forgets the rows that had expired at the report's time, and those of dead workers must stay.
      const times = { nowMs: nowMs - KEPT_MS, untilMs: nowMs + KEPT_MS };
      const report = { id: hashOf(row), row, ...times, counts: [] };
      await this.#store.report(report, signal);
    }
    for (const { check: code, message, cure } of await this.diagnose(signal)) {
      if (!this.#warned.first(code)) continue;
      emit({ level: "warn", type: "warning", code, message: `${message} ${cure}` });
    }
  }

  async #sharing(signal: AbortSignal): Promise<Fault[]> {
    signal.throwIfAborted();
    // The rows of workers end before this time, so they are not read.
    const rows = await this.#store.workers(
      Math.floor(this.#host.clock.now()) + INTERVAL_MS,
      signal,
    );
    const all = rows.flatMap((row) => orUndefined(() => JSON.parse(row) as LocationRow) ?? [])
      .filter(({ v, scope }) => v === "location" && scope === this.#scope);
    const names = all.filter((one) => all.some((other) => differ(one, other)))
      .map(({ hosts, settings }) => [...hosts, ...Object.entries(settings).flat()].join(" "));
    return names.length === 0 ? [] : [{
      level: "warning",
      check: "companionShared",
      message:
        `The companion's store was used with '${names.sort().join("' and '")}' in the last day. ` +
        "If these are different brokers, each gets timers and pauses of the other.",
      cure: "Give each broker its own 'keyPrefix' or 'table', or use one name for the same broker.",
    }];
  }

  async #skew(signal: AbortSignal): Promise<Fault[]> {
    signal.throwIfAborted();
    const { clock } = this.#host;
    const askedMs = clock.now();
    // A restricted user of an older Redis cannot read the time.
    const storeMs = await this.#store.now?.(signal).catch(() => undefined) ?? askedMs;
    const skewMs = Math.max(storeMs - clock.now(), askedMs - storeMs);
    const side = storeMs < askedMs ? "ahead of" : "behind";
    return skewMs <= MAX_SKEW_MS ? [] : [{
      level: "warning",
      check: "companionClock",
      message: `The clock of this machine is ${Math.round(skewMs / 1_000)} s ${side} that of ` +
        "the companion's store, so timers can come early or late.",
      cure: "Synchronise the clocks, for instance with NTP.",
    }];
  }
}

/** Lists of hosts that overlap name one cluster. What one side does not know is no difference. */
function differ(one: LocationRow, other: LocationRow): boolean {
  const hasHosts = one.hosts.length > 0 && other.hosts.length > 0;
  return (hasHosts && !one.hosts.some((host) => other.hosts.includes(host))) ||
    Object.entries(one.settings).some(([name, value]) => value !== (other.settings[name] ?? value));
}
