/**
 * Decides where a claim looks for rows. Rows that cannot be claimed may be many: those behind the oldest row of a
 * key, and those in a backoff. So a claim reads one window of rows, and a position moves past windows that have
 * nothing to give. Rows before the position are found by their ids, where this store has freed them, or when the
 * position returns to the oldest row.
 *
 * @module
 */

import { systemClock } from "../core/clock.ts";
import { MAX_BATCH_BYTES } from "./batch_bytes.ts";
import { compareIds } from "./columns.ts";

/** Rows that are looked at for each that is wanted: a batch may be in flight, and one be marked. */
const WINDOW_FACTOR = 3;
/** A window that does not fill a batch is followed by a wider one. */
const GROWTH = 4;
const MAX_WIDTH = 10_000;
/** Windows that one claim looks at. */
const MAX_WINDOWS = 10;
/** One of so many claims that do not fill their batch checks for rows behind the window. */
const CHECK_EVERY = 8;
/** Passed rows that may be read again for each claim, and for each millisecond between two claims. */
const REREAD_PER_CLAIM = 100;
const REREAD_PER_MS = 20;
/** Most rows in a backoff that are remembered, and most successors. */
const MAX_REMEMBERED = 10_000;

/** Stands for a successor that was not looked up. */
const UNKNOWN = "";

/** The first `width` pending rows after an id. */
export interface Window {
  readonly after: string;
  readonly width: number;
}

/** A claimed row. */
export interface Found {
  readonly id: string;
  /** Id of the next row with the same queue and key. */
  readonly nextId: string | undefined;
  /** Size of its body. */
  readonly bytes: number;
}

/** The statements of one claim. */
export interface SweepSteps<T> {
  /**
   * Claims the oldest free rows among those of a window and those with the given ids; oldest first. It looks up
   * `nextId` only `withNext`.
   */
  claim(window: Window, ids: readonly string[], withNext: boolean): Promise<T[]>;
  /** The size of a window, and the id before its last `margin` rows; undefined when it has no more than those. */
  measure(window: Window, margin: number): Promise<{ id: string; rows: number } | undefined>;
}

/** The position of a store's claims. It only guides the search: the statement decides what may be claimed. */
export class Sweep {
  #after = "0";
  /** Width of the next window while the position moves; 0 while it rests. */
  #width = 0;
  /** Passed rows that may not be read again yet; at 0 the position returns to the oldest row. */
  #debt = 0;
  #lastClaimMs = 0;
  /** True when no claim has ended since the search began at the oldest row. */
  #fresh = true;
  /** Claims that may leave their batch unfilled before the position moves. */
  #unchecked = 0;
  /** Successors of claimed rows, by the id of the claimed row. */
  readonly #successors: Map<string, string> = new Map();
  /** False until the position first moves: each window finds the successors then, and a lookup is wasted. */
  #withNext = false;
  /** True when a row has ended whose successor is unknown, so that the position may have passed it. */
  #missed = false;
  /** Rows that this store has freed, and when they are due by `Clock.elapsed`. */
  readonly #freed: Map<string, number> = new Map();

