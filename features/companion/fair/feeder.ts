/**
 * Sends a fair queue's stored backlog (its _line_) back to the broker, as fast as the worker takes
 * messages. `Intake` calls `feed` whenever the demand may have changed. A _release_ has four steps:
 *
 * 1. `Picker` claims entries at the head of the line, and decides which of them may run now.
 * 2. Those are published to the broker, and then removed from the line.
 * 3. Entries that are unreadable or unconfirmed become ordinary delayed messages, for `Releaser`.
 * 4. The remaining entries go back into the line, or on their keys' shelves (see `shelves.ts`).
 *
 * The feeder releases a little _ahead_ of the worker, so that handlers do not wait for a release.
 * It backs off after a failure, at an empty line, and while claims meet _full_ keys and no other
 * key needs messages. A key, such as a tenant, is full when it is at its cap (`perKey`) and has no
 * room for more messages to wait in the worker.
 *
 * A slow broker or store drains the line slowly. On RabbitMQ, a round trip of two seconds can stop
 * keys from taking turns. A release can then also time out with `publishFailed`, and its messages
 * may run twice.
 *
 * @module
 */

import { raceAbort, withTimeout } from "../../../internal/util/timeouts.ts";
import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import { publishDue } from "../timers/publish_due.ts";
import { asSent } from "../timers/sent_timers.ts";
import type { StoredTimer } from "../store/store.ts";
import type { Timer } from "../timers/timer.ts";
import type { Demand } from "./demand.ts";
import { LEASE_MS, type Line, type LineParts, MAX_BATCH_SIZE } from "./line.ts";
import { Picker } from "./picker.ts";
import { MAX_PATIENCE_MS, Rivals } from "./rivals.ts";
import type { Key } from "./turns.ts";
import { Upkeep } from "./upkeep.ts";

const EMPTY_LINE_BACKOFF_MS = 250;
const FAILURE_BACKOFF_MS = 1_000;

/** The last part of a claim's lease, which is reserved for removing the published entries. */
const REMOVAL_RESERVE_MS = 4_000;

/** The longest wait between two claims that full keys can cause. */
const MAX_FULL_KEY_BACKOFF_MS = 2_000;

/**
 * A new key's message has to wait behind everything that was released ahead. So the lead is limited
 * to the work that the worker does during this many releases, or in `MIN_AHEAD_MS` if that is more.
 */
const RELEASES_AHEAD = 8;
const MIN_AHEAD_MS = 50;
/**
 * That time limit never cuts the lead below this many messages. With nothing released ahead, the
 * line would get a smaller share than steady new traffic.
 */
const MIN_AHEAD_MESSAGES = 4;

/** The shortest wait for released messages under `shared.perKey`. */
const MIN_SHARED_CAP_PATIENCE_MS = 25;

interface Backoff {
  readonly cause: "none" | "emptyLine" | "failure" | "fullKeys";
  readonly lengthMs: number;
  /** By `Clock.elapsed`. */
  readonly untilMs: number;
}

/** Releases entries for one subscription, with at most one release in progress. */
export class Feeder {
  readonly upkeep: Upkeep;
  readonly #parts: LineParts;
  readonly #line: Line;
  readonly #demand: Demand;
  readonly #worker: CompanionWorker;
  readonly #picker: Picker;
  readonly #rivals: Rivals = new Rivals();
  readonly #onReleaseFinished: () => void;
  /** Fingerprints of the most recently released bodies, oldest first. */
  readonly #releasedFingerprints: Set<number> = new Set();
  #currentRelease: Promise<void> | undefined;
  /** The published entries whose removal from the line is in flight. */
  #beingRemoved: readonly StoredTimer[] = [];
  #inTransitCount = 0;
  #releasedCount = 0;
  #backoff: Backoff = { cause: "none", lengthMs: 0, untilMs: -Infinity };
  /** A moving average of the duration of a release. */
  #meanReleaseMs = 0;
  /** By `Clock.elapsed`. */
  #lastReleaseAtMs = -Infinity;

  constructor(
    parts: LineParts,
    { line, demand, worker }: { line: Line; demand: Demand; worker: CompanionWorker },
    onReleaseFinished: () => void,
  ) {
    this.#parts = parts;
    this.#line = line;
    this.#demand = demand;
    this.#worker = worker;
    this.#picker = new Picker({ line, demand, worker }, parts.host.clock);
    this.#onReleaseFinished = onReleaseFinished;
    this.upkeep = new Upkeep(parts, line);
  }

  /**
   * An estimate of the released messages that the worker has yet to receive. Releases raise it and
   * arrivals lower it.
   */
  get ahead(): number {
    return this.#inTransitCount;
  }

