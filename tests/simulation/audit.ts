/**
 * Checks a worker's state when it is idle, when its run ends and after it has closed.
 *
 * @module
 */

import type { ConsumeResult, QueueHealth } from "../../runtime/mod.ts";
import type { Delivered } from "./delivered.ts";
import { checkRest } from "./flow/rules.ts";
import type { Process, Run } from "./process.ts";
import type { SimSubscription } from "./subscription.ts";

/** After this time without an answer the worker may count on none, in milliseconds. */
const TIMEOUT_MS = 30_000;

/** The maximum total lateness of a timer, in milliseconds. */
const TIMER_MS = 20_000;

/** Checks that a finished run left no delivery that it could still settle. */
export function ended(process: Process, run: Run): void {
  const { simulated, transport, name } = process;
  const { time, log } = simulated;
  const mine = transport.subscriptions.filter((subscription) =>
    subscription.bornAtMs >= run.sinceMs && subscription.endedAtMs === Infinity &&
    subscription.pushed === run.pushed
  );
  for (const subscription of mine) subscription.endedAtMs = time.nowMs;
  const delivered = mine.flatMap((subscription) => subscription.delivered);
  // What goes back without having started does not count.
  const asked =
    delivered.filter(({ surplus, handler, settles: [first] }) =>
      !surplus && (handler || !process.flow) &&
      !["return", "leave"].includes(first?.settlement.kind ?? "")
    ).length;
  if (asked > run.maxMessages) {
    log.broken("consume keeps its maximum", `${name}: ${asked} of ${run.maxMessages}`);
  }
  const late = run.call.bounds.some((bound) => bound.reached);
  const underWay = mine.some(({ receives }) => [...receives].some(({ givenUp }) => !givenUp));
  if (underWay && !late) log.broken("no end with a receive under way", name);
  for (const one of delivered) {
    // Before its time is over the worker gives back what handlers have not finished.
    if (one.isActive(time.nowMs) && one.deliveredInStep < time.steps) {
      log.broken("no end with an active delivery", `${name}: ${one}`);
    }
    if (late) continue;
    const open = one.settles.some(({ answer, atMs }) =>
      answer === "none" && time.nowMs < atMs + TIMEOUT_MS
    );
    if (open) log.broken("no end with a settle under way", `${name}: ${one}`);
  }
}

/** Checks a worker whenever only timers are pending. */
export function atRest(process: Process): void {
  for (const health of process.client.health().queues) {
    if (health.state === "working") asksForMessages(process, health);
    if (health.state === "stopping") delaysNothing(process, health);
    knowsWhatItHas(process, health);
    const last = process.flow && subscriptionsOf(process, health.queue).at(-1);
    if (last && health.state !== "stopping") checkRest(process, last, health);
  }
}

/** The subscriptions of the `run` or `consume` that works on a queue. */
function subscriptionsOf({ transport }: Process, name: string): SimSubscription[] {
  return transport.subscriptions.filter(({ queue, endedAtMs, pushed }) =>
    queue === name && endedAtMs === Infinity && pushed === undefined
  );
}

/** Where slots are free and nothing is in the way, the worker has asked for messages. */
function asksForMessages(process: Process, health: QueueHealth): void {
  const { name, concurrency, options: { prefetch = concurrency }, simulated, clock } = process;
  const { queue, inFlight, settling } = health;
  if (process.flow && simulated.plan.flow!.limits.length > 0) return;
  const subscriptions = subscriptionsOf(process, queue);
  // After a suspect the window opens step by step, and what is given back must have arrived before the next receive.
  const isNarrow = subscriptions.some(({ delivered }) => delivered.some((one) => one.isMarked));
  const givesBack = subscriptions.at(-1)?.options.receiving.aborted &&
    (settling > 0 || subscriptions.some(isBusy));
  if (givesBack || (isNarrow && inFlight + settling > 0)) return;
  // A suspect is postponed in a new client, and while another queue has a turn.
  const hasRequeued = subscriptions.at(-1)?.receives.size === 0;
  const isYoung = simulated.time.nowMs < process.bornAtMs + 5_000 + 250;
  const hasOther = process.transport.subscriptions.some((one) =>
    one.queue !== queue && one.delivered.some(({ isMarked }) => isMarked)
  );
  if (isNarrow && hasRequeued && (isYoung || hasOther)) return;
  const free = Math.min(concurrency, concurrency + prefetch - settling) - inFlight;
  // It may wait for the event loop to turn first.
  if (free <= 0 || clock.yielding) return;
  const asked = subscriptionsOf(process, queue).some((subscription) =>
    [...subscription.receives].some((receive) => receive.ageMs < TIMEOUT_MS + TIMER_MS)
  );
  if (!asked) simulated.log.broken("free slots are asked for", `${name}: ${free} on ${queue}`);
}

