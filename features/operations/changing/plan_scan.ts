/**
 * Reads a queue for the plan of a redrive, a drop or an edit, and counts what the plan takes and
 * what it leaves. `writers.ts` describes the result, and applies it.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { isLineCursor } from "../../companion/fair/waiting.ts";
import { MAX_HELD } from "../../redrive/head.ts";
import type { RedriveItem } from "../../redrive/mod.ts";
import type { ResolvedOptions } from "../../redrive/options.ts";
import type { Selection } from "../filter/match.ts";
import { Examined, type FoundMessage } from "../model/message.ts";
import { type QueuePlan, SAMPLE_SIZE, tally } from "../model/plan.ts";
import { type Look, scan } from "../reading/look.ts";
import { Review } from "./review.ts";

/** Up to so many messages, a plan remembers each one, and `apply` touches no other. */
const MAX_REMEMBERED = 10_000;
/** The plan of a redrive looks for jobs among so many of its messages. */
const MAX_LOOKED_UP = 100;

/** The reason why a message stays, or its move; undefined drops it. */
type Choice = string | { readonly item: RedriveItem; readonly body: Uint8Array } | undefined;

/** One kind of writer. */
export interface Writer {
  readonly action: QueuePlan["action"];
  readonly selection: Selection;
  readonly rules?: ResolvedOptions;
  readonly keep?: ((lines: readonly string[]) => unknown) | undefined;
  choose(message: Examined): Choice | Promise<Choice>;
}

/** The messages that a plan has counted. */
export interface Extent {
  count: number;
  /** Those of them that wait in the line of a fair queue. */
  inLine: number;
  /** Number of ready messages on the broker, up to the last one of the plan. */
  waiting: number;
  /** The latest failure among them. What fails later is no part of the plan. */
  latestMs: number;
  /** The number of copies of each body, by its digest, unless they are too many. */
  bodies: Map<string, number> | undefined;
}

interface ScanOptions extends Look {
  readonly max?: number | undefined;
  readonly refs?: readonly string[] | undefined;
}

/** One pass over a queue. Its fields are complete when `run` has resolved. */
export class PlanScan {
  /** The most messages that the plan may take. */
  readonly max: number;
  readonly review: Review;
  readonly extent: Extent = {
    count: 0,
    inLine: 0,
    waiting: 0,
    latestMs: -Infinity,
    bodies: new Map(),
  };
  /** The number of messages that are left for each reason. */
  readonly skipped: Map<string, number> = new Map();
  /** The number of messages that go to each queue. */
  readonly targets: Map<string, number> = new Map();
  readonly sample: FoundMessage[] = [];
  readonly firstMoves: RedriveItem[] = [];
  /** Warnings about the parts of the queue that could not be read. */
  readonly unread: string[] = [];
  examined = 0;
  /** The number of planned messages that are not dead letters, but still wait for a worker. */
  live = 0;
  readonly #bq: BabelQueue;
  readonly #queue: string;
  readonly #options: ScanOptions;
  readonly #writer: Writer;
  /** The number of ready messages that were met on the broker so far. */
  #readyCount = 0;

  constructor(bq: BabelQueue, queue: string, options: ScanOptions, writer: Writer) {
    this.#bq = bq;
    this.#queue = queue;
    this.#options = options;
    this.#writer = writer;
    this.max = Math.min(options.max ?? options.refs?.length ?? Infinity, writer.selection.max);
    this.review = new Review(bq, { ...writer.rules, source: queue, signal: options.signal });
  }

  async run(): Promise<void> {
    const { action, selection } = this.#writer;
    const { refs } = this.#options;
    const hasWantedRef = refs && quotaOf(refs);
    for await (const batch of scan(this.#bq, this.#queue, this.#range())) {
      for (const stored of batch) {
        const message = new Examined(this.#queue, stored, this.#bq.internals.limits);
        this.examined++;
        const isInLine = isLineCursor(stored.cursor);
        if (message.state === "ready" && !isInLine) this.#readyCount++;
        if (!selection.matches(message) || hasWantedRef?.(message) === false) {
          this.review.addStaying(message);
          continue;
        }
        // A fair queue keeps its backlog, the line, in the companion. Only a drop can reach it there.
        const state = isInLine && action !== "drop" ? "inCompanion" : message.state;
        const choice = state === "ready" ? await this.#writer.choose(message) : state;
        if (typeof choice === "string") {
          this.review.addStaying(message);
          tally(this.skipped, choice);
          continue;
        }
        this.review.addTaken();
        if (choice) await this.#addMove(message, choice.item);
        this.#count(message, isInLine);
        if (this.extent.count >= this.max) return;
      }
    }
  }

  #range(): Parameters<typeof scan>[2] {
    const { signal, receive, onUnseen, onUnsure, onWholeQueue, refs } = this.#options;
    const { action, selection } = this.#writer;
    const isAny = selection.all && refs === undefined;
    // `apply` starts at the head again, so the messages of the plan must not end up behind the others.
    const few = this.max > MAX_HELD ? undefined : {
      expected: isAny ? this.max : Infinity,
      mayReorder: false,
      takesAny: isAny && action === "redrive",
    };
    return {
      signal,
      receive,
      onWholeQueue,
      few,
      onUnseen: (count) => {
        this.skipped.set("unseen", count);
        return onUnseen?.(count);
      },
      onUnsure: (workers) => {
        this.review.addUnsure(workers);
        return onUnsure?.(workers);
      },
      onUnread: (text) => void this.unread.push(text),
    };
  }

  #addMove(message: Examined, item: RedriveItem): Promise<void> {
    tally(this.targets, item.to);
    if (this.firstMoves.length < MAX_LOOKED_UP) this.firstMoves.push(item);
    return this.review.addMove(message, item.to);
  }

  #count(message: Examined, isInLine: boolean): void {
    const { extent, sample } = this;
    if (sample.length < SAMPLE_SIZE) sample.push(message.found());
    extent.count++;
    if (extent.count > MAX_REMEMBERED) extent.bodies = undefined;
    if (extent.bodies) tally(extent.bodies, message.bodyDigest);
    extent.waiting = this.#readyCount;
    if (isInLine) extent.inLine++;
    extent.latestMs = Math.max(extent.latestMs, message.atMs ?? -Infinity);
    if (message.deadLetter === null && message.homeQueue === this.#queue) this.live++;
  }
}

/** Makes a test that each entry of a list passes once. */
export function quotaOf(refs: readonly string[]): (message: Examined) => boolean {
  const left = new Map<string, number>();
  for (const ref of refs) tally(left, ref);
  return ({ ref }) => {
    const count = left.get(ref) ?? 0;
    if (count > 0) left.set(ref, count - 1);
    return count > 0;
  };
}
