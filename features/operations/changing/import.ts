/**
 * The writer that publishes the lines of an export, or plain envelopes.
 *
 * @module
 */

import { countFaultOf } from "../../../core/body_count.ts";
import { BabelQueueError } from "../../../core/errors.ts";
import { isIdentity } from "../../../core/fold.ts";
import { asError } from "../../../core/thrown.ts";
import { linkOf } from "../../companion/admin.ts";
import { restoreTimers } from "../../companion/timer_changes.ts";
import { batchSizeOf, keepRate } from "../../redrive/batch.ts";
import { InPlace, MAX_BATCH_BYTES, type Source } from "../../redrive/source.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  integer,
  plainName,
} from "../../../internal/util/option_checks.ts";
import type { Outgoing, PublishOutcome } from "../../../transports/kit/transport.ts";
import { isCutLine, type Line, readLine } from "../model/lines.ts";
import { clientOf } from "../model/client_of.ts";
import { Examined, type FoundMessage } from "../model/message.ts";
import {
  type Advance,
  applyOnce,
  maxCount,
  type QueuePlan,
  SAMPLE_SIZE,
  tally,
} from "../model/plan.ts";
import { Review } from "./review.ts";

/** Options of {@linkcode planImport}. */
export interface ImportOptions {
  /**
   * Target of every message.
   *
   * @default {the queue of an export line, meta.queue of a plain envelope}
   */
  readonly queue?: string | undefined;
  /**
   * Maximum number of messages to publish.
   *
   * @default {Infinity}
   */
  readonly max?: number | undefined;
  /**
   * Number of messages at the start to skip, because an earlier run has published them.
   *
   * @default {0}
   */
  readonly skip?: number | undefined;
  /**
   * Aborts the planning, which then rejects with the signal's reason.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
}

type Lines = () => AsyncIterable<string> | Iterable<string>;
type Addressed = Line & {
  readonly queue: string;
  /** True when the body has gained the `attempts` that its target needs. */
  readonly gainsAttempts?: boolean;
  /** The reason why its target cannot count a delivery in the body. */
  readonly uncountable?: string;
};

/** The export lines that are cut off. */
interface Cuts {
  /** The texts of those that no later line repeats in full, by their numbers. */
  readonly open: Map<number, string>;
  /** The number of one that is an error. */
  readonly refused?: number;
  /** The number of the last line that is not blank, once all have been read. */
  lastLine?: number;
}

const CHECKS = { queue: plainName, max: maxCount, skip: integer(0), signal: abortSignal };

/**
 * Plans to publish lines of an export, byte for byte and with their headers and keys. A line can also be a plain
 * envelope. On the `zset` layout of Redis, a message without `attempts` gains `"attempts":0`. Plugins do not run.
 * A second run publishes every line again, unless `skip` is set.
 *
 * @param bq The client.
 * @param lines Returns the lines; it is called for the plan, and again for `apply`. Blank lines are
 *   ignored, and so is a truncated line that a later line repeats in full. A truncated last line
 *   counts in `skipped`.
 * @param options Target and range.
 * @returns The plan.
 * @throws {BabelQueueError} `invalid_envelope`, with the number of the first wrong line.
 */
