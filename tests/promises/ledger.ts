/**
 * The _ledger_ records one trial: which publishes the broker confirmed, and what the workers did
 * with each message. The trial waits on the ledger while it runs, and audits it afterwards.
 *
 * A message's _serial_ is its number in publish order. A message has _ended_ once it is handled or
 * dead-lettered. Workers are numbered from 0, in the order in which they start.
 *
 * @module
 */

import { mkdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { systemClock } from "@bq/core/codec";
import type { Entry } from "./plan.ts";

/** A wait times out if no message ends and no worker dies for this long. */
const PROGRESS_TIMEOUT_MS = 60_000;
/** How often to poll a synchronous check, which reads the ledger. */
const SYNC_POLL_MS = 10;
/** How often to poll an asynchronous check, which queries a server. */
const ASYNC_POLL_MS = 100;

type Check = () => boolean | Promise<boolean>;

/** A worker that was killed, by a message or from outside. */
export interface Death {
  readonly worker: number;
  /** The number of messages published so far. The worker can only have held lower serials. */
  readonly published: number;
}

/** An entry, with the worker that wrote it and the time. */
export type Line<Of = Entry> = Of & { readonly worker: number; readonly atMs: number };

export class Ledger {
  /** The serial of each confirmed message, by its id. */
  readonly confirmed: Map<string, number> = new Map();
  /** The number of serials allocated so far, whether or not their publishes were confirmed. */
  published = 0;
  /** The number of worker processes that were started. */
  spawned = 0;
  readonly deaths: Death[] = [];
  /**
   * The messages that a busy worker kept while another worker was idle. If the broker orders by
   * key, only the first message of each key is listed.
   */
  readonly hoarded: number[] = [];
  /** The clients that did not recover after their connections were dropped. */
  readonly cutOff: ("publisher" | "worker")[] = [];
  readonly lines: Line[] = [];
  /** The serials that were handled or reported as dead letters. */
  readonly ended: Set<number> = new Set();
  readonly #byKind: Map<Entry["is"], Line[]> = new Map();
  #loadedWorkers = 0;
  #failure: string | undefined;

  append(line: Line): void {
    this.lines.push(line);
    if (!this.#byKind.has(line.is)) this.#byKind.set(line.is, []);
    this.#byKind.get(line.is)!.push(line);
    if (line.is === "event" && line.type === "loaded") this.#loadedWorkers++;
    if (line.is === "done") this.ended.add(line.n);
    if (line.is === "event" && line.type === "deadLettered") {
      this.ended.add(this.confirmed.get(line.messageId!) ?? -1);
    }
  }

  of<Kind extends Entry["is"]>(kind: Kind): readonly Line<Entry & { is: Kind }>[] {
    return (this.#byKind.get(kind) ?? []) as Line<Entry & { is: Kind }>[];
  }

  /** Returns the peak number of messages that a worker has held or requested at a time. */
  heldBy(number: number): number {
    return this.of("holds").findLast(({ worker }) => worker === number)?.count ?? 0;
  }

  events(type: string): Line<Entry & { is: "event" }>[] {
    return this.of("event").filter((line) => line.type === type);
  }

  /** The confirmed serials that have not ended. */
  get unfinished(): number[] {
    return [...this.confirmed.values()].filter((n) => !this.ended.has(n));
  }

  /** Makes every current and future wait reject, unless its check passes. */
  giveUp(why: string): void {
    this.#failure ??= why;
  }

  /**
   * Waits until `check` passes, and rejects if progress stops first. Progress means that a message
   * ends or a worker dies. `Workers` limits the number of deaths.
   */
  async until(what: string, check: Check): Promise<void> {
    if (await this.reaches(what, check)) return;
    this.giveUp(`progress has stopped; unfinished messages: ${this.unfinished}`);
    throw this.#waitError(what);
  }

  /**
   * Like `until`, but returns false if progress stops, so that the audit can count what is left.
   */
  async reaches(
    what: string,
    check: Check,
    timeoutMs: number = PROGRESS_TIMEOUT_MS,
  ): Promise<boolean> {
    const progress = (): number => this.ended.size + this.deaths.length;
    let lastProgress = progress();
    let sinceMs = Date.now();
    for (;;) {
      const answer = check();
      if (await answer) return true;
      if (this.#failure) throw this.#waitError(what);
      // A busy machine can be slow to load a worker's program, so that time does not count.
      const isLoading = this.#loadedWorkers < this.spawned;
      if (isLoading || progress() > lastProgress) {
        lastProgress = progress();
        sinceMs = Date.now();
      }
      if (Date.now() - sinceMs > timeoutMs) return false;
      await systemClock.sleep(answer === false ? SYNC_POLL_MS : ASYNC_POLL_MS);
    }
  }

  #waitError(what: string): Error {
    return new Error(`Gave up waiting until ${what}: ${this.#failure}\n${this.#summary}`);
  }

  /** The number of events of each type, with the text of the last one. */
  get #summary(): string {
    const byType = Map.groupBy(this.of("event"), ({ type, code }) => code ?? type);
    return [...byType].map(([type, all]) =>
      `${all.length} ${type}: ${all.at(-1)!.text.split("\n")[0]}`
    )
      .join("\n");
  }
}

/** Saves the entries of a failed trial, because a rare failure may be hard to reproduce. */
export function saveEntries({ lines }: Ledger, file: string): void {
  mkdirSync(dirname(file), { recursive: true });
  writeFileSync(file, lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  console.log(`the entries of this trial are in ${file}`);
}
