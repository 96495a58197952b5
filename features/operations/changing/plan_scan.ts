/**
 * Scans a queue to plan a redrive, a drop or an edit. The scan counts the messages that the plan
 * takes and those that it skips. `writers.ts` builds the plan from the result.
 *
 * A plan for more than `MAX_REMEMBERED_BODIES` messages runs its filter again in `apply`, so its
 * memory use levels off (see bench/README.md). Reading still adds 8 bytes per message on Redis,
 * and an export remembers one ref per line on RabbitMQ, SQS and Artemis. A plan with `refs`
 * always remembers its bodies, since the caller already holds a list of that size.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { isLineCursor } from "../../companion/fair/line_reader.ts";
import { MAX_HELD } from "../../redrive/head.ts";
import type { RedriveItem } from "../../redrive/mod.ts";
import type { ResolvedOptions } from "../../redrive/options.ts";
import type { Selection } from "../filter/match.ts";
import { type FoundMessage, ParsedMessage } from "../model/message.ts";
import { type QueuePlan, SAMPLE_SIZE, tally } from "../model/plan.ts";
import { type Look, scan } from "../reading/look.ts";
import { Review } from "./review.ts";

/** Up to this many messages, a plan remembers each body, so that `apply` touches no others. */
const MAX_REMEMBERED_BODIES = 10_000;
/** A redrive plan checks this many of its moves (`firstMoves`) to see whether it includes jobs. */
const MAX_MOVES_CHECKED_FOR_JOBS = 100;

/** What to do with a message: skip it (a string, the reason), move it (an object) or drop it. */
type Decision = string | { readonly item: RedriveItem; readonly body: Uint8Array } | undefined;

/** The behavior that differs between a redrive, a drop and an edit. */
export interface Writer {
  readonly action: QueuePlan["action"];
  readonly selection: Selection;
  /** The redrive options, for an action that moves messages. */
  readonly rules?: ResolvedOptions;
  /** Saves messages, in the export format, before they are removed. */
  readonly keep?: ((lines: readonly string[]) => unknown) | undefined;
  choose(message: ParsedMessage): Decision | Promise<Decision>;
}

/** Describes a plan's messages, so that `apply` can find them again. */
export interface Extent {
  count: number;
  /** How many of them are in a fair queue's _line_: its backlog in the companion's store. */
  fairBacklogCount: number;
  /** Number of ready messages on the broker, up to and including the plan's last message. */
  lastPosition: number;
  /**
   * The latest time at which a planned message failed or, if it has no failure time, was created.
   * Later messages are not part of the plan.
   */
  latestMs: number;
  /**
   * The number of copies of each body, by digest. Undefined beyond `MAX_REMEMBERED_BODIES`, unless
   * the plan has `refs`.
   */
  bodies: Map<string, number> | undefined;
}

interface ScanOptions extends Look {
  readonly max?: number | undefined;
  /** Restricts the plan to these messages. A _ref_ is a hash of body, headers and key. */
  readonly refs?: readonly string[] | undefined;
}

