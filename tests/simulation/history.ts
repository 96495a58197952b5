/**
 * Runs the history of one seed and checks its end state.
 *
 * @module
 */

import { atRest, everyEndEmitted, stillClean } from "./audit.ts";
import { NATIVE_PLACE } from "./broker.ts";
import { simulateFeatures } from "./features/history.ts";
import { checkingMoves } from "./moves.ts";
import type { Process } from "./process.ts";
import { unhandledIn } from "./unhandled.ts";
import { Script } from "./script.ts";
import { type HistoryKind, makeFixture, type SimulatedBroker } from "./simulated_broker.ts";

/**
 * The time that a worker has to recover after the faults end, in milliseconds. It covers all its
 * timeouts.
 */
const RECOVERY_MS = 200_000;
/** The timeout of the last worker, in milliseconds. */
const DRAIN_MS = 600_000;
/** The maximum number of steps; a history that needs more is in an endless loop. */
const MAX_STEPS = 100_000;

/** The number of steps between two checks of all workers. */
const STEPS_A_LOOK = 4;

/** Ends a history that broke a rule. */
class Stop extends Error {}

/** The result of one seed. */
export interface History {
  readonly seed: number;
  /** The violated rules; empty on success. */
  readonly violations: readonly string[];
  /** The steps, when they were asked for. */
  readonly trace: readonly string[];
  readonly steps: number;
  /** The kinds of things that happened. */
  readonly seen: ReadonlySet<string>;
}

/** Plays the history of a seed. The same seed always gives the same one. */
export async function simulate(
  seed: number,
  traced = false,
  kind: HistoryKind = "plain",
): Promise<History> {
  if (kind === "features") return await simulateFeatures(seed, traced);
  const simulated = makeFixture(seed, traced, kind);
  const { log, time } = simulated;
  if (traced) describe(simulated);
  const unhandled = await unhandledIn(() =>
    checkingMoves(
      (move) => log.broken("a delivery moves by its table", move),
      () => play(simulated),
    ).catch((error) => failed(simulated, error))
  );
  for (const reason of unhandled) log.broken("every rejection is handled", describeError(reason));
  return { seed, violations: log.violations, trace: log.lines, steps: time.steps, seen: log.seen };
}

function failed({ log }: SimulatedBroker, error: unknown): void {
  if (!(error instanceof Stop)) log.broken("the simulation runs", describeError(error));
}

function describeError(error: unknown): string {
  return error instanceof Error ? error.stack ?? error.message : String(error);
}

async function play(simulated: SimulatedBroker): Promise<void> {
  const { plan, time, faults, broker, log } = simulated;
  const script = new Script(simulated);
  script.write();
  time.afterStep = (): void => {
    if (time.steps % STEPS_A_LOOK > 0) return;
    for (const process of script.processes) {
      if (process.alive && process.runs.size > 0) atRest(process);
    }
  };
  await until(simulated, () => false, plan.horizonMs);
  // In half of the histories the faults end before the clients close, so each worker must recover
  // by itself. In the others the faults continue to the end.
  if (simulated.chance.hits(0.5)) await recover(simulated, script);
  log.step("simulated", "closes everybody");
  script.closeAll();
  const closed = (): boolean => script.processes.every(({ alive, closed }) => closed || !alive);
  await until(simulated, closed, time.nowMs + DRAIN_MS);
  if (!closed()) log.broken("everybody closes", "some never did");

  faults.heal();
  const last = script.startLast();
  const done = (): boolean => [...broker.there].every(({ queue }) => buried(simulated, queue));
  await until(simulated, done, time.nowMs + DRAIN_MS);
  if (!done()) log.broken("the last worker gets everything", left(simulated));
  void last.close();
  await until(simulated, closed, time.nowMs + DRAIN_MS);
  await until(simulated, () => false, time.nowMs + 100);

  if (log.violations.length > 0) throw new Stop();
  for (const process of script.processes) {
    if (!process.alive) continue;
    everyEndEmitted(process);
    process.publisher.checkFailures(process.failedPublishes);
    stillClean(process);
  }
  account(simulated);
}

async function recover(simulated: SimulatedBroker, script: Script): Promise<void> {
  const { faults, log, time, plan } = simulated;
  log.step("simulated", "heals");
  faults.heal();
  const held = (): boolean => plan.flow !== undefined && script.working.some(holdsBack);
  const waiting = (): boolean => script.working.length > 0 && (stuck(simulated) || held());
  await until(simulated, () => !waiting(), time.nowMs + (plan.flow ? DRAIN_MS : RECOVERY_MS));
  if (!waiting()) return;
  log.broken("a healed worker works", script.working.map(({ name }) => name).join(", "));
}

/** Lets time pass. */
async function until(
  simulated: SimulatedBroker,
  done: () => boolean,
  endMs: number,
): Promise<void> {
  const { time, log } = simulated;
  time.at(endMs - time.nowMs, () => {});
  await time.pause();
  while (!done() && time.nowMs < endMs) {
    if (time.steps > MAX_STEPS) log.broken("a history ends", `more than ${MAX_STEPS} steps`);
    if (log.violations.length > 0) throw new Stop();
    if (!await time.step()) return;
  }
}

/** Checks whether a message waits that a worker should take. */
function stuck({ broker, plan }: SimulatedBroker): boolean {
  for (const { state, queue, message, gated } of broker.there) {
    const good = !gated && (message.kind === "good" || message.kind === "foreign");
    if (good && state === "ready" && plan.queues.includes(queue)) return true;
  }
  return false;
}

/** Checks whether a message waits in a process for its handler. */
function holdsBack({ transport, simulated: { time } }: Process): boolean {
  return transport.subscriptions.some(({ delivered, endedAtMs }) =>
    endedAtMs === Infinity && delivered.some((one) => one.waits && one.isActive(time.nowMs))
  );
}

function buried({ plan }: SimulatedBroker, queue: string): boolean {
  return queue === NATIVE_PLACE || !plan.queues.includes(queue);
}

function left(simulated: SimulatedBroker): string {
  return [...simulated.broker.there].filter(({ queue }) => !buried(simulated, queue))
    .map(({ message, state, queue }) => `#${message.serial} ${state} on ${queue}`).join(", ");
}

/** Nothing is lost, and nothing came from nowhere. */
function account({ messages, log }: SimulatedBroker): void {
  for (const { serial, kind, published, handled, records, dropped } of messages.all) {
    const what = `#${serial} (${kind}), ${published}, handled ${handled}, records ${records}, ` +
      `dropped ${dropped}`;
    if (published === "confirmed" && handled + records + dropped === 0) {
      log.broken("nothing is lost", what);
    }
    if (published === "refused" && handled + records + dropped > 0) {
      log.broken("nothing that was refused is there", what);
    }
  }
}

function describe({ plan, faults, log }: SimulatedBroker): void {
  const { policy, broker, options, messages, horizonMs, workers, queues, handlerTimeoutMs } = plan;
  log.step("plan", `${policy.broker} ${JSON.stringify(broker)}`);
  log.step("plan", JSON.stringify(options));
  log.step(
    "plan",
    `${messages} messages on ${queues}, ${workers} workers, ${horizonMs} ms, ` +
      `patient handlers ${handlerTimeoutMs} ms`,
  );
  if (plan.flow) {
    const { staysWhenPaused, maxHoldMs } = policy;
    log.step("plan", JSON.stringify({ ...plan.flow, staysWhenPaused, maxHoldMs }));
  }
  log.step("plan", `faults: ${faults.known.join(", ") || "none"}`);
}
