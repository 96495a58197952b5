/**
 * Implements `peek` and `remove` for one Redis queue. Ready messages are in a list, where they have
 * only an index, and indexes shift whenever an earlier message is removed. There are two causes:
 *
 * - This browser's own removals are known exactly. Each one starts a new _revision_ of the list,
 *   and `updatePosition` translates an index from an older revision to the current one.
 * - Workers and other clients remove messages unannounced. To detect that, a peek reads one extra
 *   message after each page: the _anchor_. If the next page does not begin with the anchor, the
 *   peek searches for it. If it cannot be identified, the peek steps back and skips the messages in
 *   its _trail_, the fingerprints of the messages that it has already yielded.
 *
 * Delayed messages have an anchor and a trail too. If their anchor has fallen due, the peek restarts
 * at the head. Retries keep coming back with new bytes, so a slow peek could restart forever. After
 * its first restart, it therefore uses anchors only until it has yielded at least as many messages
 * as were delayed then, and pages by index from there to the tail. If the indexes shift during that
 * part, it may miss or repeat messages, and warns once.
 *
 * A peek that continues after a cursor finds its first anchor with `cursor.ts`.
 *
 * In-flight messages are paged by index alone, also across cursors: they change so quickly that
 * restarting at their head might never finish. Only ready messages can be removed.
 *
 * Removing many messages deep in a long list is slow. The cost of a filtered redrive or drop grows
 * much faster than the queue, and `--rate` only spreads that cost over time.
 *
 * @module
 */

