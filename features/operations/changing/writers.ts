/**
 * The writers that take messages off a queue: redrive, drop and edit. `redrive/` has the rules of a move, and
 * the order of its writes.
 *
 * @module
 */

import type { JsonObject } from "../../../core/envelope.ts";
import { BabelQueueError } from "../../../core/errors.ts";
import { isObject } from "../../../core/fold.ts";
import { messageOf } from "../../../core/thrown.ts";
import { isScattered, moveOf, type Step } from "../../redrive/batch.ts";
import type { SignedBypassOptions } from "../../redrive/mod.ts";
import { resolveOptions } from "../../redrive/options.ts";
import { plan } from "../../redrive/plan.ts";
import { removesInPlace } from "../../redrive/source.ts";
import { targetCheckOf } from "../../redrive/targets.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import {
  callable,
  checkOptions,
  type OptionCheck,
  plainName,
  refuseOption,
} from "../../../internal/util/option_checks.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";
import { isDeadLetterQueue } from "../reading/backlog.ts";
import { dropFromLine } from "./backlog_drop.ts";
import { type DroppedJobs, droppedJobsOf } from "./dropped_jobs.ts";
import { withData } from "./edit_data.ts";
import { selectionOf } from "../filter/match.ts";
import { exportLine } from "../model/lines.ts";
import { clientOf } from "../model/client_of.ts";
import { hiddenDelayedOf, type Look, LOOK_CHECKS, lookCost, mayHold } from "../reading/look.ts";
import { Examined, type FoundMessage } from "../model/message.ts";
import { applyOnce, maxCount, type QueuePlan, type Write } from "../model/plan.ts";
import { passesOver } from "./passes.ts";
import { retryNotes } from "./retry_note.ts";
import { type Extent, PlanScan, quotaOf, type Writer } from "./plan_scan.ts";
import { remainingTimers } from "../reading/timers.ts";

/** Options of every write operation that reads a queue. `signal` aborts the planning. */
export interface WriterOptions extends Look {
  /**
   * Maximum number of messages to change.
   *
   * @default {Infinity}
   */
  readonly max?: number | undefined;
  /**
   * Selects only the messages with these values of `ref`. Each entry selects one message, even if
   * there are identical copies.
   *
   * @default {any message}
   */
  readonly refs?: readonly string[] | undefined;
}

/** Options of {@linkcode planRedrive}. */
export interface PlanRedriveOptions extends WriterOptions {
  /**
   * Target of every message.
   *
   * @default {dead_letter.original_queue, else meta.queue}
   */
  readonly toQueue?: string | undefined;
  /**
   * Marks each message as a replay, as the option of `redrive` does.
   *
   * @default {false}
   */
  readonly bypass?: boolean | SignedBypassOptions | undefined;
  /**
   * Sends each message to every group or subscription, as the option of `redrive` does.
   *
   * @default {false}
   */
  readonly everyGroup?: boolean | undefined;
}

/** Options of {@linkcode planDrop}. */
export interface DropOptions extends WriterOptions {
  /**
   * Called with the export lines of each batch. The batch is removed only after it has resolved.
   *
   * @default {undefined}
   */
  readonly keep?: ((lines: readonly string[]) => unknown) | undefined;
}

/** Options of {@linkcode planEdit}. */
export interface EditOptions extends PlanRedriveOptions {
  /** Returns the new payload. It runs for the plan, and again for `apply`. */
  readonly change: (data: JsonObject, found: FoundMessage) => JsonObject | Promise<JsonObject>;
  /**
   * Checks the new payload: it throws, rejects or returns false to refuse it.
   *
   * @default {undefined}
   */
  readonly check?: ((urn: string, data: JsonObject) => unknown) | undefined;
}

const refList: OptionCheck = (name, value) => {
  if (!Array.isArray(value)) refuseOption(name, value, "a list of refs");
  for (const ref of value) plainName(name, ref);
};

const CHECKS = { ...LOOK_CHECKS, max: maxCount, refs: refList };
/** `resolveOptions` checks the last three. */
const MOVE_CHECKS = { ...CHECKS, toQueue: () => {}, bypass: () => {}, everyGroup: () => {} };

