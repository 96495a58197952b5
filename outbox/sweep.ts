/**
 * Decides which part of the outbox table `SqlOutboxStore` searches when it claims rows.
 *
 * Many pending rows may be unclaimable, because they wait for an older row with the same key or are
 * in backoff. To avoid rereading all of them on every claim:
 *
 * 1. A claim reads only a _window_: a limited number of pending rows after a _cursor_.
 * 2. If claims keep returning partial batches, the search _scans_: it widens the window and moves
 *    the cursor past the rows that it could not claim.
 * 3. Rows that this store frees are claimed by id, even if the cursor has passed them. These are
 *    released rows, and the _successor_ (next row with the same queue and key) of a finished row.
 * 4. Other skipped rows are found when the cursor _rewinds_ to the oldest row. Rereading them is
 *    costly, so the more rows the cursor has skipped, the longer it waits before it rewinds.
 *    About 20,000 rows are reread per second, so with a million skipped rows, it can take a minute
 *    to notice that another process has unparked one.
 *
 * @module
 */

import { systemClock } from "../core/clock.ts";
import { MAX_BATCH_BYTES } from "./batch_bytes.ts";
import { compareIds } from "./columns.ts";

/** A normal window spans three batches, because one may be in flight and one still being marked. */
const BATCHES_PER_WINDOW = 3;
/** During a scan, the window grows by this factor each time that it fails to fill a batch. */
const SCAN_GROWTH_FACTOR = 4;
const MAX_WINDOW_WIDTH = 10_000;
/** Maximum number of windows that one claim searches before it reports an unfinished search. */
const MAX_WINDOWS_PER_CLAIM = 10;
/**
 * Once a scan has reached the last row, this many claims must pass before a partial batch starts
 * another scan. An empty claim starts one regardless.
 */
const CLAIMS_BETWEEN_SCANS = 8;
/** How much of `#rereadDebt` is paid off per claim, and per millisecond between claims. */
const REREAD_ROWS_PER_CLAIM = 100;
const REREAD_ROWS_PER_MS = 20;
/** Limits how many rows in backoff, and how many successors, are remembered. */
const MAX_REMEMBERED_ROWS = 10_000;

/** Stands in for the id of a successor that was not looked up. */
const UNKNOWN_SUCCESSOR = "";

/** The first `width` pending rows whose id is greater than `after`. */
export interface Window {
  readonly after: string;
  readonly width: number;
}

export interface ClaimedRow {
  readonly id: string;
  /** Id of the row's successor. Undefined if it has none, or if it was not looked up. */
  readonly nextId: string | undefined;
  /** Size of the row's body. */
  readonly bytes: number;
}

/** The furthest that a scan may move the cursor within one window. */
interface ScanEnd {
  readonly id: string;
  /** Number of rows in the whole window. */
  readonly rows: number;
}

/** The database queries for one claim, which `claims.ts` implements. */
export interface ClaimQueries<T> {
  /**
   * Claims the oldest claimable rows among those in `window` and those in `ids`, and returns them
   * oldest first. Looks up `nextId` only if `withNext` is true.
   */
  claim(window: Window, ids: readonly string[], withNext: boolean): Promise<T[]>;
  /**
   * Returns the number of rows in `window`, and the id just before its last `margin` rows. Returns
   * undefined if the window has `margin` rows or fewer.
   */
  measure(window: Window, margin: number): Promise<ScanEnd | undefined>;
}

/** The search state of one store. It only guides the search: the SQL decides what is claimable. */
export class Sweep {
  /** The id after which the next window starts. `"0"` starts at the oldest row. */
  #cursor = "0";
  /** Width of the next window during a scan, or 0 when not scanning. */
  #scanWidth = 0;
  /** Grows with skipped rows, and shrinks with claims and time. At 0 or less, `claimNext` rewinds. */
  #rereadDebt = 0;
  #lastClaimMs = 0;
  /** True if no claim has completed since the search started from the oldest row. */
  #isScanFromOldestRow = true;
  /** Counts down non-empty claims, full or not. At 0 or less, a partial batch starts a scan. */
  #claimsUntilScan = 0;
  /** Maps the id of each claimed row to the id of its successor. */
  readonly #successors: Map<string, string> = new Map();
  /** False until the cursor first moves. Before that, windows find successors without a lookup. */
  #shouldLookUpSuccessors = false;
  /** True if a row with an unknown successor has finished. The cursor may be past the successor. */
  #mayHaveMissedRow = false;
  /** Maps the id of each freed row to its due time by `Clock.elapsed`, or to 0 if it is due now. */
  readonly #freed: Map<string, number> = new Map();

