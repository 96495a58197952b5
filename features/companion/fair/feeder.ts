/**
 * Releases the first entries of a line to the broker, as fast as a worker takes messages.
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

/** A receive that gets nothing for so long shows that other consumers have what was released, in milliseconds. */
const GONE_MS = 100;

/** The wait after a claim that has found nothing, and after a failure, in milliseconds. */
const EMPTY_MS = 250;
const BACK_OFF_MS = 1_000;

/** The end of the lease that is kept for removing what was published, in milliseconds. */
const REMOVAL_MS = 4_000;

/** The time between two searches for ended leases, in milliseconds. After an outage their owners get so long. */
const RECOVERY_MS = 5_000;

/** The time between two exchanges of the totals, in milliseconds. */
const TOTALS_MS = 500;

/** The longest wait between two claims because of keys at their caps, in milliseconds. */
const MAX_SKIP_REST_MS = 2_000;

/**
 * A newcomer waits behind what is released ahead. So that lasts only for so many releases, and for at least so many
 * milliseconds.
 */
const RELEASES_AHEAD = 8;
const MIN_AHEAD_MS = 50;
/** It is not cut below so many messages. With none ahead, the line gets less beside steady traffic. */
const MIN_AHEAD = 4;

/** Feeds one subscription. */
export class Feeder {
  readonly #parts: LineParts;
  readonly #line: Line;
  readonly #demand: Demand;
  readonly #worker: CompanionWorker;
  readonly #picker: Picker;
  readonly #changed: () => void;
  /** The fingerprints of the last bodies that were released, the newest last. */
  readonly #released: Set<number> = new Set();
  #releasing: Promise<void> | undefined;
  /** The published entries whose removal has no answer yet. */
  #removing: readonly StoredTimer[] = [];
  #upkeep: Promise<unknown> | undefined;
  #ahead = 0;
  /** The length of the present rest, if keys at their caps are its cause, in milliseconds. */
  #skipRestMs = 0;
  /** The mean time of a release, in milliseconds. */
  #releaseMs = 0;
  // Times of `Clock.elapsed`.
  #releasedAtMs = -Infinity;
  #restsUntilMs = -Infinity;
  #recoversAtMs: number;
  #exchangesAtMs = -Infinity;

  /** @param changed Called when a release has ended. */
  constructor(
    parts: LineParts,
    { line, demand, worker }: { line: Line; demand: Demand; worker: CompanionWorker },
    changed: () => void,
  ) {
    this.#parts = parts;
    this.#line = line;
    this.#demand = demand;
    this.#worker = worker;
    this.#picker = new Picker({ line, demand, worker });
    this.#changed = changed;
    this.#recoversAtMs = parts.host.clock.elapsed() + RECOVERY_MS;
  }

  /** The number of released messages that the worker has not made up for by taking as many. */
  get ahead(): number {
    return this.#ahead;
  }

  set ahead(count: number) {
    this.#ahead = count;
    this.#picker.expectOnly(count);
  }

  /** Returns true for a body that this worker has released a moment ago. */
  hasReleased(body: Uint8Array): boolean {
    return this.#released.size > 0 && this.#released.delete(fingerprintOf(body));
  }

  /** Notes messages that have come from the broker. Whose they are does not matter, so no backlog starves the line. */
  arrived(count: number): void {
    this.ahead = Math.max(0, this.ahead - count);
  }

