/**
 * Rule 7: the line of a fair queue changes nothing but the order. A move uses no attempt, a kill repeats a bounded
 * number of messages, a cancel holds, and a message that crashes its worker is found.
 *
 * @module
 */

import type { ClaimedTimers, StoredTimer, TimerSwap } from "@bq/core/companion";
import type { Settlement } from "@bq/core/transport";
import type { Taken } from "../broker.ts";
import type { Client } from "../client.ts";
import { isLine, timersOf } from "../fair.ts";
import type { Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/** The most messages that a kill repeats. */
const MAX_REPEATS = 500;

/** The most workers that one message may crash: the ten deliveries that a broker allows, and two more. */
const MAX_CRASHES = 12;

/** An entry of the line. */
interface Entry {
  readonly work: Work;
  /** The worker that has stored it and still has the original, or has claimed it. */
  owner: Client | undefined;
  isClaimed: boolean;
}

/** It also tells rule 1 which messages are both in the line and on the broker when their worker ends. */
export class Line implements Rule {
  readonly #world: World;
  /** By version. */
  readonly #entries: Map<string, Entry> = new Map();
  /** The other timers that workers have stored, by version. */
  readonly #copies: Map<string, { readonly work: Work | undefined; readonly client: Client }> =
    new Map();
  /** The worker that has last retried each work through the broker. It must withdraw a timer that it has stored too. */
  readonly #retriedBy: Map<Work, Client> = new Map();
  readonly #cancelled: Set<Work> = new Set();
  readonly #runs: Map<Work, number> = new Map();
  readonly #crashes: Map<Work, number> = new Map();
  #kills = 0;
  #repeats = 0;

  constructor(world: World) {
    this.#world = world;
  }

  stored(client: Client, method: string, args: readonly unknown[], answer: unknown): void {
    const { log, stores } = this.#world;
    const isUncertain = stores.outageOf("companion")?.how === "isUncertain";
    if (method === "claim") {
      for (const { version } of (answer as ClaimedTimers).timers) {
        const entry = this.#entries.get(version);
        if (entry === undefined) continue;
        Object.assign(entry, { owner: client, isClaimed: true });
        log.seen.add(`line released by a ${client.isFair ? "fair" : "plain"} worker`);
      }
    }
    const swaps = method === "swap" ? args[0] as TimerSwap[] : [];
    for (const [at, timer] of timersOf(method, args).entries()) {
      if (method === "swap" && (answer as boolean[])[at] === false) continue;
      const putBack = isLine(timer.queue) &&
        this.#entries.get(swaps[at]?.expected?.version ?? "");
      if (putBack) {
        if (putBack.owner?.isAlive === false) log.seen.add("line recovered");
        if (putBack.owner === client && swaps[at]!.expected!.version === timer.version) {
          putBack.owner = undefined;
        }
        this.#entries.delete(swaps[at]!.expected!.version);
        this.#entries.set(timer.version, putBack);
        continue;
      }
      const entry = this.#entries.get(timer.version);
      if (method === "postpone") {
        if (entry?.owner === client) entry.owner = undefined;
      } else if (method === "remove" || !isLine(timer.queue)) {
        this.#entries.delete(timer.version);
        if (method === "remove") this.#copies.delete(timer.version);
        else this.#copies.set(timer.version, { work: this.#workOf(timer), client });
        // The retry of any queue goes on in the broker's own way when its timer is uncertain.
        if (method !== "remove" && isUncertain) this.#mayRepeat(this.#workOf(timer));
      } else {
        const work = this.#workOf(timer)!;
        this.#entries.set(timer.version, { work, owner: client, isClaimed: false });
        work.movedAtMs = this.#world.time.nowMs;
        if (log.traced) log.step(client.name, `moves ${work}`);
        log.seen.add(isUncertain ? "line uncertain" : `line moved on ${this.#world.kind.name}`);
      }
    }
  }

  settled(taken: Taken, settlement: Settlement | undefined): void {
    // With or without a line, a copy that waits for a limit has none of the broker's evidence.
    const isCopied = settlement?.kind === "retry" || settlement?.kind === "release";
    if (isCopied) this.#crashes.delete(taken.work);
    if (isCopied) this.#retriedBy.set(taken.work, taken.client);
    else if (this.#retriedBy.get(taken.work) === taken.client) this.#retriedBy.delete(taken.work);
    if (!taken.isInIntake) return;
    const { work, item, client } = taken;
    if (settlement?.kind === "ack") {
      const own = [...this.#entries.values()].filter((one) => one.work === work && !one.isClaimed);
      for (const entry of own) if (entry.owner === client) entry.owner = undefined;
      return;
    }
    // What cannot be moved must go back, and then the broker counts it.
    const mayReturn = item.deliveries > 1 || this.#world.stores.hasFailed("companion");
    if (!this.#world.kind.counts || mayReturn || client.isPastDeadline) return;
    this.#world.broken("7 a move uses no attempt", `${client.name} gives ${work} back`);
  }

  cancelled(work: Work): void {
    this.#cancelled.add(work);
    for (const [version, entry] of this.#entries) {
      if (entry.work !== work) continue;
      this.#world.log.seen.add("line cancelled");
      this.#entries.delete(version);
    }
  }

  handlerBegins({ work }: Taken): void {
    const world = this.#world;
    this.#runs.set(work, (this.#runs.get(work) ?? 0) + 1);
    if (this.#cancelled.has(work) && !work.hasTwin) world.broken("7 a cancel holds", String(work));
    if (work.crashesWorker) this.#crashes.set(work, (this.#crashes.get(work) ?? 0) + 1);
    if (work.crashesWorker && this.#crashes.get(work)! > MAX_CRASHES) {
      work.crashesWorker = false;
      world.broken("7 a message that crashes is found", String(work));
    }
    if (!work.hasReturned || world.has("duplicates") || work.hasFailedCommit) return;
    if (this.#kills === 0 || ++this.#repeats <= this.#kills * MAX_REPEATS) return;
    world.broken("7 a kill repeats few messages", `${this.#repeats} after ${this.#kills} kills`);
  }

  attemptBegins({ work, item }: Taken, attempt: number): void {
    // These brokers count every delivery, so `settled` checks them.
    if (this.#world.kind.counts) return;
    const used = (this.#runs.get(work) ?? 0) + item.crashes;
    if (attempt <= 1 + used || work.mayBeSkipped) return;
    this.#world.broken("7 a move uses no attempt", `${work} has attempt ${attempt}`);
  }

  /** A worker that stops while the store fails can neither withdraw an uncertain move nor remove a released entry. */
  ended(client: Client, wasCutOff: boolean): void {
    if (wasCutOff) this.#kills++;
    if (!wasCutOff && !this.#world.stores.hasFailedSince("companion", client.stoppedAtMs)) return;
    for (const { work, owner } of this.#entries.values()) {
      if (owner === client) this.#mayRepeat(work);
    }
    if (!wasCutOff) return;
    for (const { work, client: writer } of this.#copies.values()) {
      if (work && writer === client && this.#retriedBy.get(work) === client) this.#mayRepeat(work);
    }
  }

  end(): void {
    const world = this.#world;
    for (const work of world.works.filter(({ crashesWorker }) => crashesWorker)) {
      if (work.isDeadLettered && work.movedAtMs !== undefined) world.log.seen.add("line crasher");
    }
  }

  #mayRepeat(work: Work | undefined): void {
    if (work) work.hasTwin = true;
  }

  #workOf({ data }: StoredTimer): Work | undefined {
    const text = new TextDecoder().decode(data.subarray(0, 2_000));
    const id = /"meta":\{[^}]*?"id":"([^"]+)"/.exec(text)?.[1];
    return this.#world.byId.get(id ?? "");
  }
}