export async function planImport(
  bq: BabelQueue,
  lines: () => AsyncIterable<string> | Iterable<string>,
  options: ImportOptions = {},
): Promise<QueuePlan> {
  const checked = checkOptions(options, CHECKS);
  callable("lines", lines);
  const { transport: { name, capabilities }, internals: { limits } } = clientOf(bq);
  const targets = new Map<string, number>();
  const sample: FoundMessage[] = [];
  const review = new Review(bq, { signal: checked.signal });
  const notes = new Set<string>();
  const uncountable = new Map<string, number>();
  const cuts: Cuts = { open: new Map() };
  // A function of its own, so that the parsed message is gone before the next one is read.
  const note = (line: Addressed): void => {
    const message = new Examined(line.queue, line, limits);
    review.addLine(message);
    const isSmall = line.body.length <= MAX_BATCH_BYTES;
    if (isSmall && sample.length < SAMPLE_SIZE) sample.push(message.found());
  };
  let count = 0;
  for await (const line of messagesOf(bq, lines, checked, cuts)) {
    count++;
    tally(targets, line.queue);
    note(line);
    if (line.gainsAttempts) {
      notes.add(`Messages without 'attempts' gain "attempts":0, which this layout needs.`);
    }
    if (line.uncountable) tally(uncountable, line.uncountable);
    if (!capabilities.headers && Object.keys(line.headers).length > 0) {
      notes.add(`'${name}' does not support headers here, so the imported messages lose theirs.`);
    }
    if (line.dueAtMs !== undefined) {
      notes.add("Timers keep their due time. Overdue timers are due at once.");
    }
    if (line.cancelable) {
      notes.add("A cancelable timer is skipped if the companion already has one with its id.");
    }
    if (line.wasDelayed) notes.add("Messages that were delayed become ready at once.");
    if (line.properties && !bq.transport.forCompanion?.propertiesOf) {
      notes.add(`The native properties of another broker are left out on '${name}'.`);
    }
    if (line.native === "edited") {
      notes.add("Edited lines are imported without their native properties and header types.");
    } else if (line.native !== undefined && line.native.transport !== name) {
      notes.add(
        `The native properties and header types of '${line.native.transport}' are left out on '${name}'.`,
      );
    }
    if (!capabilities.keys && (line.key ?? null) !== null) {
      notes.add(`'${name}' does not support keys here, so the imported messages lose theirs.`);
    }
  }
  const [refused] = cuts.open.keys();
  if (refused !== undefined && refused < (cuts.lastLine ?? 0)) {
    // No write has ended here, so the file is damaged. Reading up to that line throws its error.
    for await (const _ of messagesOf(bq, lines, checked, { open: new Map(), refused }));
  }
  const cut = cuts.open.size;
  if (count > 0) notes.add("A second run publishes the same messages again, with the same ids.");

  const queue = checked.queue ?? [...targets.keys()].join(", ");
  let skip = checked.skip ?? 0;
  const apply = applyOnce(bq, queue, count, async function* (source, rate, stop) {
    const range = { ...checked, max: count, signal: stop };
    let read = 0;
    for await (const batch of batched(messagesOf(bq, lines, range), batchSizeOf(rate))) {
      const startMs = source.clock.elapsed();
      const { confirmedFirst, ...advance } = await publish(bq, source, batch);
      skip += confirmedFirst;
      read += batch.length;
      yield advance;
      await keepRate(source, rate, batch.length, startMs, stop);
    }
    const message =
      `Cannot import ${count} messages: the input had only ${read} when it was read again; ` +
      "it must give the same lines for the plan and for the import";
    throw new BabelQueueError("invalid_option", message);
  });
  const reviewed = await review.result(count);
  const losses = [...uncountable].map(([problem, count]) =>
    `In ${count} of the plan the body ${problem}. A worker of Laravel can lose such a message ` +
    "without a trace, and ours dead-letters it: correct it, or import it to a dead-letter queue."
  );
  return {
    action: "import",
    queue,
    count,
    examined: count + cut,
    skipped: cut > 0 ? { cut } : {},
    targets: Object.fromEntries(targets),
    sample,
    ...reviewed,
    warnings: [...reviewed.warnings ?? [], ...losses],
    notes: [...notes],
    async apply(options) {
      const report = await apply(options);
      return report.done < count ? { ...report, skip } : report;
    },
  };
}

async function* messagesOf(
  bq: BabelQueue,
  lines: Lines,
  { queue: target, max = Infinity, skip = 0, signal }: ImportOptions,
  cuts: Cuts = { open: new Map() },
): AsyncGenerator<Addressed> {
  let [number, lastLine] = [0, 0];
  const refuse = (why: string): never => {
    const error = new BabelQueueError("invalid_envelope", `Cannot import line ${number}: ${why}`);
    throw Object.defineProperty(error, "lineProblem", { value: why });
  };
  for await (const raw of lines()) {
    signal?.throwIfAborted();
    number++;
    // This also removes a byte order mark and a carriage return.
    const text = raw.trim();
    if (text === "") continue;
    lastLine = number;
    // A drop whose write did not end has removed nothing, and its next run writes the whole line.
    for (const [at, start] of cuts.open) if (text.startsWith(start)) cuts.open.delete(at);
    if (isCutLine(text) && number !== cuts.refused) {
      cuts.open.set(number, text);
      continue;
    }
    if (number !== cuts.refused && skip-- > 0) continue;
    const line = readLine(text, bq.internals.limits, refuse);
    if (line.dueAtMs !== undefined && bq.internals.companion === undefined) {
      refuse(
        "it is a timer; name the companion of the workers, or remove its 'dueAtMs' to send it now",
      );
    }
    const queue = target ?? line.queue;
    yield addressed(bq, line, isIdentity(queue) ? queue : refuse("it has no queue; set a target"));
    if (--max === 0) return;
  }
  cuts.lastLine = lastLine;
}

