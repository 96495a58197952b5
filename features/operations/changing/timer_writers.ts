/**
 * Operations that drop, send and export _timers_: delayed messages that wait in the _companion_, a
 * store alongside the broker. A _tick_ is a schedule's message, which also waits as a timer. A
 * _parked_ timer has been set aside because it cannot be published.
 *
 * This file says what each operation does to a batch of timers. `timer_plans.ts` builds the plans.
 *
 * @module
 */

import { abortSignal, callable, checkOptions } from "../../../internal/util/option_checks.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { waitingTick } from "../../companion/schedule_ticks.ts";
import { dropTimers } from "../../companion/timer_changes.ts";
import { sendTimers } from "../../companion/timer_sends.ts";
import { requireClient } from "../model/client_of.ts";
import { sendExtraTicks } from "./extra_ticks.ts";
import { compileFilter } from "../filter/match.ts";
import { exportLine } from "../model/lines.ts";
import { LeftBehind } from "../reading/left_behind.ts";
import { explainNoMatch, LOOK_CHECKS } from "../reading/look.ts";
import { applyOnce, checkMaxOption, type Plan } from "../model/plan.ts";
import { scanTimers, toExportLines, toMessage } from "./planned_timers.ts";
import { untilAborted } from "../reading/timers.ts";
import {
  buildDropPlan,
  type ChangeTimers,
  createTimerWrite,
  draftSendPlan,
} from "./timer_plans.ts";
import { checkRefList, type DropOptions, type WriterOptions } from "./writers.ts";

/** Options that select timers. `signal` aborts the planning or the export. */
export type TimerOptions = Pick<WriterOptions, "where" | "max" | "signal">;

/** Maximum number of timers removed per store call. With its ancestors, a batch can have more. */
const MAX_TIMERS_PER_DROP = 500;

const TIMER_CHECKS = { where: LOOK_CHECKS.where, max: checkMaxOption, signal: abortSignal };

/**
 * Plans to remove timers permanently, including retries, parked timers and unreadable timers. It
 * does not need the broker. A job whose own timer is removed becomes `failed`. A parent job
 * that matches the filter and loses all its unfinished parts is dropped too, on whichever queue.
 * The plan's warnings name the other parents, which will start. The next tick of a schedule
 * stays, unless it is parked.
 *
 * @param bq A client with a companion.
 * @param queue The queue whose timers are removed.
 * @param options Filter, maximum, refs, and a callback that saves the removed timers. With `refs`,
 *   no other timer is removed, not even a parent's.
 * @returns A plan that changes nothing until you call its `apply`.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planDropTimers(
  bq: BabelQueue,
  queue: string,
  options: TimerOptions & Pick<DropOptions, "keep" | "refs"> = {},
): Promise<Plan> {
  const checks = { ...TIMER_CHECKS, keep: callable, refs: checkRefList };
  const { keep, ...timerOptions } = checkOptions(options, checks);
  return await buildDropPlan(bq, queue, timerOptions, async (timers) => {
    await keep?.(toExportLines(bq, timers));
    const records = timers.map(({ record }) => record);
    while (records.length > 0) {
      await dropTimers(await linkOf(bq), records.splice(0, MAX_TIMERS_PER_DROP));
    }
    return [];
  });
}

/**
 * Plans to send timers to the broker before they are due, or to retry parked timers. It needs no
 * worker. If a schedule's tick is not due yet, it stays in place and an extra tick is sent. A
 * parent job that waits for its parts stays, unless the filter names its `id` or `ref`.
 *
 * @param bq A client with a companion.
 * @param queue The queue whose timers are sent.
 * @param options Filter and maximum.
 * @returns A plan that changes nothing until you call its `apply`.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planSendTimers(
  bq: BabelQueue,
  queue: string,
  options: TimerOptions = {},
): Promise<Plan> {
  const send: ChangeTimers = async (timers, source) => {
    const nowMs = source.clock.now();
    const { copied: futureTicks = [], moved: otherTimers } = Object.groupBy(
      timers,
      ({ isTick, dueAtMs }) => isTick && dueAtMs > nowMs ? "copied" : "moved",
    );
    const errors = otherTimers
      ? await sendTimers(await linkOf(bq), otherTimers, source.publish.bind(source))
      : [];
    return [...errors, ...await sendExtraTicks(bq, futureTicks, source)];
  };
  const validOptions = checkOptions(options, TIMER_CHECKS);
  const timers = scanTimers(bq, queue, validOptions.signal);
  const { description, planned } = await draftSendPlan(bq, queue, validOptions, timers);
  const write = createTimerWrite(bq, planned, send);
  return { ...description, apply: applyOnce(bq, queue, planned.size, write) };
}

/**
 * Plans to send an extra tick of a schedule, with a new id, a new trace and the current time.
 *
 * @param bq A client with a companion.
 * @param name The schedule's name.
 * @param options A signal that aborts the planning.
 * @returns The plan. It leaves the next tick in place.
 * @throws {BabelQueueError} `invalid_option` for a schedule that does not exist or has no waiting
 *   tick; `unsupported` without a companion; `connection` while the companion is down.
 */
export async function planRunSchedule(
  bq: BabelQueue,
  name: string,
  options: Pick<TimerOptions, "signal"> = {},
): Promise<Plan> {
  const { signal } = checkOptions(options, { signal: abortSignal });
  const tick = await untilAborted(waitingTick(await linkOf(requireClient(bq)), name), signal);
  const { description } = await draftSendPlan(bq, tick.target, { signal }, [tick]);
  // Do not read the timers again, as other plans do. A frequent schedule's tick may already have
  // been sent by the time the operator has reviewed the plan.
  const apply = applyOnce(
    bq,
    tick.target,
    description.count,
    async function* (source, _rate, stop) {
      if (stop.aborted) return;
      const errors = await sendExtraTicks(bq, [tick], source);
      yield { done: 1 - errors.length, failed: errors.length, errors };
    },
  );
  return {
    ...description,
    notes: [
      `This sends an extra tick of the schedule '${name}'. The next scheduled tick is not ` +
      "affected.",
    ],
    apply,
  };
}

/**
 * Yields the matching timers as the lines of an export. `planImport` restores their due times.
 *
 * @param bq A client with a companion.
 * @param queue The queue whose timers are exported.
 * @param options Filter and maximum.
 * @returns One line for each timer, without the line break.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function* exportTimers(
  bq: BabelQueue,
  queue: string,
  options: TimerOptions = {},
): AsyncIterable<string> {
  const { where, max = Infinity, signal } = checkOptions(options, TIMER_CHECKS);
  const selection = compileFilter(where, requireClient(bq).internals.clock.now());
  let remaining = Math.min(max, selection.max);
  // Warns at the end if the timers depend on job records or schedules, which an export omits.
  const omittedState = new LeftBehind();
  for await (const timer of scanTimers(bq, queue, signal)) {
    const message = toMessage(bq, timer);
    if (!selection.matches(message)) continue;
    yield exportLine(message, bq.transport.name);
    omittedState.add({ id: message.id, isTick: timer.isTick });
    remaining--;
    if (remaining === 0) break;
  }
  explainNoMatch(bq, selection);
  await omittedState.warn(bq, signal);
}