import {
  BabelQueueError,
  type Peeked,
  type PeekOptions,
  type TransportContext,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { bytesOf, type RedisArgument, type RedisReply } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { connectionError } from "../errors.ts";
import type { Layout, QueueLayout } from "../layouts/layout.ts";
import { REMOVE } from "../lua/scripts.ts";
import { type Cursor, findContinuation, formatCursor, parseCursor } from "./cursor.ts";
import { hashMessage, Trail } from "./trail.ts";

const FIRST_PAGE_SIZE = 16;
/** How many messages after a cursor's index are searched for the cursor's message. */
const CURSOR_LOOKAHEAD = 100;
/**
 * The page size doubles while pages are smaller than this, because Redis walks the list to find
 * each page, which makes many small pages slow. Measured in `bench/operations`.
 */
const TARGET_PAGE_BYTES = 262_144;
/** How far back a peek searches for an anchor that has moved, in pages, on successive tries. */
const LOOKBACK_PAGES: readonly number[] = [0.25, 2, 8];
/** Limits for one call of the remove script, so that other clients do not wait long. */
const MAX_REMOVE_MESSAGES = 1_000;
const MAX_REMOVE_BYTES = 1_048_576;

const STATES = ["ready", "delayed", "inFlight"] as const;

/**
 * The state of the ready list between two of this browser's removals. Revisions link only forward,
 * so that old ones can be garbage-collected. The current revision has neither field.
 */
interface Revision {
  /** The indexes that were removed to reach `next`, in ascending order. */
  removed?: readonly number[];
  next?: Revision;
}

/** An index into the ready list. `revision` is the revision in which the index is valid. */
interface Position {
  index: number;
  revision: Revision;
}

/** Where a peek found a ready message, so that `remove` can find it again. */
interface Origin extends Position {
  readonly browser: Browser;
  /** True once the server has answered a removal. A retry could remove an identical message. */
  wasRemovalAnswered: boolean;
  /** The list element, byte for byte, including any headers. */
  readonly stored: Uint8Array;
}

/** Its constructor returns its argument, so a subclass adds its private fields to that object. */
class ReturnsArgument {
  constructor(object: object) {
    return object;
  }
}

/**
 * Attaches an `Origin` to a peeked message as a private field, which callers cannot see. A
 * `WeakMap` would also work, but slows the `groups` benchmark in `bench/operations`.
 */
class OriginTag extends ReturnsArgument {
  readonly #origin: Origin;

  constructor(message: Peeked, origin: Origin) {
    super(message);
    this.#origin = origin;
  }

  static of(message: object): Origin | undefined {
    return #origin in message ? message.#origin : undefined;
  }
}

/** The next message that a peek expects. Without `stored`, the page is read by index alone. */
interface Anchor extends Position {
  readonly stored: Uint8Array | undefined;
}

/** Consecutive stored messages, beginning at index `start`. */
interface Page {
  readonly start: number;
  readonly members: Uint8Array[];
  /** True if the page may begin with messages that the peek has already yielded. */
  readonly overlaps?: boolean;
}

export class Browser {
  readonly #queue: string;
  readonly #connection: BrokerConnection;
  readonly #layout: QueueLayout;
  readonly #unpack: Layout["unpack"];
  readonly #context: TransportContext;
  #revision: Revision = {};
  /** Resolves when the last queued read or removal has finished. It never rejects. */
  #lastOperation: Promise<unknown> = Promise.resolve();

  constructor(
    queue: string,
    connection: BrokerConnection,
    layout: QueueLayout,
    unpack: Layout["unpack"],
    context: TransportContext,
  ) {
    this.#queue = queue;
    this.#connection = connection;
    this.#layout = layout;
    this.#unpack = unpack;
    this.#context = context;
  }

  /** Lists messages: ready, then delayed, then in flight. */
  async *peek({ max = 100, after }: PeekOptions): AsyncGenerator<Peeked> {
    const cursor = after === undefined ? undefined : parseCursor(this.#queue, after);
    let remaining = max;
    for (const [stateIndex, state] of STATES.entries()) {
      const key = this.#layout.keysByState[state];
      if (key === null || stateIndex < (cursor?.stateIndex ?? 0)) continue;
      let anchor: Anchor = stateIndex === cursor?.stateIndex
        ? await this.#findAnchorAfter(cursor, key)
        : { index: 0, revision: this.#revision, stored: undefined };
      const trail = new Trail();
      // How many more messages to yield before paging by index. Unlimited until a restart.
      let anchoredYieldsLeft = Infinity;
      // While paging by index, the message that begins the next page unless the indexes shift.
      let expectedMember: Uint8Array | undefined;
      let hasWarnedOfShift = false;
      for (let pageSize = FIRST_PAGE_SIZE; remaining > 0;) {
        const count = Math.min(pageSize, remaining);
        const page = await this.#readPage(state, key, anchor, trail, count + 1);
        const { start, members, revision, overlaps } = page;
        if (expectedMember && !hasWarnedOfShift && !bytesEqual(members[0], expectedMember)) {
          hasWarnedOfShift = true;
          this.#warnOfShift();
        }
        const fingerprints = state === "inFlight" ? [] : members.map(hashMessage);
        const nextMember = members.length > count ? members.pop() : undefined; // The next anchor.
        // Start at one byte per message, so that the page stops growing even if all are empty.
        let pageBytes = pageSize;
        if (overlaps) trail.rewind();
        if (overlaps && state === "delayed" && anchoredYieldsLeft === Infinity) {
          anchoredYieldsLeft = await this.#findCountBound(key);
        }
        for (let i = 0; i < members.length; i++) {
          const member = members[i]!;
          pageBytes += member.length;
          // `add` records the message, and returns false if it was yielded before stepping back.
          const isNew = state === "inFlight" || trail.add(fingerprints[i]!);
          if (!isNew) continue;
          const { body, headers } = this.#unpack(member);
          const position = formatCursor(
            stateIndex,
            start + i,
            fingerprints[i],
            fingerprints[i + 1],
          );
          const peeked = { body, headers, state, cursor: position };
          if (state === "ready") this.#attachOrigin(peeked, member, start + i, revision);
          remaining--;
          anchoredYieldsLeft--;
          yield peeked;
        }
        if (nextMember === undefined) break;
        const stored = anchoredYieldsLeft > 0 ? nextMember : undefined;
        anchor = { index: start + count, revision, stored };
        expectedMember = stored === undefined ? nextMember : undefined;
        if (pageBytes < TARGET_PAGE_BYTES) pageSize *= 2;
      }
    }
  }

  #findAnchorAfter(cursor: Cursor, key: string): Promise<Anchor> {
    return this.#withLock("peek at", async () => {
      const readRange = (start: number, count: number) => this.#readRange(key, start, count);
      const continuation = await findContinuation(cursor, CURSOR_LOOKAHEAD, readRange);
      return { ...continuation, revision: this.#revision };
    });
  }

  #warnOfShift(): void {
    const message =
      `the listing of '${this.#queue}' may miss or repeat delayed messages, because ` +
      "they changed faster than it read them. For a complete listing, stop the queue's workers " +
      "and publishers, or read it faster";
    this.#context.emit({ type: "warning", code: "transport", message });
  }

  /** Reads the page at the anchor, along with the revision in which its indexes are valid. */
  #readPage(
    state: typeof STATES[number],
    key: string,
    anchor: Anchor,
    trail: Trail,
    count: number,
  ): Promise<Page & { readonly revision: Revision }> {
    return this.#withLock("peek at", async () => {
      let page: Page;
      if (state === "ready") page = await this.#readFromAnchor(anchor, trail, count);
      else if (state === "delayed") page = await this.#readDelayed(key, anchor, count);
      else page = { start: anchor.index, members: await this.#readRange(key, anchor.index, count) };
      return { ...page, revision: this.#revision };
    });
  }

  /** Records on a ready message where it was found, so that `remove` accepts it. */
  #attachOrigin(peeked: Peeked, member: Uint8Array, index: number, revision: Revision): void {
    // `member` is a view that would retain its whole page, so keep a copy for `remove`.
    // The body already is one, unless `#unpack` had to separate it from headers.
    const stored = peeked.body.length === member.length ? peeked.body : new Uint8Array(member);
    // This attaches the origin to `peeked`, and creates no new object.
    new OriginTag(peeked, { browser: this, index, revision, wasRemovalAnswered: false, stored });
  }

  /**
   * Removes ready messages that `peek` yielded, and returns for each whether it was removed.
   *
   * @param tombstone A value that equals no message. Redis cannot remove by index, so the script
   *   overwrites the messages with this value, and then removes every element that has it.
   */
  async remove(messages: readonly Peeked[], tombstone: Uint8Array): Promise<boolean[]> {
    const origins = messages.map((message) => {
      const origin = OriginTag.of(message);
      if (origin?.browser === this) return origin;
      if (message.state !== "ready") return undefined;
      throw new BabelQueueError(
        "invalid_option",
        `Cannot remove from '${this.#queue}': each message must be an object that this ` +
          "transport's peek() returned for this queue",
      );
    });
    const removedOrigins = new Set<Origin | undefined>();
    const pending = [...new Set(origins)].filter((origin) => origin !== undefined);
    while (pending.length > 0) {
      await this.#withLock("remove from", async () => {
        const batch = pending.splice(0, nextBatchLength(pending)).map(updatePosition)
          .filter(({ wasRemovalAnswered }) => !wasRemovalAnswered);
        const indexes = batch.length === 0 ? [] : await this.#removeBatch(batch, tombstone);
        for (const [i, index] of indexes.entries()) {
          batch[i]!.wasRemovalAnswered = true;
          if (index >= 0) removedOrigins.add(batch[i]);
        }
        // The script limits its running time, so it may have handled only the start of the batch.
        pending.unshift(...batch.slice(indexes.length));
      });
    }
    // `delete` is true only once, so a message that was passed twice is reported as removed once.
    return origins.map((origin) => removedOrigins.delete(origin));
  }

  /**
   * Runs the remove script and starts a new revision. For each message that the script handled,
   * returns the index that it had, or -1 if it was already gone.
   */
  async #removeBatch(batch: readonly Origin[], tombstone: Uint8Array): Promise<number[]> {
    const { keysByState: { ready }, wakeKey } = this.#layout;
    const reply = await this.#connection.run({
      script: REMOVE,
      keys: wakeKey === undefined ? [ready] : [ready, wakeKey],
      args: [tombstone, ...batch.flatMap(({ index, stored }) => [String(index), stored])],
    });
    const indexes = (reply as readonly RedisReply[]).map(Number);
    this.#revision.removed = indexes.filter((index) => index >= 0).sort((a, b) => a - b);
    this.#revision.next = {};
    this.#revision = this.#revision.next;
    return indexes;
  }

  /**
   * Reads a page of ready messages that starts at the anchor. If the anchor has moved, searches
   * for it nearby, and then in the whole list. Failing that, it returns an overlapping page.
   */
  async #readFromAnchor(
    anchor: Anchor,
    trail: Trail,
    count: number,
    triesLeft: number = 8,
  ): Promise<Page> {
    const { ready } = this.#layout.keysByState;
    const { index, stored: anchorBytes } = updatePosition(anchor);
    const members = await this.#readRange(ready, index, count);
    if (anchorBytes === undefined || bytesEqual(members[0], anchorBytes)) {
      return { start: index, members };
    }
    // Workers shift messages towards the head. `LPOS` walks the whole list, so search nearby first.
    for (const lookbackPages of LOOKBACK_PAGES) {
      const start = Math.max(0, index - Math.ceil(lookbackPages * count));
      const nearby = await this.#readRange(ready, start, index - start + count);
      // A message that the peek has yielded exactly once is taken to precede the anchor.
      const beginsBeforeAnchor = start === 0 || trail.hasOnce(nearby[0]);
      if (!beginsBeforeAnchor) continue;
      const [offset, secondMatch] = nearby.flatMap((member, i) =>
        bytesEqual(member, anchorBytes) ? i : []
      );
      // If the anchor is gone, an identical message later in the list must not be mistaken for it.
      // So the match must be unique, at or before `index`, and follow only yielded messages.
      const isAnchor = offset !== undefined && secondMatch === undefined &&
        start + offset <= index && trail.hasAll(nearby.slice(0, offset));
      if (isAnchor) {
        return { start: start + offset, members: nearby.slice(offset, offset + count) };
      }
      // A peek that resumed from a cursor has no trail for earlier messages, so it needs `LPOS`.
      if (offset !== undefined && start + offset < index) break;
      return await this.#readOverlappingPage(index, trail, count);
    }
    const matches = (await this.#callForArray(["LPOS", ready, anchorBytes, "COUNT", "0"], ready))
      .map(Number);
    // With several matches, any could be the anchor. With one, check it again, because the list may
    // shift once more before the next read.
    if (matches.length === 1 && matches[0]! < index && triesLeft > 1) {
      return await this.#readFromAnchor(
        { ...anchor, index: matches[0]! },
        trail,
        count,
        triesLeft - 1,
      );
    }
    return await this.#readOverlappingPage(index, trail, count);
  }

  /**
   * Steps back until a page begins with an already yielded message, or at the head. Other clients
   * may have removed the anchor and any number of its neighbours, but whatever remains of the trail
   * still precedes every unread message.
   */
  async #readOverlappingPage(index: number, trail: Trail, count: number): Promise<Page> {
    const { ready } = this.#layout.keysByState;
    for (let distance = count;; distance *= 2) {
      const start = Math.max(0, index - distance);
      const members = await this.#readRange(ready, start, count);
      if (start === 0 || trail.hasOnce(members[0])) return { start, members, overlaps: true };
    }
  }

  /**
   * Reads a page of delayed messages, which are unique, from wherever the anchor is now. If the
   * anchor has fallen due or was deleted, the page starts at the head.
   */
  async #readDelayed(key: string, { index, stored }: Anchor, count: number): Promise<Page> {
    const members = await this.#readRange(key, index, count);
    if (stored === undefined || bytesEqual(members[0], stored)) return { start: index, members };
    for (let distance = count;; distance *= 2) {
      const start = Math.max(0, index - distance);
      const lastOffset = index + distance - start;
      const nearby = await this.#readRange(key, start, lastOffset + count);
      const offset = nearby.findIndex((member) => bytesEqual(member, stored));
      // A page that the range cuts short would look like the last one.
      if (offset > lastOffset) continue;
      if (offset >= 0) {
        return { start: start + offset, members: nearby.slice(offset, offset + count) };
      }
      if (start === 0) return { start, members: nearby.slice(0, count), overlaps: true };
    }
  }

  /** Returns an upper bound for the size of a sorted set. A tool's user may not have `ZCARD`. */
  #findCountBound(key: string): Promise<number> {
    return this.#withLock("peek at", async () => {
      let bound = FIRST_PAGE_SIZE;
      while ((await this.#readRange(key, bound, 1)).length > 0) bound *= 2;
      return bound;
    });
  }

  async #readRange(key: string, start: number, count: number): Promise<Uint8Array[]> {
    return (await this.#callForArray(this.#layout.page(key, start, start + count - 1), key)).map(
      bytesOf,
    );
  }

  async #callForArray(
    command: readonly RedisArgument[],
    key: string,
  ): Promise<readonly RedisReply[]> {
    return await this.#connection.call(command, key) as readonly RedisReply[];
  }

  /** Runs one read or removal at a time, so that every index belongs to a known revision. */
  #withLock<T>(verb: string, work: () => Promise<T>): Promise<T> {
    const result = this.#lastOperation.then(work).catch((error) => {
      throw connectionError(`${verb} '${this.#queue}'`, error);
    });
    this.#lastOperation = result.then(() => {}, () => {});
    return result;
  }
}

/** Updates a position in place to the current revision, and returns it. */
function updatePosition<T extends Position>(position: T): T {
  for (; position.revision.next !== undefined; position.revision = position.revision.next) {
    const removedIndexes = position.revision.removed!;
    // Binary search for the number of removed indexes below the position.
    let removedBefore = 0;
    for (let high = removedIndexes.length; removedBefore < high;) {
      const middle = (removedBefore + high) >>> 1;
      if (removedIndexes[middle]! < position.index) removedBefore = middle + 1;
      else high = middle;
    }
    position.index -= removedBefore;
  }
  return position;
}

/** Returns how many of the leading messages go into one call of the remove script. */
function nextBatchLength(origins: readonly Origin[]): number {
  const maxLength = Math.min(origins.length, MAX_REMOVE_MESSAGES);
  let length = 0;
  for (let bytes = 0; length < maxLength && bytes < MAX_REMOVE_BYTES; length++) {
    bytes += origins[length]!.stored.length;
  }
  return length;
}

function bytesEqual(left: Uint8Array | undefined, right: Uint8Array | undefined): boolean {
  return left !== undefined && right !== undefined && Buffer.compare(left, right) === 0;
}
