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

interface Lookup {
  /** The highest ledger that the lookup covers. */
  readonly ledger: number;
  /**
   * Until when the lookup may be reused, by `Clock.elapsed`. `Infinity` while it is pending, and
   * `-Infinity` once it has succeeded and its result is stored in `Partitions`.
   */
  reusableUntilMs: number;
  /** Resolves when the lookup succeeds, fails or times out. */
  readonly done: Promise<unknown>;
}

/** The partitions of a topic, as one producer or consumer knows them. */
export class Partitions {
  readonly #fetchCount: () => Promise<number>;
  readonly #clock: Clock;
  /** The latest partition count. `Infinity`, which accepts every partition, if it is unknown. */
  #latestCount = Infinity;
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
    return this.#latestCount < this.#highestCount;
  }

  /**
   * Returns undefined if the partition is already known to belong to the topic. Otherwise returns a
   * promise of whether it does, which never rejects. If the lookup fails, the result is true. If it
   * times out, the last known count decides.
   */
  verify(partition: number, ledger: number): Promise<boolean> | undefined {
    if (ledger <= this.#verifiedLedger && partition < this.#latestCount) return undefined;
    let lookup = this.#latestLookup;
    // Reuse the latest lookup unless it has expired, or does not cover this ledger. While the
    // broker is silent, a new ledger alone starts no further lookup.
    if (
      lookup === undefined || this.#clock.elapsed() >= lookup.reusableUntilMs ||
      (ledger > lookup.ledger && !this.#isBrokerSilent)
    ) {
      lookup = this.#startLookup(Math.max(ledger, this.#verifiedLedger));
      this.#latestLookup = lookup;
    }
    const done = this.#isBrokerSilent ? Promise.resolve() : lookup.done;
    return done.then(() => partition < this.#latestCount);
  }

  #startLookup(ledger: number): Lookup {
    const resultRecorded = this.#fetchCount().then((count) => {
      this.#isBrokerSilent = false;
      this.#latestCount = count;
      this.#highestCount = Math.max(this.#highestCount, count);
      this.trust(ledger);
      lookup.reusableUntilMs = -Infinity;
    }, (error) => {
      // Forget the count, because the topic may have grown since the last answer.
      this.#latestCount = Infinity;
      // Without access to the admin API, retrying for this ledger cannot help.
      if (isUnsupported(error)) this.trust(ledger);
      lookup.reusableUntilMs = this.#clock.elapsed() + RETRY_AFTER_MS;
    });
    const done = sleep(this.#clock, LOOKUP_TIMEOUT_MS, resultRecorded).then((hasSettledInTime) => {
      if (!hasSettledInTime && lookup === this.#latestLookup) this.#isBrokerSilent = true;
    });
    const lookup: Lookup = { ledger, reusableUntilMs: Infinity, done };
    return lookup;
  }
}