/**
 * Plans to send dead letters back to their queues, by the rules of `redrive`. A poison message is
 * sent only if a filter selects it and its envelope is complete.
 *
 * @param bq The client.
 * @param queue The dead-letter queue.
 * @param options Filter, maximum, target and replay marker.
 * @returns The plan.
 * @throws {BabelQueueError} `unsupported` where browsing receives messages and `receive` is not
 *   set.
 */
export async function planRedrive(
  bq: BabelQueue,
  queue: string,
  options: PlanRedriveOptions = {},
): Promise<QueuePlan> {
  const checked = checkOptions(options, MOVE_CHECKS);
  return await planOf(bq, queue, checked, mover(bq, queue, checked));
}

/**
 * Plans to remove messages permanently, including those that cannot be read. A job that waits for
 * one of them becomes `failed`.
 *
 * @param bq The client.
 * @param queue The queue.
 * @param options Filter, maximum, and a callback that saves the removed messages.
 * @returns The plan.
 * @throws {BabelQueueError} `unsupported` where browsing receives messages and `receive` is not
 *   set.
 */
export async function planDrop(
  bq: BabelQueue,
  queue: string,
  options: DropOptions = {},
): Promise<QueuePlan> {
  const checked = checkOptions(options, { ...CHECKS, keep: callable });
  const selection = selectionOf(checked.where, clientOf(bq).internals.clock.now());
  const { keep } = checked;
  return await planOf(bq, queue, checked, {
    action: "drop",
    selection,
    keep,
    choose: () => void 0,
  });
}

/**
 * Plans to change the `data` of dead letters and redrive them. Unchanged values keep their exact
 * bytes.
 *
 * @param bq The client.
 * @param queue The dead-letter queue.
 * @param options The change, its check, and the options of a redrive.
 * @returns The plan.
 * @throws {BabelQueueError} `invalid_data` when `change` or `check` fails for one message; the
 *   error identifies the message.
 */
export async function planEdit(
  bq: BabelQueue,
  queue: string,
  options: EditOptions,
): Promise<QueuePlan> {
  const checked = checkOptions(options, { ...MOVE_CHECKS, change: callable, check: callable });
  callable("change", checked.change);
  const redrive = mover(bq, queue, checked);
  return await planOf(bq, queue, checked, {
    ...redrive,
    action: "edit",
    async choose(message) {
      const choice = await redrive.choose(message);
      if (typeof choice !== "object") return choice;
      return { item: choice.item, body: await edited(bq, message, checked) };
    },
  });
}

function mover(bq: BabelQueue, queue: string, options: PlanRedriveOptions): Writer {
  const { where, toQueue, bypass, everyGroup } = options;
  const { clock, limits } = clientOf(bq).internals;
  const selection = selectionOf(where, clock.now());
  const rules = resolveOptions(queue, {
    ...(toQueue !== undefined && { toQueue }),
    ...(bypass !== undefined && { bypass }),
    ...(everyGroup !== undefined && { everyGroup }),
    // A filter chooses as `select` does. Contract: C193.
    ...(!selection.all && { select: () => true }),
  }, limits);
  const checkTarget = targetCheckOf(bq.transport, queue);
  return {
    action: "redrive",
    selection,
    rules,
    async choose({ stored }) {
      const item = await plan(stored, queue, rules, checkTarget);
      return item.skipped ?? { item, body: stored.body };
    },
  };
}

async function edited(
  bq: BabelQueue,
  message: Examined,
  { change, check }: EditOptions,
): Promise<Uint8Array> {
  const found = message.found();
  try {
    const data = await change(found.data ?? {}, found);
    if (!isObject(data)) throw new Error("'change' must return an object");
    const body = withData(message.text, data);
    const result = new Examined(message.queue, { body, headers: {} }, bq.internals.limits);
    if (result.problem !== null) throw new Error(result.problem);
    if (await check?.(found.urn, result.data!) === false) {
      throw new Error("'check' refuses its data");
    }
    return body;
  } catch (cause) {
    const name = found.id === "" ? `ref:${found.ref}` : `'${found.id}'`;
    const text = `Cannot edit the message ${name}: ${messageOf(cause)}`;
    throw new BabelQueueError("invalid_data", text, { cause });
  }
}

