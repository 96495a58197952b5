/**
 * The state that the steps of one erasure share, and the counting of its progress.
 *
 * @module
 */

import { catchRejection } from "../../../../core/thrown.ts";
import type { OutboxWriterStore } from "../../../../outbox/mod.ts";
import type { BabelQueue } from "../../../../runtime/babel_queue.ts";
import type { Records } from "../../../jobs/record_store.ts";
import type {
  ApplyErasureOptions,
  ErasureCount,
  ErasureGap,
  ErasureKind,
} from "../../model/erasure.ts";
import type { Customer } from "./customer.ts";
import type { FieldChecks } from "./field_checks.ts";

export interface Erasure {
  readonly bq: BabelQueue;
  readonly customer: Customer;
  readonly fieldChecks: FieldChecks;
  readonly queues: readonly string[] | undefined;
  /** False if the application has no outbox, and undefined if the caller has not said. */
  readonly outbox: OutboxWriterStore | false | undefined;
  /** The gaps for wrong names in `queues`. Only the plan checks the names. */
  readonly nameGaps: ErasureGap[];
  /** Undefined without a companion. */
  readonly records: Records | undefined;
  readonly tracker: Tracker;
}

const KIND_ORDER: readonly ErasureKind[] = [
  "outboxRows",
  "schedules",
  "timers",
  "messages",
  "deadLetters",
  "jobs",
  "parts",
];

/** Progress is reported for each new place, and then after this many examined things. */
const EXAMINED_PER_REPORT = 500;

/** Counts things by kind and queue. */
export class Counts {
  total = 0;
  readonly #countsByKey: Map<string, ErasureCount> = new Map();

  add(kind: ErasureKind, queue: string | null, count: number = 1): void {
    if (count === 0) return;
    const key = `${kind} ${queue ?? ""}`;
    const earlierCount = this.#countsByKey.get(key)?.count ?? 0;
    this.#countsByKey.set(key, { kind, queue, count: earlierCount + count });
    this.total += count;
  }

  list(): ErasureCount[] {
    return [...this.#countsByKey.values()].sort((a, b) =>
      KIND_ORDER.indexOf(a.kind) - KIND_ORDER.indexOf(b.kind) ||
      ((a.queue ?? "") < (b.queue ?? "") ? -1 : 1)
    );
  }
}

/** Reports progress. Its methods throw once the signal has aborted, or if the callback throws. */
export class Tracker {
  readonly signal: AbortSignal | undefined;
  readonly removed: Counts = new Counts();
  pass = 0;
  examined = 0;
  readonly #onProgress: ApplyErasureOptions["onProgress"];
  #place = "";

  constructor({ signal, onProgress }: ApplyErasureOptions) {
    this.signal = signal;
    this.#onProgress = onProgress;
  }

  startPass(): void {
    this.pass++;
    this.examined = 0;
  }

  noteExamined(place: string): void {
    this.examined++;
    if (place !== this.#place || this.examined % EXAMINED_PER_REPORT === 0) this.report(place);
  }

  report(place: string): void {
    this.#place = place;
    const { pass, examined, removed: { total: done } } = this;
    catchRejection("planErase onProgress", this.#onProgress?.({ pass, place, examined, done }));
    this.signal?.throwIfAborted();
  }
}