/** Fits a line to its target, whose workers may need `attempts` in the body. */
function addressed(bq: BabelQueue, line: Line, queue: string): Addressed {
  const needsAttempts = bq.transport.policy.missingAttempts === "poison";
  const fault = needsAttempts ? countFaultOf(line.body, queue) : undefined;
  if (fault === undefined) return { ...line, queue };
  const { homeQueue } = new Examined(queue, line, bq.internals.limits);
  const isResting = homeQueue !== "" && bq.internals.deadLetterQueueOf(homeQueue) === queue;
  if (isResting) return { ...line, queue };
  return fault.mended
    ? { ...line, queue, body: fault.mended, gainsAttempts: true }
    : { ...line, queue, uncountable: fault.problem };
}

/** Collects lines up to a number, or up to the bytes of a batch. */
async function* batched(
  lines: AsyncIterable<Addressed>,
  size: number,
): AsyncGenerator<Addressed[]> {
  let batch: Addressed[] = [];
  let bytes = 0;
  for await (const line of lines) {
    if (batch.length >= size || bytes >= MAX_BATCH_BYTES) {
      yield batch;
      batch = [];
      bytes = 0;
    }
    batch.push(line);
    bytes += line.body.length;
  }
  if (batch.length > 0) yield batch;
}

/** Publishes a batch. `confirmedFirst` counts its lines up to the first that has no confirmation. */
async function publish(
  bq: BabelQueue,
  source: Source,
  batch: readonly Addressed[],
): Promise<Advance & { readonly confirmedFirst: number }> {
  const errors = new Map<Addressed, Error>();
  const groups = Map.groupBy(batch, ({ queue, dueAtMs }) => `${dueAtMs === undefined} ${queue}`);
  await Promise.all([...groups.values()].map(async (lines) => {
    const { queue, dueAtMs } = lines[0]!;
    const outcomes = dueAtMs === undefined
      ? await source.publish(queue, lines.map((line) => outgoingOf(source, line)))
      : await storeTimers(bq, queue, lines);
    outcomes.forEach((outcome, at) => "error" in outcome && errors.set(lines[at]!, outcome.error));
  }));
  const first = batch.findIndex((line) => errors.has(line));
  return {
    done: batch.length - errors.size,
    failed: errors.size,
    errors: first < 0 ? [] : [errors.get(batch[first]!)],
    confirmedFirst: first < 0 ? batch.length : first,
  };
}

async function storeTimers(
  bq: BabelQueue,
  queue: string,
  lines: readonly Addressed[],
): Promise<PublishOutcome[]> {
  const { transport: { capabilities }, internals: { limits } } = bq;
  const timers = lines.map((line) => {
    const { body, headers, key = null, dueAtMs = 0, cancelable = false, copyFor, properties } =
      line;
    const { id: messageId, attempts } = new Examined(queue, line, limits);
    const message = {
      body,
      timer: { ...(copyFor && { copyFor }), ...(properties && { properties }) },
      ...(capabilities.headers && { headers }),
      ...(capabilities.keys && key !== null && { key }),
    };
    return { queue, dueAtMs, message, messageId, cancelable, isRetry: attempts > 0 };
  });
  return await restoreTimers(await linkOf(bq), timers).then(
    () => lines.map(() => ({ status: "confirmed" })),
    (error) => lines.map(() => ({ status: "uncertain", error: asError(error) })),
  );
}

function outgoingOf(
  { transport: { name, capabilities, forCompanion } }: Source,
  line: Addressed,
): Outgoing {
  const { queue, body, key = null, native, properties } = line;
  if (!line.exported) return { body };
  const headers = capabilities.headers ? line.headers : {};
  // As a first write, a broker that detects duplicates would discard a message that it has seen before.
  const from = new InPlace(queue, { body: new Uint8Array(), headers, state: "ready" });
  const isOwn = typeof native === "object" && native.transport === name;
  return {
    body,
    from,
    ...(capabilities.keys && key !== null && { key }),
    ...(properties && forCompanion?.propertiesOf && { timer: { properties } }),
    ...(isOwn && { verbatim: true, native: native.value }),
  };
}