  /**
   * Claims up to `limit` rows from the first window that has a claimable row.
   *
   * @param maySkipBlocked If true, may return empty without rechecking rows before the cursor.
   * @returns The rows, or undefined if none was found and the search is still unfinished.
   */
  async claimNext<T extends ClaimedRow>(
    limit: number,
    maySkipBlocked: boolean,
    queries: ClaimQueries<T>,
  ): Promise<T[] | undefined> {
    if (this.#mayHaveMissedRow) this.rewind();
    if (!this.#isScanning) {
      this.#payOffRereadDebt();
      if (this.#rereadDebt <= 0) this.rewind();
    }
    for (let windowCount = 0; windowCount < MAX_WINDOWS_PER_CLAIM; windowCount++) {
      const claimed = await this.#claimFromWindow(limit, queries, windowCount > 0);
      const isEmpty = claimed.length === 0;
      if (isEmpty && this.#isScanning) continue;
      const mayReturnEmpty = maySkipBlocked || this.#isScanFromOldestRow;
      if (!isEmpty || mayReturnEmpty) {
        this.#isScanFromOldestRow = false;
        this.#lastClaimMs = systemClock.elapsed();
        return claimed;
      }
      // Nothing is claimable after the cursor, so check the skipped rows before returning empty.
      this.rewind();
    }
    return undefined;
  }

  /** Makes the next claim start at the oldest row. */
  rewind(): void {
    if (this.#cursor !== "0") {
      this.#cursor = "0";
      this.#scanWidth = 0;
      this.#claimsUntilScan = 0;
    }
    this.#rereadDebt = 0;
    this.#isScanFromOldestRow = true;
    this.#mayHaveMissedRow = false;
  }

  /** Records that rows were published or parked (given up on), which may free their successors. */
  onRowsFinished(ids: readonly string[]): void {
    for (const id of ids) {
      const nextId = this.#successors.get(id);
      if (nextId === UNKNOWN_SUCCESSOR) this.#mayHaveMissedRow = true;
      else if (nextId !== undefined) this.#freed.set(nextId, 0);
      this.#successors.delete(id);
    }
  }

  /** Records that claimed rows become claimable again after `waitMs`. */
  onRowsReleased(ids: readonly string[], waitMs: number): void {
    // Add 1 ms, because the database counts in whole milliseconds.
    const dueMs = waitMs === 0 ? 0 : systemClock.elapsed() + waitMs + 1;
    for (const id of ids) {
      this.#successors.delete(id);
      if (waitMs === 0 || this.#freed.size < MAX_REMEMBERED_ROWS) this.#freed.set(id, dueMs);
    }
  }

  get #isScanning(): boolean {
    return this.#scanWidth > 0;
  }

  #payOffRereadDebt(): void {
    const sinceLastClaimMs = systemClock.elapsed() - this.#lastClaimMs;
    this.#rereadDebt -= REREAD_ROWS_PER_CLAIM + sinceLastClaimMs * REREAD_ROWS_PER_MS;
  }

  /** Claims from one window, moves the cursor, and decides whether the next window is a scan. */
  async #claimFromWindow<T extends ClaimedRow>(
    limit: number,
    queries: ClaimQueries<T>,
    previousWasEmpty: boolean,
  ): Promise<T[]> {
    const baseWidth = Math.max(limit, Math.min(MAX_WINDOW_WIDTH, limit * BATCHES_PER_WINDOW));
    const isScanning = this.#isScanning;
    const window = { after: this.#cursor, width: Math.max(baseWidth, this.#scanWidth) };
    // Measure before claiming, so that the cursor never passes a row that the claim has not seen.
    // The cursor stays `baseWidth` rows short of the window's end, because transactions can commit
    // out of id order.
    const scanEnd = isScanning ? await queries.measure(window, baseWidth) : undefined;
    if (scanEnd !== undefined) this.#shouldLookUpSuccessors = true;
    // If no more than those last rows are left, the previous window has just searched them.
    const isWindowAlreadyClaimed = previousWasEmpty && isScanning && scanEnd === undefined;
    const claimed = isWindowAlreadyClaimed
      ? []
      : await this.#claimWithFreedRows(limit, queries, window);
    // If a concurrent claim has moved the cursor, leave the search state to that claim.
    if (window.after !== this.#cursor) return claimed;

    const isBatchFull = claimed.length === limit || reachesByteLimit(claimed);
    if (scanEnd !== undefined) this.#advanceCursor(scanEnd, claimed, isBatchFull);

    let shouldCheckLaterRows: boolean;
    if (isScanning) {
      // A scan continues while its windows are full, because more rows may follow.
      shouldCheckLaterRows = scanEnd?.rows === window.width;
      this.#claimsUntilScan = shouldCheckLaterRows ? 0 : CLAIMS_BETWEEN_SCANS;
    } else if (claimed.length === 0) {
      // An empty claim starts a scan regardless of the countdown.
      shouldCheckLaterRows = true;
    } else {
      shouldCheckLaterRows = this.#claimsUntilScan <= 0;
      this.#claimsUntilScan--;
    }
    const shouldScanNext = shouldCheckLaterRows && !isBatchFull;
    this.#scanWidth = shouldScanNext ? nextScanWidth(window.width, baseWidth) : 0;
    return claimed;
  }

  /**
   * Moves the cursor forward over the rows that a scan has searched. Adds the id gap, at most the
   * number of rows in the window, to `#rereadDebt`.
   */
  #advanceCursor(scanEnd: ScanEnd, claimed: readonly ClaimedRow[], isBatchFull: boolean): void {
    // A full batch may have left claimable rows in the window, so do not pass its last row.
    const stopsAtLastRow = isBatchFull && compareIds(claimed.at(-1)!.id, scanEnd.id) < 0;
    const id = stopsAtLastRow ? claimed.at(-1)!.id : scanEnd.id;
    if (compareIds(id, this.#cursor) <= 0) return;
    this.#rereadDebt += Math.min(scanEnd.rows, Number(id) - Number(this.#cursor));
    this.#cursor = id;
  }

  /** Claims from a window and from the freed rows that are due, and remembers the successors. */
  async #claimWithFreedRows<T extends ClaimedRow>(
    limit: number,
    queries: ClaimQueries<T>,
    window: Window,
  ): Promise<T[]> {
    const freedIds = this.#dueFreedIds(limit);
    const withNext = this.#shouldLookUpSuccessors;
    const claimed = await queries.claim(window, freedIds, withNext);
    this.#forgetFreedRows(freedIds, claimed);
    this.#rememberSuccessors(claimed, limit, withNext);
    return claimed;
  }

  #dueFreedIds(limit: number): string[] {
    const nowMs = systemClock.elapsed();
    const ids: string[] = [];
    for (const [id, dueMs] of this.#freed) {
      if (dueMs <= nowMs) {
        ids.push(id);
        if (ids.length === limit) break;
      }
    }
    return ids;
  }

  /** Forgets the freed rows that a claim has tried, whether or not it got them. */
  #forgetFreedRows(freedIds: readonly string[], claimed: readonly ClaimedRow[]): void {
    // If the byte limit cut the batch short, the freed rows after its last row are still free.
    const cutoff = reachesByteLimit(claimed) ? claimed.at(-1) : undefined;
    for (const id of freedIds) {
      const wasTried = !cutoff || compareIds(id, cutoff.id) <= 0;
      if (wasTried) this.#freed.delete(id);
    }
  }

  #rememberSuccessors(claimed: readonly ClaimedRow[], limit: number, wereLookedUp: boolean): void {
    if (this.#successors.size > MAX_REMEMBERED_ROWS + 2 * limit) this.#successors.clear();
    for (const { id, nextId } of claimed) {
      const mayHaveSuccessor = nextId !== undefined || !wereLookedUp;
      if (mayHaveSuccessor) this.#successors.set(id, nextId ?? UNKNOWN_SUCCESSOR);
    }
  }
}

/** Widens a window for a scan. Twice `baseWidth` is the minimum, so that the cursor can move. */
function nextScanWidth(width: number, baseWidth: number): number {
  return Math.max(2 * baseWidth, Math.min(MAX_WINDOW_WIDTH, width * SCAN_GROWTH_FACTOR));
}

function reachesByteLimit(rows: readonly ClaimedRow[]): boolean {
  return totalBodyBytes(rows) >= MAX_BATCH_BYTES;
}

export function totalBodyBytes(rows: readonly ClaimedRow[]): number {
  return rows.reduce((sum, { bytes }) => sum + bytes, 0);
}
