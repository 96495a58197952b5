/**
 * Checks the state of a simulated process while it is idle, when a _run_ (a call of `run`,
 * `consume` or `consumeFrom`) finishes, and after its client has closed. Violations go to the log.
 *
 * `process.flow` is set if the simulation includes flow control, such as pauses and rate limits.
 * A _step_ is one event in virtual time. The worker may not yet have seen the deliveries of the
 * current step, so the checks for active (unsettled and still leased) deliveries may skip them.
 *
 * @module
 */

import type { ConsumeResult, QueueHealth } from "../../runtime/mod.ts";
import type { Delivered } from "./delivered.ts";
import { checkIdleWorker } from "./flow/rules.ts";
import type { Process, Run } from "./process.ts";
import type { SimSubscription } from "./subscription.ts";

/** The worker's timeout for a receive or a settle. After this, it may stop waiting for a reply. */
const BROKER_CALL_TIMEOUT_MS = 30_000;

/** The maximum total time by which a timer may fire late. */
const MAX_TIMER_LAG_MS = 20_000;

/**
 * Marks the subscriptions of a finished run as ended. Checks that the run respected `maxMessages`,
 * and left behind no pending broker call and no delivery that it could still settle.
 */
export function checkRunEnded(process: Process, run: Run): void {
  const { simulated, transport, name } = process;
  const { time, log } = simulated;
  const runSubscriptions = transport.subscriptions.filter((subscription) =>
    subscription.bornAtMs >= run.sinceMs && subscription.endedAtMs === Infinity &&
    subscription.pushed === run.pushed
  );
  for (const subscription of runSubscriptions) subscription.endedAtMs = time.nowMs;
  const deliveries = runSubscriptions.flatMap((subscription) => subscription.delivered);
  // Three kinds of delivery do not count towards `maxMessages`: a surplus one (beyond its receive's
  // `max` or timeout), one that never started under flow control, and one that was handed back.
  const consumedCount =
    deliveries.filter(({ surplus, handler, settles: [firstSettle] }) =>
      !surplus && (handler || !process.flow) &&
      !["return", "leave"].includes(firstSettle?.settlement.kind ?? "")
    ).length;
  if (consumedCount > run.maxMessages) {
    log.violation("consume keeps its maximum", `${name}: ${consumedCount} of ${run.maxMessages}`);
  }
  // `bounds` are the deadlines that the run got from a stop, a close or a fatal error.
  const isPastDeadline = run.call.bounds.some((bound) => bound.reached);
  const isReceiving = runSubscriptions.some(({ receives }) =>
    [...receives].some(({ givenUp }) => !givenUp)
  );
  if (isReceiving && !isPastDeadline) log.violation("no end with a receive under way", name);
  for (const delivered of deliveries) {
    // This applies even at the deadline, because the worker must requeue unfinished work by then.
    if (delivered.isActive(time.nowMs) && delivered.deliveredInStep < time.steps) {
      log.violation("no end with an active delivery", `${name}: ${delivered}`);
    }
    if (isPastDeadline) continue;
    const isSettling = delivered.settles.some(({ answer, atMs }) =>
      answer === "none" && time.nowMs < atMs + BROKER_CALL_TIMEOUT_MS
    );
    if (isSettling) log.violation("no end with a settle under way", `${name}: ${delivered}`);
  }
}

/** Checks a process's workers between two steps, when nothing but timers is pending. */
export function checkIdleWorkers(process: Process): void {
  const { queues, reasons } = process.client.health();
  checkReadyDespiteRefusedLetters(process, reasons);
  for (const health of queues) {
    if (health.state === "working") checkFreeSlotsAreRequested(process, health);
    if (health.state === "stopping") checkNoLocalDelays(process, health);
    checkNoDeliveryForgotten(process, health);
    const newest = process.flow && currentSubscriptions(process, health.queue).at(-1);
    if (newest && health.state !== "stopping") checkIdleWorker(process, newest, health);
  }
}

/**
 * Checks that only a refused copy makes a worker unready. No history refuses enough dead letters
 * to keep a worker from receiving.
 */
function checkReadyDespiteRefusedLetters(
  { name, transport, simulated }: Process,
  reasons: readonly string[],
): void {
  const reason = reasons.find((text) => text.includes("cannot write"));
  if (reason === undefined) return;
  const hasRefusedCopy = transport.subscriptions.flatMap(({ delivered }) => delivered)
    .flatMap(({ settles }) => settles)
    .some(({ answer, settlement }) =>
      answer === "write failed" && settlement.kind !== "deadLetter"
    );
  if (hasRefusedCopy) return;
  simulated.log.violation("a refused dead letter leaves a worker ready", `${name}: ${reason}`);
}

