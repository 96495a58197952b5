/**
 * Collects the counts, sample, notes and warnings of an import's plan, as `import.ts` reads the
 * lines. A line with `dueAtMs` is a _timer_: a delayed message that is stored outside the broker.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { MAX_BATCH_BYTES } from "../../redrive/source.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { ImportedLine } from "../model/lines.ts";
import { type FoundMessage, ParsedMessage } from "../model/message.ts";
import { SAMPLE_SIZE, tally } from "../model/plan.ts";
import { Review } from "./review.ts";
import { TimerReview } from "./timer_review.ts";

/** A parsed line with its target queue. */
export type TargetedLine = ImportedLine & {
  readonly queue: string;
  /** True if `"attempts":0` was added to the body, because the target's workers need it. */
  readonly gainsAttempts?: boolean;
  /** Why the target's workers could not increment `attempts` here. It completes "the body …". */
  readonly uncountable?: string;
};

const PLAIN_ROW_WARNING =
  "Some lines look like plain data: they have no 'queue', and their 'body' is not an envelope. " +
  "Only the text of 'body' is imported, which workers cannot handle. To send data as messages, " +
  "use 'bq publish'.";

export class ImportScan {
  count = 0;
  readonly countByTarget: Map<string, number> = new Map();
  readonly sample: FoundMessage[] = [];
  readonly notes: Set<string> = new Set();
  readonly review: Review;
  readonly timerReview: TimerReview;
  readonly #bq: BabelQueue;
  readonly #formatWarnings: Set<string> = new Set();
  readonly #countByAttemptsProblem: Map<string, number> = new Map();
  /** Targets that are no dead-letter queue, and that the review knows every group will read. */
  readonly #knownWorkQueues: Set<string> = new Set();

  constructor(bq: BabelQueue, signal: AbortSignal | undefined) {
    this.#bq = bq;
    this.review = new Review(bq, { signal });
    this.timerReview = new TimerReview(bq, signal);
  }

  /** Synchronous, so that the parsed message can be freed before the next line is read. */
  add(line: TargetedLine): void {
    this.count++;
    tally(this.countByTarget, line.queue);
    const isTimer = line.dueAtMs !== undefined;
    const isSampled = line.body.length <= MAX_BATCH_BYTES && this.sample.length < SAMPLE_SIZE;
    const isUngrouped = line.copyFor === undefined;
    // Parsing the body is the costliest step, so skip it if it cannot add to the plan.
    if (isTimer || isSampled || !isUngrouped || !this.#knownWorkQueues.has(line.queue)) {
      const message = new ParsedMessage(line.queue, line, this.#bq.internals.limits);
      this.review.addImport(message);
      if (isTimer) this.timerReview.add(message);
      if (isSampled) this.sample.push(message.toFoundMessage());
      if (isUngrouped && this.#isWorkQueue(line.queue)) this.#knownWorkQueues.add(line.queue);
    }
    if (line.mayBePlainRow) this.#formatWarnings.add(PLAIN_ROW_WARNING);
    if (line.uncountable) tally(this.#countByAttemptsProblem, line.uncountable);
    for (const note of notesOf(line, this.#bq.transport)) this.notes.add(note);
  }

  /** Warns of bodies that workers may lose, and of lines that do not come from an export. */
  lineWarnings(): string[] {
    const lossWarnings = [...this.#countByAttemptsProblem].map(([problem, count]) =>
      `In ${count} of the plan's messages, the body ${problem}. A Laravel worker can silently ` +
      "lose such a message, and this library's workers dead-letter it. Fix the body, or import " +
      "the message into a dead-letter queue."
    );
    return [...lossWarnings, ...this.#formatWarnings];
  }

  /** Returns true if a name lacks what this client adds to the name of each dead-letter queue. */
  #isWorkQueue(queue: string): boolean {
    const sampleName = orUndefined(() => this.#bq.internals.deadLetterQueueOf("q"));
    return sampleName !== undefined && !queue.includes(sampleName.replace(/^q/, ""));
  }
}

/** Tells the operator how importing into this transport changes a line's message. */
function notesOf(
  line: TargetedLine,
  { name: broker, capabilities, forCompanion }: BabelQueue["transport"],
): string[] {
  const notes: string[] = [];
  if (line.gainsAttempts) {
    notes.push(
      `Messages without 'attempts' will get "attempts":0, which this queue layout requires.`,
    );
  }
  if (!capabilities.headers && Object.keys(line.headers).length > 0) {
    notes.push(
      `'${broker}' does not support headers here, so messages are imported without their ` +
        "headers.",
    );
  }
  if (line.dueAtMs !== undefined) {
    notes.push("Timers keep their due time. Overdue timers are due immediately.");
  }
  if (line.cancelable) {
    notes.push(
      "A cancelable timer is skipped if the companion already has a timer with the same id.",
    );
  }
  if (line.wasDelayed) {
    notes.push("Messages that were delayed when exported become ready immediately.");
  }
  if (line.properties && !forCompanion?.propertiesOf) {
    notes.push(`Native properties from another broker are not imported into '${broker}'.`);
  }
  if (line.native === "edited") {
    notes.push(
      "Lines that were edited after the export are imported without their broker-specific " +
        "properties and header types.",
    );
  } else if (line.native !== undefined && line.native.transport !== broker) {
    notes.push(
      `Native properties and header types from '${line.native.transport}' are not imported ` +
        `into '${broker}'.`,
    );
  }
  if (!capabilities.keys && (line.key ?? null) !== null) {
    notes.push(
      `'${broker}' does not support keys here, so messages are imported without their keys.`,
    );
  }
  return notes;
}