  /**
   * Claims from the first window that has a row to give.
   *
   * @param limit Rows that are wanted.
   * @param quick True if an empty answer need not cover the rows before the position.
   * @param steps The statements.
   * @returns The rows; undefined when it found none and has not reached the last row.
   */
  async next<T extends Found>(
    limit: number,
    quick: boolean,
    steps: SweepSteps<T>,
  ): Promise<T[] | undefined> {
    if (this.#missed) this.rewind();
    if (this.#width === 0) {
      this.#debt -= REREAD_PER_CLAIM + (systemClock.elapsed() - this.#lastClaimMs) * REREAD_PER_MS;
      if (this.#debt <= 0) this.rewind();
    }
    for (let windows = 0; windows < MAX_WINDOWS; windows++) {
      const found = await this.#look(limit, steps, windows > 0);
      if (found.length === 0 && this.#width > 0) continue;
      if (found.length > 0 || quick || this.#fresh) {
        this.#fresh = false;
        this.#lastClaimMs = systemClock.elapsed();
        return found;
      }
      this.rewind();
    }
    return undefined;
  }

  /** Lets the next claim begin at the oldest row. */
  rewind(): void {
    if (this.#after !== "0") [this.#after, this.#width, this.#unchecked] = ["0", 0, 0];
    this.#debt = 0;
    this.#fresh = true;
    this.#missed = false;
  }

  /** Notes that rows are published or parked, so that the next rows of their keys may be free. */
  ended(ids: readonly string[]): void {
    for (const id of ids) {
      const nextId = this.#successors.get(id);
      if (nextId === UNKNOWN) this.#missed = true;
      else if (nextId !== undefined) this.#freed.set(nextId, 0);
      this.#successors.delete(id);
    }
  }

  /** Notes that claimed rows are free again after `waitMs`. */
  released(ids: readonly string[], waitMs: number): void {
    // The database counts whole milliseconds.
    const dueMs = waitMs === 0 ? 0 : systemClock.elapsed() + waitMs + 1;
    for (const id of ids) {
      this.#successors.delete(id);
      if (waitMs === 0 || this.#freed.size < MAX_REMEMBERED) this.#freed.set(id, dueMs);
    }
  }

  /** Claims from one window, and moves the position. `again`: the look before this one found nothing. */
  async #look<T extends Found>(limit: number, steps: SweepSteps<T>, again: boolean): Promise<T[]> {
    const narrow = Math.max(limit, Math.min(MAX_WIDTH, limit * WINDOW_FACTOR));
    const moving = this.#width > 0;
    const window = { after: this.#after, width: Math.max(narrow, this.#width) };
    // Measured first, so that the position passes no row that the claim has not seen. The margin stays ahead
    // of it, because transactions commit out of the order of their ids.
    const end = moving ? await steps.measure(window, narrow) : undefined;
    this.#withNext ||= end !== undefined;
    const seen = again && moving && end === undefined;
    const found = seen ? [] : await this.#claim(limit, steps, window);
    // A claim beside this one has moved the position.
    if (window.after !== this.#after) return found;
    const full = found.length === limit || bytesOf(found) >= MAX_BATCH_BYTES;
    if (end !== undefined) {
      this.#pass(
        full && compareIds(found.at(-1)!.id, end.id) < 0 ? found.at(-1)!.id : end.id,
        end.rows,
      );
    }
    const behind = moving
      ? end?.rows === window.width
      : found.length === 0 || this.#unchecked-- <= 0;
    this.#width = behind && !full
      ? Math.max(2 * narrow, Math.min(MAX_WIDTH, window.width * GROWTH))
      : 0;
    if (moving) this.#unchecked = behind ? 0 : CHECK_EVERY;
    return found;
  }

  #pass(id: string, rows: number): void {
    if (compareIds(id, this.#after) <= 0) return;
    this.#debt += Math.min(rows, Number(id) - Number(this.#after));
    this.#after = id;
  }

  async #claim<T extends Found>(limit: number, steps: SweepSteps<T>, window: Window): Promise<T[]> {
    const nowMs = systemClock.elapsed();
    const ids: string[] = [];
    for (const [id, dueMs] of this.#freed) if (dueMs <= nowMs && ids.push(id) === limit) break;
    const withNext = this.#withNext;
    const found = await steps.claim(window, ids, withNext);
    // The rows behind the one that has filled the batch are still free.
    const last = bytesOf(found) >= MAX_BATCH_BYTES ? found.at(-1) : undefined;
    for (const id of ids) if (!last || compareIds(id, last.id) <= 0) this.#freed.delete(id);
    if (this.#successors.size > MAX_REMEMBERED + 2 * limit) this.#successors.clear();
    for (const { id, nextId } of found) {
      if (nextId !== undefined || !withNext) this.#successors.set(id, nextId ?? UNKNOWN);
    }
    return found;
  }
}

/** Returns the size of the bodies of some rows. */
export function bytesOf(found: readonly Found[]): number {
  return found.reduce((sum, { bytes }) => sum + bytes, 0);
}
