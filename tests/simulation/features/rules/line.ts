/**
 * Rule 7: a fair queue changes only the order of messages. Its workers _move_ the broker's backlog
 * into the _line_, a list of timers in the companion store. Later they claim those entries and
 * _release_ them to the broker. A move must use no attempt, a kill may repeat only a bounded number
 * of messages, a cancelled message must not run, and a message that crashes workers must be found.
 *
 * @module
 */

import type { ClaimedTimers, CounterChange, StoredTimer, TimerSwap } from "@bq/core/companion";
import type { Settlement } from "@bq/core/transport";
import type { DeliveryRecord } from "../broker.ts";
import type { Client } from "../client.ts";
import { isLine, timersOf } from "../fair.ts";
import type { Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

const MAX_REPEATS_PER_KILL = 500;

/** How many workers one message may crash: the ten deliveries that a broker allows, plus two. */
const MAX_CRASHES = 12;

/** The size at which the line is full. No history reaches its other limit, of 200,000 messages. */
const MAX_LINE_BYTES = 128 * 2 ** 20;

/** How long a worker tries no move after it has found the line full. */
const FULL_LINE_BACKOFF_MS = 1_000;

interface LineEntry {
  readonly work: Work;
  /** The worker that has claimed the entry, or stored it without yet acknowledging the original. */
  owner: Client | undefined;
  isClaimed: boolean;
}

/**
 * Mirrors the line by watching the companion's calls. When a worker exits, it also tells rule 1
 * (`repeats.ts`) which messages may repeat because they are both in the line and on the broker.
 */
export class Line implements Rule {
  readonly #world: World;
  /** The entries of the line, by timer version. */
  readonly #entries: Map<string, LineEntry> = new Map();
  /** The timers outside the line, such as retries, and the workers that stored them, by version. */
  readonly #otherTimers: Map<string, { readonly work: Work | undefined; readonly client: Client }> =
    new Map();
  /**
   * The worker that last retried each message through the broker. If that worker also stored a
   * timer for the retry, it must withdraw the timer.
   */
  readonly #retriedBy: Map<Work, Client> = new Map();
  readonly #cancelled: Set<Work> = new Set();
  readonly #runCounts: Map<Work, number> = new Map();
  readonly #crashCounts: Map<Work, number> = new Map();
  /** When each worker last read in the store that the line is full. */
  readonly #foundFullAtMs: Map<Client, number> = new Map();
  #kills = 0;
  /** How many times a message that had succeeded ran again, counted from the first kill. */
  #repeats = 0;

  constructor(world: World) {
    this.#world = world;
  }

  companionCallApplied(
    client: Client,
    method: string,
    args: readonly unknown[],
    answer: unknown,
  ): void {
    const { log, stores } = this.#world;
    const isUncertain = stores.outageOf("companion")?.how === "isUncertain";
    if (method === "change" && showsFullLine(args[0] as CounterChange[], answer as number[])) {
      this.#foundFullAtMs.set(client, this.#world.time.nowMs + stores.latencyMs);
    }
    if (method === "claim") {
      for (const { version } of (answer as ClaimedTimers).timers) {
        const entry = this.#entries.get(version);
        if (entry === undefined) continue;
        Object.assign(entry, { owner: client, isClaimed: true });
        log.seen.add(`line released by a ${client.isFair ? "fair" : "plain"} worker`);
      }
    }
    const swaps = method === "swap" ? args[0] as TimerSwap[] : [];
    for (const [index, timer] of timersOf(method, args).entries()) {
      if (method === "swap" && (answer as boolean[])[index] === false) continue;
      // A swap that replaces a known entry puts it back into the line, perhaps with a new version.
      const oldEntry = isLine(timer.queue) &&
        this.#entries.get(swaps[index]?.expected?.version ?? "");
      if (oldEntry) {
        if (oldEntry.owner?.isAlive === false) log.seen.add("line recovered");
        if (oldEntry.owner === client && swaps[index]!.expected!.version === timer.version) {
          oldEntry.owner = undefined;
        }
        this.#entries.delete(swaps[index]!.expected!.version);
        this.#entries.set(timer.version, oldEntry);
        continue;
      }
      const entry = this.#entries.get(timer.version);
      if (method === "postpone") {
        if (entry?.owner === client) entry.owner = undefined;
      } else if (method === "remove" || !isLine(timer.queue)) {
        this.#entries.delete(timer.version);
        if (method === "remove") this.#otherTimers.delete(timer.version);
        else this.#otherTimers.set(timer.version, { work: this.#findWork(timer), client });
        // On any queue, a retry whose timer write is uncertain also goes through the broker.
        if (method !== "remove" && isUncertain) this.#allowRepeat(this.#findWork(timer));
      } else {
        // A new timer in the line is a move.
        const work = this.#findWork(timer)!;
        this.#entries.set(timer.version, { work, owner: client, isClaimed: false });
        work.movedAtMs = this.#world.time.nowMs;
        work.movedBy = client.name;
        work.isInLine = true;
        if (log.traced) log.step(client.name, `moves ${work}`);
        log.seen.add(
          isUncertain ? "line uncertain" : `line moved on ${this.#world.brokerKind.name}`,
        );
      }
    }
  }

  settled(taken: DeliveryRecord, settlement: Settlement | undefined): void {
    // A retry or release may publish a copy, which loses the broker's count of crashes.
    const isCopied = settlement?.kind === "retry" || settlement?.kind === "release";
    if (isCopied) this.#crashCounts.delete(taken.work);
    if (isCopied) this.#retriedBy.set(taken.work, taken.client);
    else if (this.#retriedBy.get(taken.work) === taken.client) this.#retriedBy.delete(taken.work);
    // The remaining checks concern moves, which settle a delivery in the worker's receive buffer.
    if (!taken.isInIntake) return;
    const { work, item, client } = taken;
    if (settlement?.kind === "ack") {
      const unclaimedEntries = [...this.#entries.values()].filter((entry) =>
        entry.work === work && !entry.isClaimed
      );
      for (const entry of unclaimedEntries) if (entry.owner === client) entry.owner = undefined;
      return;
    }
    // If the broker counts deliveries, a requeue uses an attempt. Allow it only if a move may be
    // impossible: after a redelivery, a companion outage or the shutdown deadline.
    const mayRequeue = item.deliveries > 1 || this.#world.stores.hasFailed("companion");
    if (!this.#world.brokerKind.counts || mayRequeue || client.isPastDeadline) return;
    // A full line also prevents the move, and a worker that stops cannot keep the message.
    const backoffUntilMs = (this.#foundFullAtMs.get(client) ?? -Infinity) + FULL_LINE_BACKOFF_MS;
    if (settlement === undefined && client.stoppedAtMs <= backoffUntilMs) {
      this.#world.log.seen.add("line full at a stop");
      return;
    }
    this.#world.reportViolation("7 a move uses no attempt", `${client.name} gives ${work} back`);
  }

  cancelled(work: Work): void {
    this.#cancelled.add(work);
    for (const [version, entry] of this.#entries) {
      if (entry.work !== work) continue;
      this.#world.log.seen.add("line cancelled");
      this.#entries.delete(version);
    }
  }

  handlerBegins({ work }: DeliveryRecord): void {
    const world = this.#world;
    this.#runCounts.set(work, (this.#runCounts.get(work) ?? 0) + 1);
    if (this.#cancelled.has(work) && !work.mayHaveDuplicate) {
      world.reportViolation("7 a cancel holds", String(work));
    }
    if (work.crashesWorker) this.#crashCounts.set(work, (this.#crashCounts.get(work) ?? 0) + 1);
    if (work.crashesWorker && this.#crashCounts.get(work)! > MAX_CRASHES) {
      work.crashesWorker = false;
      world.reportViolation("7 a message that crashes is found", String(work));
    }
    if (!work.hasReturned || world.has("duplicates") || work.hasFailedCommit) return;
    if (this.#kills === 0 || ++this.#repeats <= this.#kills * MAX_REPEATS_PER_KILL) return;
    world.reportViolation(
      "7 a kill repeats few messages",
      `${this.#repeats} after ${this.#kills} kills`,
    );
  }

  attemptBegins({ work, item }: DeliveryRecord, attempt: number): void {
    // These brokers count every delivery as an attempt, so `settled` checks the rule for them.
    if (this.#world.brokerKind.counts) return;
    const usedAttempts = (this.#runCounts.get(work) ?? 0) + item.crashes;
    if (attempt <= 1 + usedAttempts || work.mayBeSkipped) return;
    this.#world.reportViolation("7 a move uses no attempt", `${work} has attempt ${attempt}`);
  }

  /**
   * Allows the worker's entries to repeat if it was killed, its shutdown timed out, or it stopped
   * during an outage. It could then neither undo an uncertain move nor remove a released entry.
   */
  workerExited(client: Client, wasCutOff: boolean): void {
    if (wasCutOff) this.#kills++;
    if (!wasCutOff && !this.#world.stores.hasFailedSince("companion", client.stoppedAtMs)) return;
    for (const { work, owner } of this.#entries.values()) {
      if (owner === client) this.#allowRepeat(work);
    }
    if (!wasCutOff) return;
    for (const { work, client: writer } of this.#otherTimers.values()) {
      if (work && writer === client && this.#retriedBy.get(work) === client) {
        this.#allowRepeat(work);
      }
    }
  }

  checkAtEnd(): void {
    const world = this.#world;
    for (const work of world.works.filter(({ crashesWorker }) => crashesWorker)) {
      if (work.isDeadLettered && work.movedAtMs !== undefined) world.log.seen.add("line crasher");
    }
  }

  #allowRepeat(work: Work | undefined): void {
    if (work) work.mayHaveDuplicate = true;
  }

  /** Finds a timer's message by the `meta.id` near the start of the stored envelope. */
  #findWork({ data }: StoredTimer): Work | undefined {
    const text = new TextDecoder().decode(data.subarray(0, 2_000));
    const id = /"meta":\{[^}]*?"id":"([^"]+)"/.exec(text)?.[1];
    return this.#world.byId.get(id ?? "");
  }
}

/** Returns true if the totals of a call to `change` include the size of a line that is full. */
function showsFullLine(changes: readonly CounterChange[], totals: readonly number[]): boolean {
  return changes.some(({ key }, i) => /^line .* bytes$/.test(key) && totals[i]! >= MAX_LINE_BYTES);
}
