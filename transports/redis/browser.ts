/**
 * Reads one queue page by page, and removes messages that were read. A list knows its messages only by
 * their index, so this file follows how removals and workers move them.
 *
 * @module
 */

import { BabelQueueError, type Peeked, type PeekOptions, readCursor } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { bytesOf, type RedisArgument, type RedisReply } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError } from "./errors.ts";
import type { Layout, QueueLayout } from "./layouts/layout.ts";
import { REMOVE } from "./lua/scripts.ts";

/** Number of messages in the first page of a peek. */
const PEEK_PAGE = 16;
/** Pages double while they have fewer bytes: Redis walks the list for each one (bench/operations.bench.ts). */
const PEEK_PAGE_BYTES = 262_144;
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

/** Keeps the place on the message itself, unseen. A WeakMap slows the groups line of bench/operations.bench.ts. */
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
      let head: Uint8Array | undefined;
      for (let size = PEEK_PAGE; left > 0;) {
        const count = Math.min(size, left);
        const { start, members, moment } = await this.#inTurn("peek at", async () => {
          const page = state === "ready"
            ? await this.#readyPage(anchor, head, count + 1)
            : { start: anchor.index, members: await this.#page(key, anchor.index, count + 1) };
          return { ...page, moment: this.#moment };
        });
        const ahead = members.length > count ? members.pop() : undefined;
        let bytes = size;
        for (let at = 0; at < members.length; at++) {
          const member = members[at]!;
          const { body, headers } = this.#unpack(member);
          const peeked = { body, headers, state, cursor: `${number}_${start + at}` };
          if (state === "ready") {
            // A member is a view that would keep its whole page in memory.
            const stored = body.length === member.length ? body : new Uint8Array(member);
            new Placed(peeked, { browser: this, index: start + at, moment, tried: false, stored });
          }
          bytes += member.length;
          yield peeked;
        }
        left -= members.length;
        if (ahead === undefined) break;
        if (start === 0) head = members[0];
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

  /**
   * Reads the ready messages from the anchor on, wherever it is now.
   *
   * @param head The first message of the list when the peek passed it.
   */
  async #readyPage(
    anchor: Anchor,
    head: Uint8Array | undefined,
    count: number,
    tries: number = 8,
  ): Promise<{ start: number; members: Uint8Array[] }> {
    const { ready } = this.#layout.places;
    const { index, stored } = follow(anchor);
    const members = await this.#page(ready, index, count);
    if (stored === undefined || isSame(members[0], stored)) return { start: index, members };
    const found = (await this.#list(["LPOS", ready, stored, "COUNT", "0"], ready)).map(Number);
    // With the anchor and the head gone, workers have taken all that was read. Otherwise another tool has removed it.
    const start = found.findLast((at) => at < index) ?? found[0] ??
      (isSame((await this.#page(ready, 0, 1))[0], head) ? index : 0);
    // The list may move once more before the next read.
    if (found.length > 0 && tries > 1) {
      return await this.#readyPage({ ...anchor, index: start }, head, count, tries - 1);
    }
    return { start, members: await this.#page(ready, start, count) };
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
