/**
 * The _writers_: operations that take messages off a queue in order to redrive, drop or edit them.
 * Each works in two phases, so that an operator can review the change first:
 *
 * 1. Planning scans the queue (`plan_scan.ts`) and returns counts, a sample and warnings.
 * 2. The plan's `apply` reads the queue again, and changes the planned messages (`plan_write.ts`).
 *
 * Where the broker allows it, `apply` usually works _in place_: it peeks, and removes individual
 * messages. Otherwise it receives the messages, and puts back or republishes those that stay. The
 * rules for moving a message, and the order of the writes, are in `features/redrive/`.
 *
 * A _ref_ identifies a message by a hash of its body, headers and key. The _companion_ is an
 * optional store alongside the broker, for job records and _timers_ (delayed messages).
 *
 * @module
 */

import type { JsonObject } from "../../../core/envelope.ts";
import { BabelQueueError } from "../../../core/errors.ts";
import { isObject } from "../../../core/fold.ts";
import { messageOf } from "../../../core/thrown.ts";
import { isInPlaceTooCostly } from "../../redrive/batch.ts";
import type { SignedBypassOptions } from "../../redrive/mod.ts";
import { resolveOptions } from "../../redrive/options.ts";
import { plan } from "../../redrive/plan.ts";
import { removesInPlace } from "../../redrive/source.ts";
import { createTargetCheck } from "../../redrive/targets.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import {
  callable,
  checkOptions,
  type OptionCheck,
  plainName,
  refuseOption,
} from "../../../internal/util/option_checks.ts";
import { isDeadLetterQueue } from "../reading/backlog.ts";
import { PARENTS_START } from "./ancestor_words.ts";
import { planJobFailures } from "./dropped_jobs.ts";
import { withData } from "./edit_data.ts";
import { compileSelection } from "../filter/access.ts";
import { requireClient } from "../model/client_of.ts";
import {
  countHiddenDelayed,
  type Look,
  LOOK_CHECKS,
  lookCost,
  mayRequeueHead,
} from "../reading/look.ts";
import { type FoundMessage, ParsedMessage } from "../model/message.ts";
import { applyOnce, checkMaxOption, type QueuePlan } from "../model/plan.ts";
import { retryNotes } from "./retry_note.ts";
import { PlanScan, type Writer } from "./plan_scan.ts";
import { remainingTimerWarnings } from "../reading/timers.ts";
import { createWrite, exportPlanned } from "./plan_write.ts";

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
   * The queue to which every message is sent.
   *
   * @default {dead_letter.original_queue, else meta.queue}
   */
  readonly toQueue?: string | undefined;
  /**
   * Marks each message as a replay, like the same option of `redrive`.
   *
   * @default {false}
   */
  readonly bypass?: boolean | SignedBypassOptions | undefined;
  /**
   * Sends each message to every group or subscription, like the same option of `redrive`.
   *
   * @default {false}
   */
  readonly everyGroup?: boolean | undefined;
}

/** Options of {@linkcode planDrop}. */
export interface DropOptions extends WriterOptions {
  /**
   * Called with the export lines of each batch. The batch is removed only after the call resolves.
   *
   * @default {undefined}
   */
  readonly keep?: ((lines: readonly string[]) => unknown) | undefined;
}

/** Options of {@linkcode planEdit}. */
export interface EditOptions extends PlanRedriveOptions {
  /**
   * Returns the new payload. It is called during planning, and again during `apply`. Integers
   * beyond 2^53 arrive as `bigint`. A fraction with more digits than a number holds arrives
   * rounded, and gets its digits back if you leave it or only move it.
   */
  readonly change: (data: JsonObject, found: FoundMessage) => JsonObject | Promise<JsonObject>;
  /**
   * Validates the new payload. To refuse the payload, throw, reject or return false.
   *
   * @default {undefined}
   */
  readonly check?: ((urn: string, data: JsonObject) => unknown) | undefined;
}

export const checkRefList: OptionCheck = (name, value) => {
  if (!Array.isArray(value)) refuseOption(name, value, "a list of refs");
  for (const ref of value) plainName(name, ref);
};

const WRITER_CHECKS = { ...LOOK_CHECKS, max: checkMaxOption, refs: checkRefList };
/** The last three checks are empty because `resolveOptions` validates those options. */
const MOVE_CHECKS = { ...WRITER_CHECKS, toQueue: () => {}, bypass: () => {}, everyGroup: () => {} };

/**
 * Plans to send dead letters back to their queues, by the rules of `redrive`. A poison message is
 * sent only if a filter selects it and its envelope is complete.
 *
 * @param bq The client.
 * @param queue The dead-letter queue.
 * @param options Filter, maximum, target and replay marker.
 * @returns A plan that changes nothing until you call its `apply`.
 * @throws {BabelQueueError} `unsupported` where browsing receives messages and `receive` is not
 *   set.
 */