/** Returns the subscriptions of the current `run` or `consume` call on a queue. */
function currentSubscriptions({ transport }: Process, queueName: string): SimSubscription[] {
  return transport.subscriptions.filter(({ queue, endedAtMs, pushed }) =>
    queue === queueName && endedAtMs === Infinity && pushed === undefined
  );
}

/** Checks that a worker with free handler slots has a receive pending, unless it has to wait. */
function checkFreeSlotsAreRequested(process: Process, health: QueueHealth): void {
  const { name, concurrency, options: { prefetch = concurrency }, simulated, clock } = process;
  const { queue, inFlight, settling } = health;
  if (process.flow && simulated.plan.flow!.limits.length > 0) return;
  const subscriptions = currentSubscriptions(process, queue);
  // After a suspect (a message that may have crashed a worker), the worker raises the number of
  // messages that it holds only gradually, so it may leave slots unused.
  const hadSuspect = subscriptions.some(({ delivered }) =>
    delivered.some((record) => record.isMarked)
  );
  // If the worker stopped receiving to requeue messages, the requeues must reach the broker first.
  const isRequeueing = subscriptions.at(-1)?.options.receiving.aborted &&
    (settling > 0 || subscriptions.some(isBusy));
  if (isRequeueing || (hadSuspect && inFlight + settling > 0)) return;
  // The worker may requeue a suspect and stop receiving, either in the client's 5 s startup period
  // (checked here with a margin of 250 ms) or while another queue runs its own suspects.
  const hasNoPendingReceive = subscriptions.at(-1)?.receives.size === 0;
  const isClientNew = simulated.time.nowMs < process.bornAtMs + 5_000 + 250;
  const hadSuspectElsewhere = process.transport.subscriptions.some((other) =>
    other.queue !== queue && other.delivered.some(({ isMarked }) => isMarked)
  );
  if (hadSuspect && hasNoPendingReceive && (isClientNew || hadSuspectElsewhere)) return;
  // Each pending settle beyond the first `prefetch` takes up a handler slot.
  const freeSlots = Math.min(concurrency, concurrency + prefetch - settling) - inFlight;
  // The worker may yield to the event loop before it receives.
  if (freeSlots <= 0 || clock.yielding) return;
  const isReceiving = currentSubscriptions(process, queue).some((subscription) =>
    [...subscription.receives].some((receive) =>
      receive.ageMs < BROKER_CALL_TIMEOUT_MS + MAX_TIMER_LAG_MS
    )
  );
  if (!isReceiving) {
    simulated.log.violation("free slots are asked for", `${name}: ${freeSlots} on ${queue}`);
  }
}

/** Returns true if a subscription is open, or has a pending receive or an active delivery. */
function isBusy({ receives, closed, delivered, host }: SimSubscription): boolean {
  return receives.size > 0 || !closed ||
    delivered.some((record) => record.isActive(host.simulated.time.nowMs));
}

/**
 * Checks that a stopping worker no longer keeps any message in memory to wait out a delay. In-place
 * retries go on only in a `consume` that nobody has stopped, or where a requeue would count as a
 * delivery, because a stop there runs the waiting messages.
 */
function checkNoLocalDelays(process: Process, { queue, delayedLocally }: QueueHealth): void {
  const { name, simulated, runs } = process;
  const isEndingByItself = [...runs].some(({ forcible, call }) =>
    !forcible && call.bounds.length === 0
  );
  const runsWaiting = isEndingByItself || simulated.plan.policy.returnCounts;
  const inPlaceRetries = currentSubscriptions(process, queue)
    .flatMap(({ delivered }) => delivered.filter(({ awaitsRetry }) => awaitsRetry));
  if (delayedLocally > (runsWaiting ? inPlaceRetries.length : 0)) {
    simulated.log.violation(
      "no local delay after the end of receiving",
      `${name}: ${delayedLocally} on ${queue}`,
    );
  }
}

/** Checks that the worker's health accounts for every delivery that it has yet to settle. */
function checkNoDeliveryForgotten(
  process: Process,
  { queue, inFlight, delayedLocally }: QueueHealth,
): void {
  const { name, runs, simulated: { log, time } } = process;
  // Once the shutdown deadline has passed, the worker abandons all its deliveries.
  if ([...runs].some(({ call }) => call.bounds.some(({ reached }) => reached))) return;
  const activeCount = currentSubscriptions(process, queue)
    .flatMap((subscription) => subscription.delivered)
    .filter((record) => record.isActive(time.nowMs) && record.deliveredInStep < time.steps).length;
  const reportedCount = inFlight + delayedLocally;
  if (activeCount > reportedCount) {
    log.violation(
      "no active delivery is forgotten",
      `${name}: ${activeCount}, knows of ${reportedCount}`,
    );
  }
}