async function planOf(
  bq: BabelQueue,
  queue: string,
  options: WriterOptions,
  writer: Writer,
): Promise<QueuePlan> {
  const scan = new PlanScan(bq, queue, options, writer);
  await scan.run();
  return await describe(bq, queue, options, writer, scan);
}

/** Makes the plan of a finished scan. It asks the broker and the companion for the warnings. */
async function describe(
  bq: BabelQueue,
  queue: string,
  options: WriterOptions,
  writer: Writer,
  scan: PlanScan,
): Promise<QueuePlan> {
  const { signal, refs } = options;
  const { action, selection } = writer;
  const { examined, extent, firstMoves, live, max, review, sample, skipped, targets, unread } =
    scan;
  const { count } = extent;
  // Together, so that a companion that is down does not delay the plan once more.
  const [reviewed, retryAdvice] = await Promise.all([
    review.result(examined),
    action === "redrive" ? retryNotes(bq, firstMoves, signal) : [],
  ]);
  const dropsByFilter = action === "drop" && !selection.all && refs === undefined;
  const timers = dropsByFilter ? await remainingTimers(bq, queue, selection, signal) : [];
  const dropsEveryMatch = action === "drop" && refs === undefined && count < max;
  const hidden = dropsEveryMatch ? await remainingDelayed(bq, queue, signal) : [];
  const endsJobs = action === "drop" && count > 0 && !isDeadLetterQueue(bq, queue);
  const jobs = endsJobs ? await droppedJobsOf(bq, signal) : {};
  const jobNotes = jobs.notes ?? retryAdvice;
  // A drop stays in place, because it must also work on a server that is too full for a write.
  const inPlace = removesInPlace(bq.transport) &&
    (action === "drop" || refs !== undefined || !isDeadLetterQueue(bq, queue) ||
      !isScattered(count, extent.waiting - count));
  return {
    action,
    queue,
    count,
    examined,
    skipped: Object.fromEntries(skipped),
    targets: Object.fromEntries(targets),
    sample,
    ...reviewed,
    warnings: [
      ...reviewed.warnings,
      ...selection.warnings,
      ...unread,
      ...timers,
      ...hidden,
      ...jobs.warnings ?? [],
    ],
    notes: count === 0
      ? []
      : [...notesOf(bq, writer, live, inPlace ? undefined : queue), ...jobNotes],
    apply: applyOnce(bq, queue, count, writeOf(bq, writer, extent, inPlace, options, jobs)),
  };
}

/** Warns of the delayed messages and retries that a drop cannot reach, as in RabbitMQ's delay queues. */
async function remainingDelayed(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): Promise<string[]> {
  const count = isDeadLetterQueue(bq, queue) ? 0 : await hiddenDelayedOf(bq, queue, signal);
  if (count === 0) return [];
  return [
    `The drop cannot see the delayed messages and retries of '${queue}' that the broker hides: ` +
    `${count} now. Pause its workers, and drop again when those are due.`,
  ];
}

