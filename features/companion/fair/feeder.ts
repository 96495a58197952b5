/**
 * Sends a fair queue's stored backlog (its _line_) back to the broker, as fast as the worker takes
 * messages. `Intake` calls `feed` whenever the demand may have changed. A _release_ has four steps:
 *
 * 1. `Picker` claims entries at the head of the line, and decides which of them may run now.
 * 2. Those are published to the broker, and then removed from the line.
 * 3. Entries that are unreadable or unconfirmed become ordinary timers, for `Releaser` to handle.
 * 4. The remaining entries go back into the line.
 *
 * The feeder stays a little _ahead_ of the worker, so that handlers do not wait for a release.
 * It backs off after a failure, at an empty line, and while claims meet _full_ keys and no other
 * key needs messages. A full key has reached its cap (`perKey`) and filled its buffer in the
 * worker.
 *
 * @module
 */

import { firstOf, withTimeout } from "../../../internal/util/time_outs.ts";
import type { CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import { publishDue } from "../timers/publish_due.ts";
import type { StoredTimer } from "../store/store.ts";
import type { Timer } from "../timers/timer.ts";
import type { Demand } from "./demand.ts";
import { BATCH, LEASE_MS, type Line, type LineParts } from "./line.ts";
import { Picker } from "./picker.ts";
import type { Key } from "./turns.ts";

/** If receives get nothing for this long, other consumers must have taken the released messages. */
const TAKEN_BY_OTHERS_AFTER_MS = 100;

const EMPTY_LINE_BACKOFF_MS = 250;
const FAILURE_BACKOFF_MS = 1_000;

/** The last part of a claim's lease, which is reserved for removing the published entries. */
const REMOVAL_RESERVE_MS = 4_000;

/** How often to recover expired leases. After an outage, their owners get this long to finish. */
const RECOVERY_INTERVAL_MS = 5_000;

/** How often to sync the line's size and release counters with the store. */
const TOTALS_INTERVAL_MS = 500;

/** The longest wait between two claims that full keys can cause. */
const MAX_FULL_KEY_BACKOFF_MS = 2_000;

/**
 * A new key's message has to wait behind everything that was released ahead. So stay ahead only by
 * the time that this many releases take, but by at least `MIN_AHEAD_MS`.
 */
const RELEASES_AHEAD = 8;
const MIN_AHEAD_MS = 50;
/**
 * That time limit never cuts the lead below this many messages. With nothing released ahead, the
 * line would get a smaller share than steady new traffic.
 */
const MIN_AHEAD_MESSAGES = 4;

/** Releases entries for one subscription, with at most one release in progress. */
export class Feeder {
  readonly #parts: LineParts;
  readonly #line: Line;
  readonly #demand: Demand;
  readonly #worker: CompanionWorker;
  readonly #picker: Picker;
  readonly #onReleaseFinished: () => void;
  /** Fingerprints of the most recently released bodies, oldest first. */
  readonly #releasedFingerprints: Set<number> = new Set();
  #releasing: Promise<void> | undefined;
  /** The published entries whose removal from the line is in flight. */
  #removing: readonly StoredTimer[] = [];
  #maintenance: Promise<unknown> | undefined;
  #ahead = 0;
  /** The length of the current backoff if full keys caused it, and otherwise 0. */
  #fullKeyBackoffMs = 0;
  /** A moving average of the duration of a release. */
  #meanReleaseMs = 0;
  // These times are by `Clock.elapsed`.
  #releasedAtMs = -Infinity;
  #backoffUntilMs = -Infinity;
  #nextRecoveryAtMs: number;
  #nextTotalsAtMs = -Infinity;

  constructor(
    parts: LineParts,
    { line, demand, worker }: { line: Line; demand: Demand; worker: CompanionWorker },
    onReleaseFinished: () => void,
  ) {
    this.#parts = parts;
    this.#line = line;
    this.#demand = demand;
    this.#worker = worker;
    this.#picker = new Picker({ line, demand, worker });
    this.#onReleaseFinished = onReleaseFinished;
    this.#nextRecoveryAtMs = parts.host.clock.elapsed() + RECOVERY_INTERVAL_MS;
  }

  /**
   * An estimate of the released messages that the worker has yet to receive. Releases raise it and
   * arrivals lower it. `Intake` also sets it, to pause or restart releases.
   */
  get ahead(): number {
    return this.#ahead;
  }

  set ahead(count: number) {
    this.#ahead = count;
    this.#picker.expectOnly(count);
  }

  /** Returns true if this worker has just released this body, and then forgets the body. */
  hasReleased(body: Uint8Array): boolean {
    return this.#releasedFingerprints.size > 0 &&
      this.#releasedFingerprints.delete(fingerprintOf(body));
  }

  /**
   * Records messages from the broker. They count even if they did not come from the line, so that a
   * backlog on the broker cannot starve the line.
   */
  arrived(count: number): void {
    this.ahead = Math.max(0, this.ahead - count);
  }

  /** Starts a release if the worker needs more than the `held` messages buffered for it. */
  feed(held: number): void {
    const { calls, host: { clock }, names, releaser: { refusals } } = this.#parts;
    if (!this.#line.isActive || this.#releasing || calls.isDown) return;
    const { wanted, ahead, pace, unservedMs } = this.#demand;
    const aheadMs = Math.max(MIN_AHEAD_MS, RELEASES_AHEAD * this.#meanReleaseMs);
    const targetAhead = Math.min(ahead, Math.max(MIN_AHEAD_MESSAGES, Math.floor(pace * aheadMs)));
    const nowMs = clock.elapsed();
    if (
      this.ahead > 0 && Math.min(unservedMs, nowMs - this.#releasedAtMs) >= TAKEN_BY_OTHERS_AFTER_MS
    ) {
      this.ahead = 0;
      this.#picker.missed();
    }
    const shortfall = wanted + targetAhead - this.ahead - held;
    if (shortfall <= targetAhead / 2 || this.#isBackingOff(nowMs)) return;
    // Wait while the broker refuses this queue's timers.
    if (refusals.size > 0 && refusals.has(names.of(this.#line.queue))) return;
    this.#releasing = this.#release(Math.min(shortfall, BATCH))
      .catch(() => this.#setBackoff(FAILURE_BACKOFF_MS))
      .then(() => {
        this.#meanReleaseMs += (clock.elapsed() - nowMs - this.#meanReleaseMs) / 4;
        this.#releasing = undefined;
        this.#onReleaseFinished();
      });
  }

  /**
   * Records the keys of newly stored entries, and cancels the backoff unless full keys caused it.
   * More entries of those keys are no reason to claim.
   */
  joined(keys: readonly Key[]): void {
    if (this.#demand.countsKeys) this.#picker.turns.joined(keys);
    if (this.#fullKeyBackoffMs === 0) this.wake();
  }

  /** Cancels the backoff, because the line has new entries. */
  wake(): void {
    this.#backoffUntilMs = -Infinity;
  }

  /** Does periodic work when it is due: recovers dead workers' claims, or syncs the totals. */
  tick(): void {
    const { calls, host: { clock } } = this.#parts;
    const [line, nowMs] = [this.#line, clock.elapsed()];
    if (calls.isDown) this.#nextRecoveryAtMs = nowMs + RECOVERY_INTERVAL_MS;
    if (calls.isDown || this.#maintenance) return;
    if (line.isActive && nowMs >= this.#nextRecoveryAtMs) {
      this.#nextRecoveryAtMs = nowMs + RECOVERY_INTERVAL_MS;
      this.#trackMaintenance(line.recover());
    } else if (line.totals.hasUnsent && nowMs >= this.#nextTotalsAtMs) {
      this.#nextTotalsAtMs = nowMs + TOTALS_INTERVAL_MS;
      this.#trackMaintenance(line.totals.exchange());
    }
  }

  /** Resolves when the release in progress has finished. It never rejects. */
  async idle(): Promise<void> {
    await this.#releasing;
  }

  /** Waits for all calls in progress, and then stores the final totals. It never rejects. */
  async close(): Promise<void> {
    await Promise.all([this.#releasing, this.#maintenance, this.#resendSlowRemoval()]);
    const { totals } = this.#line;
    if (totals.hasUnsent && !this.#parts.calls.isDown) await totals.exchange().catch(() => {});
  }

  /**
   * Sends a slow removal a second time. The shutdown may finish before a hanging call times out,
   * and the entries would then be released again.
   */
  async #resendSlowRemoval(): Promise<void> {
    const releasing = this.#releasing;
    if (releasing === undefined) return;
    const { clock } = this.#parts.host;
    await withTimeout(
      FAILURE_BACKOFF_MS,
      clock,
      undefined,
      (signal) => firstOf(releasing, signal, () => {}),
    );
    if (this.#removing.length > 0) await this.#line.remove(this.#removing).catch(() => {});
  }

  #trackMaintenance(work: Promise<void>): void {
    this.#maintenance = work.catch(() => {}).then(() => this.#maintenance = undefined);
  }

  async #release(max: number): Promise<void> {
    const { host, releaser } = this.#parts;
    const line = this.#line;
    const publishUntilMs = host.clock.elapsed() + LEASE_MS - REMOVAL_RESERVE_MS;
    const picked = await this.#picker.claim(max);
    if (picked === undefined) return this.#setBackoff(EMPTY_LINE_BACKOFF_MS);
    const { due, skipped, spare, unreadable } = picked;
    if (this.#picker.isFutile) this.#backOffForFullKeys();
    else this.#setBackoff(0);
    const messages = due.map(({ message }) => message);
    this.#rememberReleased(messages);
    this.ahead += messages.length;
    // This client's handlers wait briefly for the removal, because after a crash before it, the
    // entries would be released again.
    const unblockHandlers = releaser.unremoved.add(messages);
    const { outcomes } = await publishDue(host, line.queue, messages, publishUntilMs);
    this.#releasedAtMs = host.clock.elapsed();
    const { sent = [], unsent = [] } = Object.groupBy(
      due.map(({ entry }) => entry),
      (_, index) => outcomes[index]!.status === "confirmed" ? "sent" : "unsent",
    );
    line.totals.released([...sent, ...unsent, ...unreadable]);
    if (unsent.length > 0) this.#setBackoff(FAILURE_BACKOFF_MS);
    this.#removing = sent;
    await line.remove(sent).finally(() => {
      this.#removing = [];
      unblockHandlers();
    });
    await line.handOver([...unsent, ...unreadable]);
    await line.putBack([
      ...spare.map(({ entry }) => [entry, line.rounds.head] as const),
      // A skipped entry goes after its key's last entry. That leaves no gap in the key's rounds, so
      // the round at the head of the line still contains every key.
      ...skipped.map(({ entry, key }) => [entry, line.rounds.next(key)] as const),
    ]);
  }

  #rememberReleased(messages: readonly Timer["message"][]): void {
    if (!this.#worker.options.flow.byKey?.fair) return;
    for (const { body } of messages) this.#releasedFingerprints.add(fingerprintOf(body));
    for (const oldest of this.#releasedFingerprints) {
      if (this.#releasedFingerprints.size <= 2 * BATCH) break;
      this.#releasedFingerprints.delete(oldest);
    }
  }

  /** If full keys caused the backoff, it stops early when a key in the line runs low. */
  #isBackingOff(nowMs: number): boolean {
    const gapMs = Math.min(MAX_FULL_KEY_BACKOFF_MS, this.#picker.gapMs());
    if (nowMs < this.#releasedAtMs + gapMs) return true;
    return nowMs < this.#backoffUntilMs &&
      !(this.#fullKeyBackoffMs > 0 && this.#picker.anyKeyRunsLow());
  }

  /** Doubles the backoff, up to a limit, for as long as full keys make claims futile. */
  #backOffForFullKeys(): void {
    const ms = Math.min(
      MAX_FULL_KEY_BACKOFF_MS,
      2 * this.#fullKeyBackoffMs || EMPTY_LINE_BACKOFF_MS,
    );
    this.#setBackoff(ms);
    this.#fullKeyBackoffMs = ms;
  }

  #setBackoff(ms: number): void {
    this.#fullKeyBackoffMs = 0;
    this.#backoffUntilMs = this.#parts.host.clock.elapsed() + ms;
  }
}

/** Hashes both ends of a body, where its ids are. A collision only swaps two messages' turns. */
function fingerprintOf(body: Uint8Array): number {
  const mix = (hash: number, byte: number): number => Math.imul(hash ^ byte, 16_777_619);
  return body.subarray(-256).reduce(mix, body.subarray(0, 256).reduce(mix, body.length));
}