/** One scan of a queue. Its fields are final once `run` has resolved. */
export class PlanScan {
  readonly max: number;
  readonly review: Review;
  readonly extent: Extent = {
    count: 0,
    fairBacklogCount: 0,
    lastPosition: 0,
    latestMs: -Infinity,
    bodies: new Map(),
  };
  /** The number of skipped messages, by reason. */
  readonly skipped: Map<string, number> = new Map();
  /** The number of messages to move, by target queue. */
  readonly targets: Map<string, number> = new Map();
  readonly sample: FoundMessage[] = [];
  readonly firstMoves: RedriveItem[] = [];
  /** Warnings about the parts of the queue that could not be read. */
  readonly unreadWarnings: string[] = [];
  examined = 0;
  /** The number of planned messages that are not dead letters, but are waiting for a worker. */
  nonDeadLetterCount = 0;
  readonly #bq: BabelQueue;
  readonly #queue: string;
  readonly #options: ScanOptions;
  readonly #writer: Writer;
  /** The number of ready messages seen on the broker so far. */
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
    const claimRef = refs && createRefMatcher(refs);
    for await (const batch of scan(this.#bq, this.#queue, this.#scanOptions())) {
      for (const stored of batch) {
        const message = new ParsedMessage(this.#queue, stored, this.#bq.internals.limits);
        this.examined++;
        const isInFairBacklog = isLineCursor(stored.cursor);
        if (message.state === "ready" && !isInFairBacklog) this.#readyCount++;
        if (!selection.matches(message) || claimRef?.(message) === false) {
          this.review.addStaying(message);
          continue;
        }
        // Only a drop can reach the messages in a fair queue's backlog. Other actions skip them.
        const state = isInFairBacklog && action !== "drop" ? "inCompanion" : message.state;
        const decision = state === "ready" ? await this.#writer.choose(message) : state;
        if (typeof decision === "string") {
          this.review.addStaying(message);
          tally(this.skipped, decision);
          continue;
        }
        this.review.addTaken();
        if (decision) await this.#addMove(message, decision.item);
        this.#addToPlan(message, isInFairBacklog);
        if (this.extent.count >= this.max) return;
      }
    }
  }

  #scanOptions(): Parameters<typeof scan>[2] {
    const { signal, receive, onUnseen, onUnsure, onWholeQueue, refs } = this.#options;
    const { action, selection } = this.#writer;
    const isUnfiltered = selection.matchesAll && !selection.isRestricted && refs === undefined;
    // On a broker that browses by receiving, these options let a small scan end early. `apply`
    // starts at the head again, so the scan must not move the planned messages after the others.
    const earlyEndOptions = this.max > MAX_HELD ? undefined : {
      expected: isUnfiltered ? this.max : Infinity,
      mayReorder: false,
      takesAny: isUnfiltered && action === "redrive",
    };
    return {
      signal,
      receive,
      onWholeQueue,
      shortPass: earlyEndOptions,
      onUnseen: (count) => {
        this.skipped.set("unseen", count);
        return onUnseen?.(count);
      },
      onUnsure: (workers) => {
        this.review.setHiddenWorkers(workers);
        return onUnsure?.(workers);
      },
      onUnread: (warning) => void this.unreadWarnings.push(warning),
    };
  }

  #addMove(message: ParsedMessage, item: RedriveItem): Promise<void> {
    tally(this.targets, item.to);
    if (this.firstMoves.length < MAX_MOVES_CHECKED_FOR_JOBS) this.firstMoves.push(item);
    return this.review.addMove(message, item.to);
  }

  #addToPlan(message: ParsedMessage, isInFairBacklog: boolean): void {
    const { extent, sample } = this;
    if (sample.length < SAMPLE_SIZE) sample.push(message.toFoundMessage());
    extent.count++;
    if (extent.count > MAX_REMEMBERED_BODIES && this.#options.refs === undefined) {
      extent.bodies = undefined;
    }
    if (extent.bodies) tally(extent.bodies, message.bodyDigest);
    extent.lastPosition = this.#readyCount;
    if (isInFairBacklog) extent.fairBacklogCount++;
    extent.latestMs = Math.max(extent.latestMs, message.ageStartMs ?? -Infinity);
    if (message.deadLetter === null && message.homeQueue === this.#queue) this.nonDeadLetterCount++;
  }
}

/** Creates a stateful predicate that accepts one message for each entry in `refs`. */
export function createRefMatcher(refs: readonly string[]): (message: ParsedMessage) => boolean {
  const remaining = new Map<string, number>();
  for (const ref of refs) tally(remaining, ref);
  return ({ ref }) => {
    const count = remaining.get(ref) ?? 0;
    if (count > 0) remaining.set(ref, count - 1);
    return count > 0;
  };
}