function writeOf(
  bq: BabelQueue,
  writer: Writer,
  extent: Extent,
  inPlace: boolean,
  { refs, onWholeQueue }: WriterOptions,
  jobs: DroppedJobs,
): Write {
  const { count, inLine, waiting, latestMs, bodies } = extent;
  let left = count;
  const wanted = refs && quotaOf(refs);
  const isPlanned = (message: Examined): boolean => {
    if (!writer.selection.matches(message)) return false;
    // Equal bodies can differ in their headers, which only the ref tells.
    if (wanted && inPlace && !wanted(message)) return false;
    if (bodies === undefined) return (message.atMs ?? -Infinity) <= latestMs;
    const { bodyDigest } = message;
    const copies = bodies.get(bodyDigest) ?? 0;
    if (copies > 0) bodies.set(bodyDigest, copies - 1);
    return copies > 0;
  };
  const onBroker: Write = async function* (source, rate, stop) {
    const decide = async (deliveries: readonly Delivery[]): Promise<Step[]> => {
      const steps: Step[] = [];
      const lines: string[] = [];
      for (const delivery of deliveries) {
        const message = new Examined(source.queue, delivery, bq.internals.limits);
        const choice = left > 0 && isPlanned(message)
          ? await writer.choose(message)
          : "notSelected";
        if (typeof choice === "string") {
          steps.push({ delivery });
          continue;
        }
        left--;
        if (writer.keep) lines.push(exportLine(message, bq.transport.name));
        const action = choice
          ? await moveOf(choice.item, choice.body, source, writer.rules!)
          : "drop";
        steps.push({ delivery, action });
      }
      if (lines.length > 0) await writer.keep!(lines);
      return steps;
    };
    const search = { decide, rate, inPlace, stop, waiting, onWholeQueue, left: () => left };
    for await (
      const batch of passesOver(bq, source, { ...search, knowsBodies: bodies !== undefined })
    ) {
      const { steps, done, errors, contested, unacknowledged } = batch;
      const chosen = steps.filter(({ action }) => action !== undefined).length;
      const failed = errors.length > 0 ? chosen - done.size : 0;
      // A message whose acknowledgement came too late is still on the queue, beside its copy.
      const isShared = contested || (!inPlace && unacknowledged > 0 && errors.length === 0);
      const unended = await jobs.end?.(
        [...done].map((one) => new Examined(source.queue, one, bq.internals.limits)),
      );
      const all = [...unended ?? [], ...isShared ? [secondRun(source.queue)] : errors];
      yield { done: done.size, failed, errors: all };
    }
  };
  if (writer.action !== "drop") return onBroker;
  const takes = (message: Examined): boolean => isPlanned(message) && left-- > 0;
  const line = { takes, keep: writer.keep, jobs };
  // Workers move messages both ways, so the line is read before and after the broker.
  return async function* (...run) {
    if (inLine > 0) yield* dropFromLine(bq, { ...line, max: inLine })(...run);
    if (left > 0) yield* onBroker(...run);
    // What a companion that is down hides counts as missing.
    if (left > 0) yield* dropFromLine(bq, { ...line, max: left, onUnread(): void {} })(...run);
  };
}

function secondRun(queue: string): BabelQueueError {
  const why = "another run or a worker takes the same messages; the last batch may exist twice";
  return new BabelQueueError("lease_lost", `Cannot continue with '${queue}': ${why}`);
}

/**
 * Returns the side effects of a plan on its broker.
 *
 * @param live Number of messages that lie on the queue that they were published to.
 * @param received The queue, if `apply` receives from it.
 */
export function notesOf(
  bq: BabelQueue,
  { action, rules, keep }: Pick<Writer, "action" | "rules" | "keep">,
  live: number,
  received: string | undefined,
): string[] {
  const { name, capabilities, forLooks } = bq.transport;
  const notes = [lookCost(bq)];
  if (live > 0) {
    notes.push(
      `This is a work queue: ${live} of the plan still wait for a worker, and are not dead letters.`,
    );
  }
  if (received !== undefined && removesInPlace(bq.transport)) {
    notes.push(
      "The plan has too many scattered messages to remove them one by one, so the others are republished to " +
        "the end of the queue, in their order. An interruption or a new dead letter changes that order.",
    );
  } else if (received !== undefined && mayHold(bq, received)) {
    notes.push(
      "Messages before those of the plan are put back in place, or else republished to the end of the queue.",
    );
  } else if (received !== undefined) {
    notes.push(
      `'${name}' cannot remove a single message. Unless this plan has the first ones, the others ` +
        "are received and republished to the end of the queue, in their order.",
    );
    if (lookCost(bq) === undefined) notes.push(forLooks?.rewriteChanges, forLooks?.caution);
    // A log is the kind of broker that keeps order by key and has no leases.
    if (capabilities.order === "key" && !capabilities.leases) {
      notes.push(
        "Removing only commits or acknowledges: the broker keeps the bytes until its retention ends.",
      );
    }
  }
  if (rules?.marker && !capabilities.headers) {
    notes.push(
      `'${name}' does not support headers here, so handlers will not see the replay marker.`,
    );
  }
  if (action === "drop" && keep === undefined) notes.push("No copy of the messages is kept.");
  return notes.filter((note) => note !== undefined);
}
