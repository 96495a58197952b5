/**
 * Checks whether a partition still belongs to its topic, for the publisher and `PartitionWatch`.
 *
 * When a partitioned topic is deleted, both the native and the WebSocket client silently reconnect
 * to its partitions. The broker recreates them as standalone topics, which nobody reads. The only
 * sign is that message ids show a new _ledger_, Pulsar's segment of storage.
 *
 * So a message with a new ledger waits for a _lookup_ of the topic's partition count. Ledger ids
 * only increase, so one lookup _covers_ every ledger up to the highest one seen before it began.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import { isUnsupported } from "../errors.ts";

/** How long a message waits for a lookup. A late answer still applies to later messages. */
const LOOKUP_TIMEOUT_MS = 2_000;
/** After a failed lookup, the ledgers that it covers trigger no new lookup for this long. */
const RETRY_AFTER_MS = 10_000;

/** `failed` has the time, by `Clock.elapsed`, from which the lookup may be repeated. */
type LookupState =
  | { readonly kind: "pending" }
  | { readonly kind: "answered" }
  | { readonly kind: "failed"; readonly retryAtMs: number };

interface Lookup {
  /** The highest ledger that the lookup covers. */
  readonly ledger: number;
  state: LookupState;
  /** Resolves when the lookup succeeds, fails or times out. */
  readonly done: Promise<unknown>;
}

/** The partitions of a topic, as one producer or consumer knows them. */
export class Partitions {
  readonly #fetchCount: () => Promise<number>;
  readonly #clock: Clock;
  /** The latest partition count. Undefined before the first answer, and after a failed lookup. */
  #latestCount: number | undefined;
  /** Ledgers up to this id need no further lookup. */
  #verifiedLedger = -1;
  #highestCount = 0;
  #latestLookup: Lookup | undefined;
  /** True from a lookup's timeout until the next answer. Meanwhile, messages do not wait. */
  #isBrokerSilent = false;

  /** @param fetchCount Requests the topic's partition count from the broker. */
  constructor(fetchCount: () => Promise<number>, clock: Clock) {
    this.#fetchCount = fetchCount;
    this.#clock = clock;
  }

  /**
   * Marks all ledgers up to `ledger` as verified, for example because the client has just looked up
   * the partitions itself. Also starts the first lookup, if there has been none.
   */
  trust(ledger: number): void {
    this.#verifiedLedger = Math.max(this.#verifiedLedger, ledger);
    this.#latestLookup ??= this.#startLookup(ledger);
  }

  /** Returns true if a new lookup shows fewer partitions than an earlier one. Never rejects. */
  async haveShrunk(): Promise<boolean> {
    if (this.#highestCount > 0) await this.#startLookup(this.#verifiedLedger).done;
    return this.#latestCount !== undefined && this.#latestCount < this.#highestCount;
  }

  /**
   * Returns undefined if the partition is already known to belong to the topic. Otherwise returns a
   * promise of whether it does, which never rejects. If the lookup fails, the result is true. If it
   * times out, the last known count decides.
   */
  verify(partition: number, ledger: number): Promise<boolean> | undefined {
    if (ledger <= this.#verifiedLedger && this.#mayBelong(partition)) return undefined;
    let lookup = this.#latestLookup;
    if (lookup === undefined || !this.#mayReuse(lookup, ledger)) {
      lookup = this.#startLookup(Math.max(ledger, this.#verifiedLedger));
      this.#latestLookup = lookup;
    }
    const done = this.#isBrokerSilent ? Promise.resolve() : lookup.done;
    return done.then(() => this.#mayBelong(partition));
  }

  /** While the count is unknown, every partition is accepted. */
  #mayBelong(partition: number): boolean {
    return this.#latestCount === undefined || partition < this.#latestCount;
  }

  /** Returns true if a message with this ledger needs no newer lookup than `lookup`. */
  #mayReuse({ state, ledger: coveredLedger }: Lookup, ledger: number): boolean {
    // `verify` has already applied the answer, and it did not accept the message.
    if (state.kind === "answered") return false;
    if (state.kind === "failed" && this.#clock.elapsed() >= state.retryAtMs) return false;
    // While the broker is silent, a new ledger alone starts no further lookup.
    return ledger <= coveredLedger || this.#isBrokerSilent;
  }

  #startLookup(ledger: number): Lookup {
    const resultRecorded = this.#fetchCount().then((count) => {
      this.#isBrokerSilent = false;
      this.#latestCount = count;
      this.#highestCount = Math.max(this.#highestCount, count);
      this.trust(ledger);
      lookup.state = { kind: "answered" };
    }, (error) => {
      // Forget the count, because the topic may have grown since the last answer.
      this.#latestCount = undefined;
      // Without access to the admin API, retrying for this ledger cannot help.
      if (isUnsupported(error)) this.trust(ledger);
      lookup.state = { kind: "failed", retryAtMs: this.#clock.elapsed() + RETRY_AFTER_MS };
    });
    const done = sleep(this.#clock, LOOKUP_TIMEOUT_MS, resultRecorded).then((hasSettledInTime) => {
      if (!hasSettledInTime && lookup === this.#latestLookup) this.#isBrokerSilent = true;
    });
    const lookup: Lookup = { ledger, state: { kind: "pending" }, done };
    return lookup;
  }
}