/** Checks whether a subscription waits for an answer of the broker, or has a delivery. */
function isBusy({ receives, closed, delivered, host }: SimSubscription): boolean {
  return receives.size > 0 || !closed ||
    delivered.some((one) => one.isActive(host.simulated.time.nowMs));
}

/** A worker that stops receiving ends every local delay. */
function delaysNothing({ name, simulated }: Process, { queue, delayedLocally }: QueueHealth): void {
  if (delayedLocally > 0) {
    simulated.log.broken(
      "no local delay after the end of receiving",
      `${name}: ${delayedLocally} on ${queue}`,
    );
  }
}

/** Nothing that was delivered is forgotten before its end. */
function knowsWhatItHas(process: Process, { queue, inFlight, delayedLocally }: QueueHealth): void {
  const { name, runs, simulated: { log, time } } = process;
  // When the time for stopping is over, the worker lets go of everything.
  if ([...runs].some(({ call }) => call.bounds.some(({ reached }) => reached))) return;
  const has = subscriptionsOf(process, queue)
    .flatMap((subscription) => subscription.delivered)
    .filter((one) => one.isActive(time.nowMs) && one.deliveredInStep < time.steps).length;
  const known = inFlight + delayedLocally;
  if (has > known) {
    log.broken("no active delivery is forgotten", `${name}: ${has}, knows of ${known}`);
  }
}

/** Checks that the counts of `consume` equal the emitted events. */
export function countsMatchEvents(
  { name, events, simulated }: Process,
  counts: ConsumeResult,
): void {
  for (const [type, count] of Object.entries(counts)) {
    const emitted = events.get(type) ?? 0;
    if (emitted === count) continue;
    simulated.log.broken(
      "consume counts what was emitted",
      `${name}: ${type} ${count}, emitted ${emitted}`,
    );
  }
}

/** After `close()` nothing of the client may be left. */
export function closedClean(process: Process): void {
  const { name, clock, calls, signals, simulated, client } = process;
  const { log } = simulated;
  if (clock.sleeping > 0) log.broken("no timer after close", `${name}: ${clock.sleeping}`);
  for (const { label } of calls.open) log.broken("no promise after close", `${name}: ${label}`);
  const listeners = signals.reduce((sum, signal) => sum + signal.listeners, 0);
  if (listeners > 0) log.broken("no listener after close", `${name}: ${listeners}`);
  process.publisher.afterClose(simulated.plan.queues[0]!);
  const { state, queues } = client.health();
  if (state !== "closed" || queues.length > 0) {
    log.broken("health tells the end", `${name}: ${state}, ${queues.length} queues`);
  }
}

/** At the end of the history nothing may be left of a client that was closed, whatever happened since. */
export function stillClean({ name, clock, calls, simulated, transport }: Process): void {
  for (const { owed, queue } of transport.subscriptions) {
    if (owed) simulated.log.broken("no subscription after close", `${name}: ${queue}`);
  }
  if (clock.sleeping > 0) {
    simulated.log.broken("no timer after close", `${name}: ${clock.sleeping}`);
  }
  for (const { label } of calls.open) {
    simulated.log.broken("no promise after close", `${name}: ${label}`);
  }
}

/** Events that say how a delivery ended. */
const ENDS: readonly string[] = [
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
 * Checks that the end of every delivery is emitted once. A shutdown may report unfinished
 * deliveries as a number.
 */
export function everyEndEmitted(process: Process): void {
  const { events, unfinished, transport, name, simulated } = process;
  const emitted = ENDS.reduce((sum, type) => sum + (events.get(type) ?? 0), 0);
  const ends = transport.subscriptions.flatMap((subscription) =>
    subscription.delivered.map(endsOf)
  );
  const least = ends.reduce((sum, { least }) => sum + least, 0);
  const most = ends.reduce((sum, { most }) => sum + most, 0);
  const detail = `${name}: ${emitted} emitted, ${unfinished} unfinished, of ${least} to ${most}`;
  if (emitted > most) simulated.log.broken("an end is emitted once", detail);
  if (emitted + unfinished < least) simulated.log.broken("every end is emitted", detail);
}

function endsOf(delivered: Delivered): { least: number; most: number } {
  // A delivery that arrives after the run is returned without an event.
  if (delivered.late) return { least: 0, most: 1 };
  const last = delivered.settles.at(-1);
  // A transport takes back a whole ordering unit at a time, and what waited in it has no event.
  if (!last && delivered.delivery.orderingUnit) return { least: 0, most: 1 };
  if (last?.unclear) return { least: 0, most: 1 };
  const silent = last?.handled && last.answer === "settled";
  // The worker emits `handled` when the handler returns; a late answer to the settle may add an
  // event.
  if (silent) return { least: 0, most: last.answeredAtMs >= last.atMs + TIMEOUT_MS ? 1 : 0 };
  return { least: 1, most: 1 };
}