  /** Begins a release, if the worker needs one beside the messages that are `held` for it. */
  feed(held: number): void {
    const { calls, host: { clock }, names, releaser: { refusals } } = this.#parts;
    if (!this.#line.isActive || this.#releasing || calls.isDown) return;
    const { wanted, ahead, pace, unservedMs } = this.#demand;
    const aheadMs = Math.max(MIN_AHEAD_MS, RELEASES_AHEAD * this.#releaseMs);
    const target = Math.min(ahead, Math.max(MIN_AHEAD, Math.floor(pace * aheadMs)));
    const nowMs = clock.elapsed();
    if (this.ahead > 0 && Math.min(unservedMs, nowMs - this.#releasedAtMs) >= GONE_MS) {
      this.ahead = 0;
      this.#picker.missed();
    }
    const lacking = wanted + target - this.ahead - held;
    if (lacking <= target / 2 || this.#restsAt(nowMs)) return;
    if (refusals.size > 0 && refusals.has(names.of(this.#line.queue))) return;
    this.#releasing = this.#release(Math.min(lacking, BATCH))
      .catch(() => this.#rest(BACK_OFF_MS))
      .then(() => {
        this.#releaseMs += (clock.elapsed() - nowMs - this.#releaseMs) / 4;
        this.#releasing = undefined;
        this.#changed();
      });
  }

  /** Notes the keys of a move. More entries of keys at their caps are no reason for a claim. */
  joined(keys: readonly Key[]): void {
    if (this.#demand.countsKeys) this.#picker.turns.joined(keys);
    if (this.#skipRestMs === 0) this.wake();
  }

  /** Ends a rest, because the line has new entries. */
  wake(): void {
    this.#restsUntilMs = -Infinity;
  }

  /** Exchanges the totals, and recovers the claims of dead workers, when that is due. */
  tick(): void {
    const { calls, host: { clock } } = this.#parts;
    const [line, nowMs] = [this.#line, clock.elapsed()];
    if (calls.isDown) this.#recoversAtMs = nowMs + RECOVERY_MS;
    if (calls.isDown || this.#upkeep) return;
    if (line.isActive && nowMs >= this.#recoversAtMs) {
      this.#recoversAtMs = nowMs + RECOVERY_MS;
      this.#keepUp(line.recover());
    } else if (line.totals.hasUnsent && nowMs >= this.#exchangesAtMs) {
      this.#exchangesAtMs = nowMs + TOTALS_MS;
      this.#keepUp(line.totals.exchange());
    }
  }

  /** Resolves when the release under way has ended. It never rejects. */
  async idle(): Promise<void> {
    await this.#releasing;
  }

  /** The same for all its calls. It sends the last totals. */
  async close(): Promise<void> {
    await Promise.all([this.#releasing, this.#upkeep, this.#repeatLateRemoval()]);
    const { totals } = this.#line;
    if (totals.hasUnsent && !this.#parts.calls.isDown) await totals.exchange().catch(() => {});
  }

  /** A stop may end before a call that hangs has timed out, and its entries would be released again. */
  async #repeatLateRemoval(): Promise<void> {
    const releasing = this.#releasing;
    if (releasing === undefined) return;
    const { clock } = this.#parts.host;
    await withTimeout(BACK_OFF_MS, clock, undefined, (late) => firstOf(releasing, late, () => {}));
    if (this.#removing.length > 0) await this.#line.remove(this.#removing).catch(() => {});
  }

  #keepUp(work: Promise<void>): void {
    this.#upkeep = work.catch(() => {}).then(() => this.#upkeep = undefined);
  }

  async #release(max: number): Promise<void> {
    const { host, releaser } = this.#parts;
    const line = this.#line;
    const untilMs = host.clock.elapsed() + LEASE_MS - REMOVAL_MS;
    const picked = await this.#picker.claim(max);
    if (picked === undefined) return this.#rest(EMPTY_MS);
    const { due, skipped, spare, unreadable } = picked;
    if (this.#picker.isFutile) this.#restForRoom();
    else this.#rest(0);
    const messages = due.map(({ message }) => message);
    this.#remember(messages);
    this.ahead += messages.length;
    const removed = releaser.unremoved.add(messages);
    const { outcomes } = await publishDue(host, line.queue, messages, untilMs);
    this.#releasedAtMs = host.clock.elapsed();
    const { sent = [], unsent = [] } = Object.groupBy(
      due.map(({ entry }) => entry),
      (_, at) => outcomes[at]!.status === "confirmed" ? "sent" : "unsent",
    );
    line.totals.released([...sent, ...unsent, ...unreadable]);
    if (unsent.length > 0) this.#rest(BACK_OFF_MS);
    this.#removing = sent;
    await line.remove(sent).finally(() => {
      this.#removing = [];
      removed();
    });
    await line.handOver([...unsent, ...unreadable]);
    await line.putBack([
      ...spare.map(({ entry }) => [entry, line.rounds.head] as const),
      // At the end of its key's rounds it leaves no gap, so every key is still in the round at the head.
      ...skipped.map(({ entry, key }) => [entry, line.rounds.next(key)] as const),
    ]);
  }

  #remember(messages: readonly Timer["message"][]): void {
    if (!this.#worker.options.flow.byKey?.fair) return;
    for (const { body } of messages) this.#released.add(fingerprintOf(body));
    for (const oldest of this.#released) {
      if (this.#released.size <= 2 * BATCH) break;
      this.#released.delete(oldest);
    }
  }

  #restsAt(nowMs: number): boolean {
    const gapMs = Math.min(MAX_SKIP_REST_MS, this.#picker.gapMs());
    if (nowMs < this.#releasedAtMs + gapMs) return true;
    return nowMs < this.#restsUntilMs && !(this.#skipRestMs > 0 && this.#picker.anyKeyRunsLow());
  }

  /** While only keys without room come, it claims ever more rarely. */
  #restForRoom(): void {
    const ms = Math.min(MAX_SKIP_REST_MS, 2 * this.#skipRestMs || EMPTY_MS);
    this.#rest(ms);
    this.#skipRestMs = ms;
  }

  #rest(ms: number): void {
    this.#skipRestMs = 0;
    this.#restsUntilMs = this.#parts.host.clock.elapsed() + ms;
  }
}

/** Hashes the ends of a body, which have its ids. Two that are mistaken for each other only swap their turns. */
function fingerprintOf(body: Uint8Array): number {
  const mix = (hash: number, byte: number): number => Math.imul(hash ^ byte, 16_777_619);
  return body.subarray(-256).reduce(mix, body.subarray(0, 256).reduce(mix, body.length));
}