export async function planRedrive(
  bq: BabelQueue,
  queue: string,
  options: PlanRedriveOptions = {},
): Promise<QueuePlan> {
  const validOptions = checkOptions(options, MOVE_CHECKS);
  return await scanAndPlan(bq, queue, validOptions, createRedriveWriter(bq, queue, validOptions));
}

/**
 * Plans to remove messages permanently, including unreadable ones. A job whose own message is
 * removed becomes `failed`.
 *
 * @param bq The client.
 * @param queue The queue to remove messages from.
 * @param options Filter, maximum, and a callback that saves the removed messages.
 * @returns A plan that changes nothing until you call its `apply`.
 * @throws {BabelQueueError} `unsupported` where browsing receives messages and `receive` is not
 *   set.
 */
export async function planDrop(
  bq: BabelQueue,
  queue: string,
  options: DropOptions = {},
): Promise<QueuePlan> {
  const validOptions = checkOptions(options, { ...WRITER_CHECKS, keep: callable });
  const selection = compileSelection(bq, validOptions.where);
  const { keep } = validOptions;
  return await scanAndPlan(bq, queue, validOptions, {
    action: "drop",
    selection,
    keep,
    // Choosing `undefined` means that the message is dropped.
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
 * @returns A plan that changes nothing until you call its `apply`.
 * @throws {BabelQueueError} `invalid_data` when `change` or `check` fails for one message; the
 *   error identifies the message.
 */
export async function planEdit(
  bq: BabelQueue,
  queue: string,
  options: EditOptions,
): Promise<QueuePlan> {
  const validOptions = checkOptions(options, { ...MOVE_CHECKS, change: callable, check: callable });
  callable("change", validOptions.change);
  const redriveWriter = createRedriveWriter(bq, queue, validOptions);
  return await scanAndPlan(bq, queue, validOptions, {
    ...redriveWriter,
    action: "edit",
    async choose(message) {
      const choice = await redriveWriter.choose(message);
      // A string is the reason why a redrive skips the message, and an edit skips it too.
      if (typeof choice !== "object") return choice;
      return { item: choice.item, body: await editBody(bq, message, validOptions) };
    },
  });
}

function createRedriveWriter(bq: BabelQueue, queue: string, options: PlanRedriveOptions): Writer {
  const { where, toQueue, bypass, everyGroup } = options;
  const { limits, deadLetterQueueOf } = requireClient(bq).internals;
  const selection = compileSelection(bq, where);
  const rules = resolveOptions(queue, {
    ...(toQueue !== undefined && { toQueue }),
    ...(bypass !== undefined && { bypass }),
    ...(everyGroup !== undefined && { everyGroup }),
    // A redrive skips a poison message unless `select` accepts it. With a filter, only matching
    // messages get that far, so accept them all. Contract: C193.
    ...(!selection.matchesAll && { select: () => true }),
  }, limits);
  const checkTarget = createTargetCheck(bq.transport, queue, deadLetterQueueOf);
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

/** Returns the body with its new payload, or throws `invalid_data` if the edit is not valid. */
async function editBody(
  bq: BabelQueue,
  message: ParsedMessage,
  { change, check }: EditOptions,
): Promise<Uint8Array> {
  const original = message.toFoundMessage();
  try {
    const data = await change(original.data ?? {}, original);
    if (!isObject(data)) throw new Error("'change' must return an object");
    const body = withData(message.text, data);
    const editedMessage = new ParsedMessage(
      message.queue,
      { body, headers: {} },
      bq.internals.limits,
    );
    if (editedMessage.problem !== null) throw new Error(editedMessage.problem);
    if (await check?.(original.urn, editedMessage.data!) === false) {
      throw new Error("'check' rejected the new data");
    }
    return body;
  } catch (cause) {
    const messageLabel = original.id === "" ? `ref:${original.ref}` : `'${original.id}'`;
    const text = `Cannot edit the message ${messageLabel}: ${messageOf(cause)}`;
    throw new BabelQueueError("invalid_data", text, { cause });
  }
}

async function scanAndPlan(
  bq: BabelQueue,
  queue: string,
  options: WriterOptions,
  writer: Writer,
): Promise<QueuePlan> {
  const scan = new PlanScan(bq, queue, options, writer);
  await scan.run();
  writer.selection.assertNoNearMiss();
  return await buildPlan(bq, queue, options, writer, scan);
}

/** Builds the plan from a finished scan. It queries the broker and the companion for warnings. */
async function buildPlan(
  bq: BabelQueue,
  queue: string,
  options: WriterOptions,
  writer: Writer,
  scan: PlanScan,
): Promise<QueuePlan> {
  const { signal, refs } = options;
  const { action, selection } = writer;
  const {
    examined,
    extent,
    firstMoves,
    nonDeadLetterCount,
    max,
    review,
    sample,
    skipped,
    targets,
    unreadWarnings,
  } = scan;
  const { count } = extent;
  // Both may query the companion. Run them concurrently, so that an outage delays the plan once.
  const [reviewFindings, retryAdvice] = await Promise.all([
    review.result(examined),
    action === "redrive" ? retryNotes(bq, firstMoves, signal) : [],
  ]);
  const dropsByFilter = action === "drop" && !selection.matchesAll && refs === undefined;
  const timerWarnings = dropsByFilter
    ? await remainingTimerWarnings(bq, queue, selection, signal)
    : [];
  const dropsEveryMatch = action === "drop" && refs === undefined && count < max;
  const delayedWarnings = dropsEveryMatch ? await hiddenDelayedWarnings(bq, queue, signal) : [];
  const mayFailJobs = action === "drop" && count > 0 && !isDeadLetterQueue(bq, queue);
  const jobs = mayFailJobs ? await planJobFailures(bq, signal) : {};
  const jobNotes = jobs.notes ?? retryAdvice;
  // Removing many scattered dead letters one by one costs more than receiving the whole queue. A
  // drop stays in place even then, because it must work on a server that is too full for writes.
  const inPlace = removesInPlace(bq.transport) &&
    (action === "drop" || refs !== undefined || !isDeadLetterQueue(bq, queue) ||
      !isInPlaceTooCostly(count, extent.lastPosition - count));
  return {
    action,
    queue,
    count,
    examined,
    skipped: Object.fromEntries(skipped),
    targets: Object.fromEntries(targets),
    sample,
    ...reviewFindings,
    warnings: [
      ...reviewFindings.warnings,
      ...selection.warnings,
      ...unreadWarnings,
      ...timerWarnings,
      ...delayedWarnings,
      ...jobs.warnings ?? [],
    ],
    notes: count === 0 ? [] : [
      ...describeSideEffects(bq, writer, nonDeadLetterCount, inPlace ? undefined : queue),
      ...jobNotes,
      ...jobs.failJobs ? [PARENTS_START] : [],
    ],
    ...action === "drop" && { exportLines: () => exportPlanned(bq, queue, writer, extent, refs) },
    apply: applyOnce(bq, queue, count, createWrite(bq, writer, extent, inPlace, options, jobs)),
  };
}

/** Warns of delayed messages and retries that a drop cannot see, as in RabbitMQ's delay queues. */
async function hiddenDelayedWarnings(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): Promise<string[]> {
  const count = isDeadLetterQueue(bq, queue) ? 0 : await countHiddenDelayed(bq, queue, signal);
  if (count === 0) return [];
  return [
    `The broker hides delayed messages and retries of '${queue}' (currently ${count}) until they ` +
    "are due, so this drop skips them. To drop them too, pause the queue's workers, wait until " +
    "the messages are due, and then drop again.",
  ];
}

/**
 * Describes the side effects that applying a plan has on the broker, as sentences for the operator.
 *
 * @param liveCount Number of planned messages that are not dead letters, and are still on the queue
 *   that they were published to.
 * @param receivedQueue The queue from which `apply` receives; undefined if it works in place.
 */
export function describeSideEffects(
  bq: BabelQueue,
  { action, rules, keep }: Pick<Writer, "action" | "rules" | "keep">,
  liveCount: number,
  receivedQueue: string | undefined,
): string[] {
  const { name, capabilities, forLooks } = bq.transport;
  const notes = [lookCost(bq)];
  if (liveCount > 0) {
    notes.push(
      `This is a work queue: ${liveCount} of the plan's messages ` +
        (liveCount === 1
          ? "is not a dead letter, and is still waiting for a worker."
          : "are not dead letters, and are still waiting for a worker."),
    );
  }
  if (receivedQueue !== undefined && removesInPlace(bq.transport)) {
    notes.push(
      "The plan has too many scattered messages to remove one by one, so the queue is rewritten: " +
        "all other messages are republished to its end. They keep their order, unless the " +
        "operation is interrupted or a new dead letter arrives.",
    );
  } else if (receivedQueue !== undefined && mayRequeueHead(bq, receivedQueue)) {
    notes.push(
      "To reach the plan's messages, the messages ahead of them are received too. Those are put " +
        "back in place if possible, or else republished to the end of the queue.",
    );
  } else if (receivedQueue !== undefined) {
    notes.push(
      `'${name}' cannot remove individual messages. Unless the plan's messages are first in ` +
        "the queue, the other messages are received and republished to the end of the queue, in " +
        "order.",
    );
    if (lookCost(bq) === undefined) notes.push(forLooks?.rewriteChanges, forLooks?.caution);
    // Ordering by key without leases identifies a log-based broker.
    if (capabilities.order === "key" && !capabilities.leases) {
      notes.push(
        "Removing a message only commits or acknowledges it: the broker keeps the data until " +
          "its retention period ends.",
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