/** Checks that the counts that `consume` returned match the events that the client emitted. */
export function checkConsumeCounts(
  { name, events, simulated }: Process,
  counts: ConsumeResult,
): void {
  for (const [type, count] of Object.entries(counts)) {
    const emittedCount = events.get(type) ?? 0;
    if (emittedCount === count) continue;
    simulated.log.violation(
      "consume counts what was emitted",
      `${name}: ${type} ${count}, emitted ${emittedCount}`,
    );
  }
}

/** Checks that a closed client has left nothing behind, rejects publishes and reports `closed`. */
export function checkCleanClose(process: Process): void {
  const { name, clock, calls, signals, simulated, client } = process;
  const { log } = simulated;
  if (clock.sleeping > 0) log.violation("no timer after close", `${name}: ${clock.sleeping}`);
  for (const { label } of calls.open) log.violation("no promise after close", `${name}: ${label}`);
  const listenerCount = signals.reduce((sum, signal) => sum + signal.listeners, 0);
  if (listenerCount > 0) log.violation("no listener after close", `${name}: ${listenerCount}`);
  process.publisher.afterClose(simulated.plan.queues[0]!);
  const { state, queues } = client.health();
  if (state !== "closed" || queues.length > 0) {
    log.violation("health tells the end", `${name}: ${state}, ${queues.length} queues`);
  }
}

/** Checks a closed client again when the simulation ends, in case a late reply caused a leak. */
export function checkStillClean({ name, clock, calls, simulated, transport }: Process): void {
  for (const { needsClose: owed, queue } of transport.subscriptions) {
    // `needsClose` means that the worker has not closed the subscription.
    if (owed) simulated.log.violation("no subscription after close", `${name}: ${queue}`);
  }
  if (clock.sleeping > 0) {
    simulated.log.violation("no timer after close", `${name}: ${clock.sleeping}`);
  }
  for (const { label } of calls.open) {
    simulated.log.violation("no promise after close", `${name}: ${label}`);
  }
}

/** The events that report how a delivery ended. Successful deliveries are not counted here. */
const END_EVENTS: readonly string[] = [
  "dropped",
  "retried",
  "released",
  "returned",
  "left",
  "deadLettered",
  "expired",
  "settleFailed",
  "leaseLost",
];

/**
 * Checks, by comparing totals, that each unsuccessful delivery emitted exactly one of the
 * `END_EVENTS`. A shutdown that times out may instead report just the number of unfinished ones.
 */
export function checkEndEvents(process: Process): void {
  const { events, unfinished, transport, name, simulated } = process;
  const emittedCount = END_EVENTS.reduce((sum, type) => sum + (events.get(type) ?? 0), 0);
  const deliveries = transport.subscriptions.flatMap(({ delivered }) => delivered);
  const expectedRanges = deliveries.map(expectedEndEventRange);
  // Each in-place retry emits one more `retried` or `released`.
  const inPlaceCount = deliveries.reduce((sum, { inPlaceRetries }) => sum + inPlaceRetries, 0);
  const min = expectedRanges.reduce((sum, { least }) => sum + least, inPlaceCount);
  const max = expectedRanges.reduce((sum, { most }) => sum + most, inPlaceCount);
  const detail = `${name}: ${emittedCount} emitted, ${unfinished} unfinished, of ${min} to ${max}`;
  if (emittedCount > max) simulated.log.violation("an end is emitted once", detail);
  if (emittedCount + unfinished < min) simulated.log.violation("every end is emitted", detail);
}

/** Returns the minimum and maximum number of `END_EVENTS` that a delivery may have emitted. */
function expectedEndEventRange(delivered: Delivered): { least: number; most: number } {
  // A delivery that arrives after its run has finished may be requeued without an event.
  if (delivered.arrivedAfterRun) return { least: 0, most: 1 };
  const lastSettle = delivered.settles.at(-1);
  // Requeueing a message also takes back the later messages of its ordering unit (such as a
  // partition). Those that were still waiting emit no event.
  if (!lastSettle && delivered.delivery.orderingUnit) return { least: 0, most: 1 };
  // The handler finished just as it timed out, so the worker may report either outcome.
  if (lastSettle?.unclear) return { least: 0, most: 1 };
  const isSuccess = lastSettle?.handled && lastSettle.answer === "settled";
  // A success emits `handled`. If the settle's reply took so long that the worker may have timed it
  // out, an end event may follow.
  if (isSuccess) {
    return {
      least: 0,
      most: lastSettle.answeredAtMs >= lastSettle.atMs + BROKER_CALL_TIMEOUT_MS ? 1 : 0,
    };
  }
  return { least: 1, most: 1 };
}