  /** Replaces the estimate. `Sweeper` does so to pause or restart releases. */
  assumeAhead(count: number): void {
    this.#inTransitCount = count;
    this.#picker.expectOnly(count);
  }

  /** The number of messages released so far. A message counts once its publish has finished. */
  get releasedCount(): number {
    return this.#releasedCount;
  }

  get isReleasing(): boolean {
    return this.#currentRelease !== undefined;
  }

  /** How long receives may get nothing before the released messages count as taken by others. */
  get patienceMs(): number {
    if (this.#heedsRivals) return this.#rivals.patienceMs(this.#meanReleaseMs);
    if (!this.#line.hasWaiting || !this.#worker.options.flow.shared?.perKey) return MAX_PATIENCE_MS;
    // Other workers often get what this one has released, and its permits are idle while it waits.
    const patienceMs = Math.max(MIN_SHARED_CAP_PATIENCE_MS, 4 * this.#meanReleaseMs);
    return Math.min(MAX_PATIENCE_MS, patienceMs);
  }

  /** Messages of full and slow keys go back into the line, which would look like rivals too. */
  get #heedsRivals(): boolean {
    return this.#line.hasWaiting && !this.#demand.filtersDeliveries;
  }

  /** Returns true if this worker has just released this body, and then forgets the body. */
  takeIfJustReleased(body: Uint8Array): boolean {
    if (this.#releasedFingerprints.size === 0) return false;
    return this.#releasedFingerprints.delete(fingerprintBody(body));
  }

  /** Returns true if another worker seems to have released this message. See `returns.ts`. */
  takeIfReturning(key: Key, body: Uint8Array): boolean {
    return this.#picker.returns.take(key, body);
  }

  /**
   * Records messages from the broker. They count even if they did not come from the line, so that a
   * backlog on the broker cannot starve the line.
   */
  arrived(count: number): void {
    this.assumeAhead(Math.max(0, this.ahead - count));
    this.#rivals.onArrival(count);
  }

  /** Starts a release if the worker needs more messages than are in transit or buffered for it. */
  feed(bufferedCount: number): void {
    const { calls, host: { clock }, names, releaser: { refusals } } = this.#parts;
    if (!this.#line.isActive || this.#currentRelease || calls.isDown) return;
    const { wanted, ahead, pace, unservedMs } = this.#demand;
    const aheadMs = Math.max(MIN_AHEAD_MS, RELEASES_AHEAD * this.#meanReleaseMs);
    const targetAhead = Math.min(ahead, Math.max(MIN_AHEAD_MESSAGES, Math.floor(pace * aheadMs)));
    const nowMs = clock.elapsed();
    const waitedMs = Math.min(unservedMs, nowMs - this.#lastReleaseAtMs);
    const wereTakenByOthers = this.ahead > 0 && waitedMs >= this.patienceMs;
    if (wereTakenByOthers) {
      this.assumeAhead(0);
      this.#rivals.onMiss();
      // Full keys must not delay the next claim now, or this worker's slots would stay idle
      // whenever the broker prefers another worker.
      this.#picker.cancelGap();
    }
    const shortfall = wanted + targetAhead - this.ahead - bufferedCount;
    // Release in batches: wait until more than half of the lead is missing.
    if (shortfall <= targetAhead / 2 || this.#isBackingOff(nowMs)) return;
    // Wait while the broker refuses this queue's timers.
    if (refusals.size > 0 && refusals.has(names.of(this.#line.queue))) return;
    const factor = wereTakenByOthers && this.#heedsRivals ? this.#rivals.factor : 1;
    this.#currentRelease = this.#release(Math.min(Math.ceil(shortfall * factor), MAX_BATCH_SIZE))
      .catch(() => this.#setBackoff("failure", FAILURE_BACKOFF_MS))
      .then(() => {
        this.#meanReleaseMs += (clock.elapsed() - nowMs - this.#meanReleaseMs) / 4;
        this.#currentRelease = undefined;
        this.#onReleaseFinished();
      });
  }

  /**
   * Records the keys of newly stored entries, and cancels the backoff. A backoff for full keys
   * continues, because more entries of those keys are no reason to claim.
   */
  joined(keys: readonly Key[]): void {
    if (this.#demand.filtersReleases) this.#picker.turns.recordAdded(keys);
    if (this.#backoff.cause !== "fullKeys") this.wake();
  }

  /** Cancels the backoff, because the line has new entries. */
  wake(): void {
    // Keep the cause and length, so that a backoff for full keys goes on doubling.
    this.#backoff = { ...this.#backoff, untilMs: -Infinity };
  }

  /** Resolves when the release in progress has finished. It never rejects. */
  async idle(): Promise<void> {
    await this.#currentRelease;
  }

  /** Waits for all calls in progress, and then stores the final totals. It never rejects. */
  async close(): Promise<void> {
    await Promise.all([this.#currentRelease, this.upkeep.currentWork, this.#resendSlowRemoval()]);
    const { totals } = this.#line;
    if (totals.hasUnsent && !this.#parts.calls.isDown) await totals.exchange().catch(() => {});
  }

  /**
   * Repeats the removal of published entries if the release in progress is slow. The shutdown may
   * finish before a hanging store call times out, and the entries would then be released again.
   */
  async #resendSlowRemoval(): Promise<void> {
    const release = this.#currentRelease;
    if (release === undefined) return;
    const { clock } = this.#parts.host;
    await withTimeout(
      FAILURE_BACKOFF_MS,
      clock,
      undefined,
      (signal) => raceAbort(release, signal, () => {}),
    );
    if (this.#beingRemoved.length > 0) await this.#line.remove(this.#beingRemoved).catch(() => {});
  }

  async #release(max: number): Promise<void> {
    const { host, releaser } = this.#parts;
    const line = this.#line;
    const publishUntilMs = host.clock.elapsed() + LEASE_MS - REMOVAL_RESERVE_MS;
    const picked = await this.#picker.claim(max);
    if (picked === undefined) return this.#setBackoff("emptyLine", EMPTY_LINE_BACKOFF_MS);
    const { toRelease, skipped, spare, placed, unreadable, isFutile } = picked;
    if (isFutile) this.#backOffForFullKeys();
    else this.#setBackoff("none", 0);
    const messages = toRelease.map(({ message }) => message);
    this.#rememberReleased(messages);
    this.assumeAhead(this.ahead + messages.length);
    if (this.#heedsRivals) this.#rivals.onSend(messages.length, host.clock.elapsed());
    // Make this client's handlers wait briefly until these entries are removed from the line. If a
    // handler crashed the process before that, the entries would be released again.
    const unblockHandlers = releaser.unremoved.add(messages);
    const { outcomes } = await publishDue(host, line.queue, messages, publishUntilMs);
    this.#lastReleaseAtMs = host.clock.elapsed();
    this.#releasedCount += messages.length;
    const { sent = [], unsent = [] } = Object.groupBy(
      toRelease.map(({ entry }) => entry),
      (_, index) => outcomes[index]!.status === "confirmed" ? "sent" : "unsent",
    );
    line.totals.released([...sent, ...unsent, ...unreadable]);
    if (unsent.length > 0) this.#setBackoff("failure", FAILURE_BACKOFF_MS);
    this.#beingRemoved = sent.map((entry) => asSent(entry, host.transport));
    await line.remove(this.#beingRemoved).finally(() => {
      this.#beingRemoved = [];
      unblockHandlers();
    });
    await line.convertToTimers([...unsent, ...unreadable]);
    await line.putBackUnreleased(spare, skipped, placed);
  }

  #rememberReleased(messages: readonly Timer["message"][]): void {
    if (!this.#worker.options.flow.byKey?.fair) return;
    for (const { body } of messages) this.#releasedFingerprints.add(fingerprintBody(body));
    for (const oldest of this.#releasedFingerprints) {
      if (this.#releasedFingerprints.size <= 2 * MAX_BATCH_SIZE) break;
      this.#releasedFingerprints.delete(oldest);
    }
  }

  /** A backoff that full keys caused is cut short when the worker runs low on a key in the line. */
  #isBackingOff(nowMs: number): boolean {
    const gapMs = Math.min(MAX_FULL_KEY_BACKOFF_MS, this.#picker.gapMs());
    if (nowMs < this.#lastReleaseAtMs + gapMs) return true;
    const { cause, untilMs } = this.#backoff;
    return nowMs < untilMs && !(cause === "fullKeys" && this.#picker.anyKeyRunsLow());
  }

  /** Doubles the backoff, up to a limit, for as long as full keys make claims futile. */
  #backOffForFullKeys(): void {
    const { cause, lengthMs } = this.#backoff;
    const nextMs = cause === "fullKeys" ? 2 * lengthMs : EMPTY_LINE_BACKOFF_MS;
    this.#setBackoff("fullKeys", Math.min(MAX_FULL_KEY_BACKOFF_MS, nextMs));
  }

  #setBackoff(cause: Backoff["cause"], lengthMs: number): void {
    this.#backoff = { cause, lengthMs, untilMs: this.#parts.host.clock.elapsed() + lengthMs };
  }
}

/** Hashes both ends of a body, where its ids are. A collision only swaps two messages' turns. */
function fingerprintBody(body: Uint8Array): number {
  // One step of the FNV-1a hash.
  const mix = (hash: number, byte: number): number => Math.imul(hash ^ byte, 16_777_619);
  return body.subarray(-256).reduce(mix, body.subarray(0, 256).reduce(mix, body.length));
}
