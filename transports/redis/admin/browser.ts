/**
 * Reads one queue page by page, and removes messages that were read. A list knows its messages only by
 * their index, so this file follows how removals and workers move them.
 *
 * @module
 */

import { BabelQueueError, type Peeked, type PeekOptions, readCursor } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { bytesOf, type RedisArgument, type RedisReply } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { connectionError } from "../errors.ts";
import type { Layout, QueueLayout } from "../layouts/layout.ts";
import { REMOVE } from "../lua/scripts.ts";
import { Trail } from "./trail.ts";

/** Number of messages in the first page of a peek. */
const PEEK_PAGE = 16;
/** Pages double while they have fewer bytes: Redis walks the list for each one (bench/operations). */
const PEEK_PAGE_BYTES = 262_144;
/** The distances, in pages, at which a peek looks for its place in a list that has moved. */
const PAGES_BACK: readonly number[] = [0.25, 2, 8];
/** Limits of one call that removes, so that other clients do not wait long. */
const REMOVE_BATCH = 1_000;
const REMOVE_BYTES = 1_048_576;

const STATES = ["ready", "delayed", "inFlight"] as const;
/** The index of the state, and the index of the message. */
const CURSOR = /^([012])_(\d{1,15})$/;

/** A moment between two removals. It links only forward, so old moments are collected. */
interface Moment {
  /** The indexes that the next removal took, in ascending order. */
  removed?: readonly number[];
  next?: Moment;
}

/** An index of the ready list at a moment. */
interface Position {
  index: number;
  moment: Moment;
}

/** A ready message that a peek gave. */
interface Place extends Position {
  readonly browser: Browser;
  /** True once the server has answered its removal. A second one must not take an equal message. */
  tried: boolean;
  readonly stored: Uint8Array;
}

/** A constructor that returns its argument, so that a subclass adds its private field to that object. */
class Existing {
  constructor(object: object) {
    return object;
  }
}

/** Keeps the place on the message itself, unseen. A WeakMap slows the groups line of bench/operations. */
class Placed extends Existing {
  readonly #place: Place;

  constructor(message: Peeked, place: Place) {
    super(message);
    this.#place = place;
  }

  static of(message: object): Place | undefined {
    return #place in message ? message.#place : undefined;
  }
}

/** The next message of a peek. It is read ahead, and read again to see whether the list has moved. */
interface Anchor extends Position {
  readonly stored: Uint8Array | undefined;
}

/** A part of the ready list. */
interface Page {
  readonly start: number;
  readonly members: Uint8Array[];
  /** True when it may begin with messages that the peek has given already. */
  readonly overlaps?: boolean;
}

/** Peeks at one queue and removes from it. */
export class Browser {
  readonly #queue: string;
  readonly #connection: BrokerConnection;
  readonly #layout: QueueLayout;
  readonly #unpack: Layout["unpack"];
  #moment: Moment = {};
  #turn: Promise<unknown> = Promise.resolve();

  constructor(
    queue: string,
    connection: BrokerConnection,
    layout: QueueLayout,
    unpack: Layout["unpack"],
  ) {
    this.#queue = queue;
    this.#connection = connection;
    this.#layout = layout;
    this.#unpack = unpack;
  }

  /** Lists messages: ready, then delayed, then in flight. */
  async *peek({ max = 100, after }: PeekOptions): AsyncGenerator<Peeked> {
    const [from = 0, last = -1] = after === undefined
      ? []
      : readCursor(this.#queue, after, CURSOR).map(Number);
    let left = max;
    for (const [number, state] of STATES.entries()) {
      const key = this.#layout.places[state];
      if (key === null || number < from) continue;
      const index = number === from ? last + 1 : 0;
      let anchor: Anchor = { index, moment: this.#moment, stored: undefined };
      const trail = new Trail();
      for (let size = PEEK_PAGE; left > 0;) {
        const count = Math.min(size, left);
        const { start, members, moment, overlaps } = await this.#inTurn("peek at", async () => {
          const page: Page = state === "ready"
            ? await this.#readyPage(anchor, trail, count + 1)
            : { start: anchor.index, members: await this.#page(key, anchor.index, count + 1) };
          return { ...page, moment: this.#moment };
        });
        const ahead = members.length > count ? members.pop() : undefined;
        let bytes = size;
        if (overlaps) trail.rewind();
        for (let at = 0; at < members.length; at++) {
          const member = members[at]!;
          bytes += member.length;
          if (state === "ready" && !trail.add(member)) continue;
          const { body, headers } = this.#unpack(member);
          const peeked = { body, headers, state, cursor: `${number}_${start + at}` };
          if (state === "ready") {
            // A member is a view that would keep its whole page in memory.
            const stored = body.length === member.length ? body : new Uint8Array(member);
            new Placed(peeked, { browser: this, index: start + at, moment, tried: false, stored });
          }
          left--;
          yield peeked;
        }
        if (ahead === undefined) break;
        anchor = { index: start + count, moment, stored: ahead };
        if (bytes < PEEK_PAGE_BYTES) size *= 2;
      }
    }
  }

  /**
   * Removes ready messages.
   *
   * @param mark A value that no message has.
   */
  async remove(messages: readonly Peeked[], mark: Uint8Array): Promise<boolean[]> {
    const places = messages.map((message) => {
      const place = Placed.of(message);
      if (place?.browser === this) return place;
      if (message.state !== "ready") return undefined;
      throw new BabelQueueError(
        "invalid_option",
        `Cannot remove from '${this.#queue}': a message is not an object that peek() of this transport gave for it`,
      );
    });
    const removed = new Set<Place | undefined>();
    const open = [...new Set(places)].filter((place) => place !== undefined);
    while (open.length > 0) {
      await this.#inTurn("remove from", async () => {
        const batch = open.splice(0, batchLength(open)).map(follow).filter(({ tried }) => !tried);
        const indexes = batch.length === 0 ? [] : await this.#removeBatch(batch, mark);
        for (const [at, index] of indexes.entries()) {
          batch[at]!.tried = true;
          if (index >= 0) removed.add(batch[at]);
        }
        open.unshift(...batch.slice(indexes.length));
      });
    }
    return places.map((place) => removed.delete(place));
  }

