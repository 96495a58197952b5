/**
 * Tells whether a partition still belongs to its topic.
 *
 * When a partitioned topic is deleted, both clients reconnect to its partitions without a word, and the broker
 * creates them again as topics of their own, which nobody reads. The only sign is a new ledger. The ids of ledgers
 * rise, so one look at the number of partitions covers every ledger up to the last one that was seen before it.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import { isUnsupported } from "../errors.ts";

/** Longest wait of a message for a look, in milliseconds. A later answer still counts for later messages. */
const LOOK_TIMEOUT_MS = 2_000;
/** A look that has failed is repeated after this many milliseconds. */
const RETRY_AFTER_MS = 10_000;

/** One look at the number of partitions. */
interface Look {
  /** The last ledger that it covers. */
  readonly ledger: number;
  /** The time until which it stands in for another look, by `Clock.elapsed`. */
  untilMs: number;
  readonly done: Promise<unknown>;
}

/** The partitions of a topic, as one producer or consumer knows them. */
export class Partitions {
  readonly #ask: () => Promise<number>;
  readonly #clock: Clock;
  /** The number of partitions at the last answer, and the last ledger that it covers. */
  #count = Infinity;
  #ledger = -1;
  /** The highest number of partitions that an answer has shown. */
  #most = 0;
  #look: Look | undefined;
  /** True from a look that has run out of time until the next answer. No message waits meanwhile. */
  #isSilent = false;

  /** @param ask Asks the broker for the number of partitions. */
  constructor(ask: () => Promise<number>, clock: Clock) {
    this.#ask = ask;
    this.#clock = clock;
  }

  /** Notes a ledger that no message must wait for, because the client has just seen the partitions itself. */
  trust(ledger: number): void {
    this.#ledger = Math.max(this.#ledger, ledger);
    this.#look ??= this.#begin(ledger);
  }

  /** Returns true when a new look shows fewer partitions than an earlier one. It never rejects. */
  async haveShrunk(): Promise<boolean> {
    if (this.#most > 0) await this.#begin(this.#ledger).done;
    return this.#count < this.#most;
  }

  /**
   * Returns undefined for a partition that is known to belong to the topic, and otherwise whether it does. Where the
   * broker does not tell, it does. The promise never rejects.
   */
  verify(partition: number, ledger: number): Promise<boolean> | undefined {
    if (ledger <= this.#ledger && partition < this.#count) return undefined;
    let look = this.#look;
    if (
      look === undefined || this.#clock.elapsed() >= look.untilMs ||
      (ledger > look.ledger && !this.#isSilent)
    ) {
      look = this.#look = this.#begin(Math.max(ledger, this.#ledger));
    }
    const done = this.#isSilent ? Promise.resolve() : look.done;
    return done.then(() => partition < this.#count);
  }

  #begin(ledger: number): Look {
    const answered = this.#ask().then((count) => {
      this.#isSilent = false;
      this.#count = count;
      this.#most = Math.max(this.#most, count);
      this.trust(ledger);
      look.untilMs = -Infinity;
    }, (error) => {
      // The topic may have grown since the last answer.
      this.#count = Infinity;
      if (isUnsupported(error)) this.trust(ledger);
      look.untilMs = this.#clock.elapsed() + RETRY_AFTER_MS;
    });
    const done = sleep(this.#clock, LOOK_TIMEOUT_MS, answered).then((isInTime) => {
      if (!isInTime && look === this.#look) this.#isSilent = true;
    });
    const look: Look = { ledger, untilMs: Infinity, done };
    return look;
  }
}
