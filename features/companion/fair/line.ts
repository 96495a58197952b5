/**
 * The line of a fair queue: timers under a second name, whose time in the store is a round.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";
import type { Names } from "../store/names.ts";
import type { Releaser } from "../timers/releaser.ts";
import type { StoredTimer } from "../store/store.ts";
import { isUncertain, type StoreCalls } from "../store/store_calls.ts";
import { copyOfDelivery } from "../timers/timer.ts";
import type { TimerWriter } from "../timers/timer_writer.ts";
import { Rounds } from "./rounds.ts";
import { MAX_LINE_BYTES, MAX_LINE_MESSAGES, Totals } from "./totals.ts";

/** Every round is below this number. A claimed entry has it plus the end of its lease, in Unix milliseconds. */
export const CLAIMED = 1e13;

/** The messages and bytes of one move or release, which a crash repeats. */
export const BATCH = 250;
export const BATCH_BYTES = 4_194_304;

/** The lease of a claim, in milliseconds. */
export const LEASE_MS = 15_000;

/** The parts of the companion that a line uses. */
export interface LineParts {
  readonly host: CompanionHost;
  readonly names: Names;
  readonly calls: StoreCalls;
  readonly writer: Pick<TimerWriter, "timerOf" | "nextId">;
  readonly releaser: Pick<Releaser, "withdraw" | "stored" | "unremoved" | "refusals">;
}

/** A message on its way into the line. */
export interface Joining {
  readonly delivery: Delivery;
  readonly key: string | undefined;
  /** True for one that has had its turn already. It goes to the front. */
  readonly isDue: boolean;
  /** Set by the line when another timer has the id of this cancelable message. */
  isIdTaken?: true;
}

/** The result of {@linkcode Line.add}. */
export interface Added {
  /** The entry of each message that is stored. */
  readonly entries: readonly (StoredTimer | undefined)[];
  /** True when the store has not answered, so that either all of these or none are stored. */
  readonly isUncertain: boolean;
}

/** One client's way to the line of a queue. Its calls reject as those of {@linkcode StoreCalls} do. */
export class Line {
  readonly queue: string;
  readonly name: string;
  readonly rounds: Rounds = new Rounds();
  readonly totals: Totals;
  /** True while the line may have entries, claimed ones included. */
  isActive = false;
  /** True while it may have entries that nobody has claimed. */
  hasWaiting = false;
  readonly #parts: LineParts;
  /** Entries that must not be released again, and that the store has not removed yet. */
  #unremoved: readonly StoredTimer[] = [];
  /** The lease of the last claim whose answer was lost. Nobody releases the entries that it has taken. */
  #lostLease: number | undefined;
  #warnedOfBound = false;

  constructor(parts: LineParts, queue: string) {
    this.#parts = parts;
    this.queue = queue;
    this.name = parts.names.lineOf(queue);
    this.totals = new Totals(parts.calls, parts.host.clock, this.name);
  }

  /** Reads the head and the size. Returns false when the line is at its bound. */
  async hasRoom(): Promise<boolean> {
    const { calls, host } = this.#parts;
    const { nextDueAtMs } = await calls.call(
      "read a fair queue",
      (store, signal) => store.count(this.name, signal, 1),
    );
    this.observe(nextDueAtMs);
    await this.totals.exchange(!this.isActive);
    if (!this.totals.isFull) return true;
    if (this.#warnedOfBound) return false;
    this.#warnedOfBound = true;
    const message = `the fair queue '${this.queue}' has reached its bound in the companion, ` +
      `${MAX_LINE_MESSAGES} messages or ${MAX_LINE_BYTES / 2 ** 20} MiB; ` +
      "further messages run in the broker's order, until there is room";
    host.emit({ level: "warn", type: "warning", code: "fairQueueFull", message });
    return false;
  }

  /** Notes the lowest time of the line in the store. */
  observe(lowest: number | undefined): void {
    this.isActive = lowest !== undefined;
    this.hasWaiting = lowest !== undefined && lowest < CLAIMED;
    this.rounds.observe(this.hasWaiting ? lowest : undefined);
    this.#warnedOfBound &&= this.isActive;
  }

  /** Stores messages in one atomic write. Call `hasRoom` before it, and `confirm` for what is stored. */
  async add(messages: readonly Joining[]): Promise<Added> {
    const ids = new Set<string>();
    const entries = messages.map((one) => this.#entryOf(one, ids));
    let made: readonly boolean[] | void = [];
    try {
      made = await this.#parts.calls.call<readonly boolean[] | void>(
        "store a fair queue",
        (store, signal) =>
          ids.size === 0
            ? store.put(entries, signal)
            : store.swap!(entries.map((one) => ({ expected: null, timers: [one] })), signal),
      );
    } catch (error) {
      if (isUncertain(asError(error))) return { entries, isUncertain: true };
      throw error;
    } finally {
      for (const [at, { key, isDue }] of messages.entries()) {
        if (made && !made[at] && !isDue) this.rounds.undo(key);
      }
    }
    for (const [at, one] of messages.entries()) if (made && !made[at]) one.isIdTaken = true;
    const stored = entries.map((entry, at) => !made || made[at] ? entry : undefined);
    return { entries: stored, isUncertain: false };
  }

  /** Finds out what an uncertain write has stored. Entries that were released meanwhile count, if any other is there. */
  async verify(entries: readonly StoredTimer[]): Promise<Added> {
    const found = await this.#parts.calls.call(
      "read a fair queue",
      async (store, signal) => await store.find?.(entries.map(({ id }) => id), signal) ?? [],
    );
    const isThere = ({ version }: StoredTimer, at: number): boolean =>
      found[at]?.version === version;
    const wasMade = entries.some(isThere);
    // The swap of a cancelable message may have failed alone.
    const stored = entries.map((entry, at) =>
      isThere(entry, at) || (wasMade && entry.id === entry.version) ? entry : undefined
    );
    // The write may still be on its way.
    if (!wasMade) this.withdraw(entries);
    return { entries: stored, isUncertain: false };
  }