  async #removeBatch(batch: readonly Place[], mark: Uint8Array): Promise<number[]> {
    const { places: { ready }, wakeKey } = this.#layout;
    const reply = await this.#connection.run({
      script: REMOVE,
      keys: wakeKey === undefined ? [ready] : [ready, wakeKey],
      args: [mark, ...batch.flatMap(({ index, stored }) => [String(index), stored])],
    });
    const indexes = (reply as readonly RedisReply[]).map(Number);
    this.#moment.removed = indexes.filter((index) => index >= 0).sort((left, right) =>
      left - right
    );
    this.#moment = this.#moment.next = {};
    return indexes;
  }

  /** Reads the ready messages from the anchor on, wherever it is now, or from an earlier message. */
  async #readyPage(anchor: Anchor, trail: Trail, count: number, tries: number = 8): Promise<Page> {
    const { ready } = this.#layout.places;
    const { index, stored } = follow(anchor);
    const members = await this.#page(ready, index, count);
    if (stored === undefined || isSame(members[0], stored)) return { start: index, members };
    // Workers move the list towards its head. LPOS walks all of it, so look nearby first.
    for (const pages of PAGES_BACK) {
      const start = Math.max(0, index - Math.ceil(pages * count));
      const nearby = await this.#page(ready, start, index - start + count);
      const beginsBeforeAnchor = start === 0 || trail.hasOnce(nearby[0]);
      if (!beginsBeforeAnchor) continue;
      const [at, twin] = nearby.flatMap((member, at) => isSame(member, stored) ? at : []);
      // If the anchor is gone, an equal message further on must not pass for it.
      const isAnchor = at !== undefined && twin === undefined && start + at <= index &&
        trail.hasAll(nearby.slice(0, at));
      if (isAnchor) return { start: start + at, members: nearby.slice(at, at + count) };
      // A peek that began at a cursor has not given the messages before it, so only LPOS can tell.
      if (at !== undefined && start + at < index) break;
      return await this.#overlappingPage(index, trail, count);
    }
    const found = (await this.#list(["LPOS", ready, stored, "COUNT", "0"], ready)).map(Number);
    // The list may move once more before the next read. Of equal values, none is known to be the anchor.
    if (found.length === 1 && found[0]! < index && tries > 1) {
      return await this.#readyPage({ ...anchor, index: found[0]! }, trail, count, tries - 1);
    }
    return await this.#overlappingPage(index, trail, count);
  }

  /** Others may have removed the anchor, and any number around it. What is left of the trail lies before all the rest. */
  async #overlappingPage(index: number, trail: Trail, count: number): Promise<Page> {
    const { ready } = this.#layout.places;
    for (let back = count;; back *= 2) {
      const start = Math.max(0, index - back);
      const members = await this.#page(ready, start, count);
      if (start === 0 || trail.hasOnce(members[0])) return { start, members, overlaps: true };
    }
  }

  async #page(key: string, start: number, count: number): Promise<Uint8Array[]> {
    return (await this.#list(this.#layout.page(key, start, start + count - 1), key)).map(bytesOf);
  }

  async #list(command: readonly RedisArgument[], key: string): Promise<readonly RedisReply[]> {
    return await this.#connection.call(command, key) as readonly RedisReply[];
  }

  /** Runs one read or removal at a time, so that each index belongs to a known moment. */
  #inTurn<T>(verb: string, work: () => Promise<T>): Promise<T> {
    const result = this.#turn.then(work).catch((error) => {
      throw connectionError(`${verb} '${this.#queue}'`, error);
    });
    this.#turn = result.then(() => {}, () => {});
    return result;
  }
}

/** Moves a position to the present, past the removals since its moment. */
function follow<T extends Position>(position: T): T {
  for (; position.moment.next !== undefined; position.moment = position.moment.next) {
    const removed = position.moment.removed!;
    let before = 0;
    for (let high = removed.length; before < high;) {
      const middle = (before + high) >>> 1;
      if (removed[middle]! < position.index) before = middle + 1;
      else high = middle;
    }
    position.index -= before;
  }
  return position;
}

function batchLength(places: readonly Place[]): number {
  const most = Math.min(places.length, REMOVE_BATCH);
  let length = 0;
  for (let bytes = 0; length < most && bytes < REMOVE_BYTES;) {
    bytes += places[length++]!.stored.length;
  }
  return length;
}

function isSame(left: Uint8Array | undefined, right: Uint8Array | undefined): boolean {
  return left !== undefined && right !== undefined && Buffer.compare(left, right) === 0;
}