  /** Notes entries that have taken the place of their messages. */
  confirm(entries: readonly StoredTimer[]): void {
    this.totals.added(entries);
    if (entries.length > 0) this.isActive = this.hasWaiting = true;
  }

  /** Claims the first entries. */
  async claim(max: number): Promise<readonly StoredTimer[]> {
    const { calls, host } = this.#parts;
    await this.remove([]);
    const untilMs = CLAIMED + Math.floor(host.clock.now()) + LEASE_MS;
    const claim = { queues: [this.name], nowMs: CLAIMED - 1, untilMs, max, maxBytes: BATCH_BYTES };
    try {
      const { timers, nextDueAtMs } = await calls.call(
        "claim from a fair queue",
        (store, signal) => store.claim(claim, signal),
      );
      this.observe(nextDueAtMs);
      return timers;
    } catch (error) {
      if (isUncertain(asError(error))) this.#lostLease = untilMs;
      throw error;
    }
  }

  /** Removes entries, with those of earlier calls that have failed. */
  async remove(entries: readonly StoredTimer[]): Promise<void> {
    const all = [...this.#unremoved, ...entries];
    if (all.length === 0) return;
    try {
      await this.#parts.calls.call(
        "remove from a fair queue",
        (store, signal) => store.remove(all, signal),
      );
      this.#unremoved = this.#unremoved.filter((one) => !all.includes(one));
    } catch (error) {
      this.withdraw(entries);
      throw error;
    }
  }

  /** Removes entries before the next claim. The releaser tries too, because it goes on while a worker is paused. */
  withdraw(entries: readonly StoredTimer[]): void {
    this.#unremoved = [...this.#unremoved, ...entries];
    for (const entry of entries) this.#parts.releaser.withdraw(entry);
  }

  /** Puts claimed entries back, each into a round. With `asNew` they get a new version. */
  async putBack(
    placed: readonly (readonly [entry: StoredTimer, round: number])[],
    asNew: boolean = false,
  ): Promise<void> {
    if (placed.length === 0) return;
    const { calls, writer } = this.#parts;
    const [entries, last] = [placed.map(([entry]) => entry), placed.at(-1)![1]];
    // A swap writes the data again. It also clears the mark of the claim, so that `cancel` works.
    const swaps = placed.map(([expected, dueAtMs]) => {
      const version = asNew ? writer.nextId() : expected.version;
      return { expected, timers: [{ ...expected, version, dueAtMs }] };
    });
    await calls.call<unknown>(
      "postpone timers",
      (store, signal) => store.swap?.(swaps, signal, true) ?? store.postpone(entries, last, signal),
    );
    this.isActive = this.hasWaiting = true;
  }

  /** Puts the entries whose lease has ended or was lost at the front. A claim would only reach them behind all others. */
  async recover(): Promise<void> {
    const { calls, host } = this.#parts;
    await this.remove([]);
    const range = { max: BATCH, maxBytes: BATCH_BYTES, after: { dueAtMs: CLAIMED, id: "" } };
    const endedAt = CLAIMED + host.clock.now();
    const claimed = await calls.call(
      "read a fair queue",
      (store, signal) => store.list(this.name, range, signal),
    );
    const ended = claimed.filter(({ dueAtMs }) =>
      dueAtMs <= endedAt || dueAtMs === this.#lostLease
    );
    // Each gets a round of its own, because a new key waits for the whole round at the head.
    const first = this.rounds.head - ended.length;
    // With a new version, a slower worker cannot put it back again once it is claimed anew.
    await this.putBack(ended.map((entry, at) => [entry, first + at]), true);
  }

  /** Makes due timers of claimed entries. The releaser then tries them again or parks them, and reports that. */
  async handOver(entries: readonly StoredTimer[]): Promise<void> {
    if (entries.length === 0) return;
    const { calls, host, names, releaser } = this.#parts;
    const due = { queue: names.of(this.queue), dueAtMs: Math.floor(host.clock.now()) };
    const timers = entries.map((entry) => ({ ...entry, ...due }));
    const swaps = entries.map((expected, at) => ({ expected, timers: [timers[at]!] }));
    await calls.call<unknown>(
      "store a timer",
      (store, signal) => store.swap?.(swaps, signal, true) ?? store.put(timers, signal, true),
    );
    releaser.stored(timers[0]!);
  }

  /** @param ids The ids of the cancelable messages of this write. Such a message keeps its id, so that `cancel` finds it. */
  #entryOf({ delivery, key, isDue, isIdTaken }: Joining, ids: Set<string>): StoredTimer {
    const { calls, host: { clock, transport }, names, writer } = this.#parts;
    const message = copyOfDelivery(delivery, this.queue, transport.forCompanion);
    const timer = writer.timerOf(this.queue, message, clock.now(), { isCopy: true });
    // Where an address feeds several queues, a cancel would reach only the copy of one.
    const keepsId = timer.id !== timer.version && !isIdTaken && !ids.has(timer.id) &&
      calls.swaps && names.servedBy(this.queue).length === 1;
    if (keepsId) ids.add(timer.id);
    return {
      ...timer,
      id: keepsId ? timer.id : timer.version,
      queue: this.name,
      dueAtMs: isDue ? this.rounds.head - 1 : this.rounds.next(key),
    };
  }
}
