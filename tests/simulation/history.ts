/**
 * The entry point of the simulation, which tests real clients against a simulated broker in virtual
 * time. A _history_ is the simulation of one seed, and a _step_ is one event in it. The phases are:
 *
 * 1. Processes publish and handle messages under random faults, until `plan.horizonMs`.
 * 2. In half of the histories, the faults stop (_heal_) and the workers must recover unaided.
 * 3. All clients close. In the other half of the histories, the faults continue during this.
 * 4. A last worker without faults empties the queues.
 * 5. Final checks verify that no message was lost and that no client leaked anything.
 *
 * @module
 */

import { checkEndEvents, checkIdleWorkers, checkStillClean } from "./audit.ts";
import { observeMove } from "./backoff_rules.ts";
import { NATIVE_DLQ } from "./broker.ts";
import { simulateFeatures } from "./features/history.ts";
import { checkingMoves } from "./moves.ts";
import type { Process } from "./process.ts";
import { collectUnhandledRejections } from "./unhandled.ts";
import { withSeededRandomness } from "./seeded_randomness.ts";
import { Script } from "./script.ts";
import { createSimulation, type HistoryKind, type Simulation } from "./simulated_broker.ts";

/** The time that workers have to recover after the faults stop. It covers all their timeouts. */
const RECOVERY_MS = 200_000;
/** The time limit for closing, for emptying the queues, and for recovery with flow control. */
const PHASE_TIMEOUT_MS = 600_000;
/** A history that needs more steps than this is taken to be in an endless loop. */
const MAX_STEPS = 100_000;

const STEPS_PER_WORKER_CHECK = 4;

/** Thrown to abort a history once a violation has been logged. */
class Stop extends Error {}

/** The result of one seed. */
export interface History {
  readonly seed: number;
  /** The violated rules; empty on success. */
  readonly violations: readonly string[];
  /** The log of the history, line by line. Empty unless tracing is on. */
  readonly trace: readonly string[];
  readonly steps: number;
  /** The kinds of faults, events and settlements that occurred, for coverage checks. */
  readonly seen: ReadonlySet<string>;
}

/** Simulates one seed, with a trace if `traced`. The same seed always produces the same history. */
export async function simulate(
  seed: number,
  traced = false,
  kind: HistoryKind = "plain",
): Promise<History> {
  if (kind === "features") return await simulateFeatures(seed, traced);
  const simulated = createSimulation(seed, traced, kind);
  const { log, time } = simulated;
  if (traced) logPlan(simulated);
  const script = new Script(simulated);
  const rejections = await collectUnhandledRejections(() =>
    checkingMoves(
      (move) => log.violation("a delivery moves by its table", move),
      () => withSeededRandomness(seed, () => runPhases(simulated, script)),
      (active, state) => observeMove(script.processes, active, state),
    ).catch((error) => logUnexpectedError(simulated, error))
  );
  for (const error of rejections) log.violation("every rejection is handled", describeError(error));
  return { seed, violations: log.violations, trace: log.lines, steps: time.steps, seen: log.seen };
}

function logUnexpectedError({ log }: Simulation, error: unknown): void {
  if (!(error instanceof Stop)) log.violation("the simulation runs", describeError(error));
}

function describeError(error: unknown): string {
  return error instanceof Error ? error.stack ?? error.message : String(error);
}

async function runPhases(simulated: Simulation, script: Script): Promise<void> {
  const { plan, time, faults, broker, log } = simulated;
  script.scheduleEvents();
  time.afterStep = (): void => {
    if (time.steps % STEPS_PER_WORKER_CHECK > 0) return;
    for (const process of script.processes) {
      if (process.alive && process.runs.size > 0) checkIdleWorkers(process);
    }
  };
  await advanceUntil(simulated, () => false, plan.horizonMs);
  if (simulated.chance.hits(0.5)) await healAndCheckRecovery(simulated, script);
  log.step("simulated", "closes everybody");
  script.closeAll();
  const allClosed = (): boolean => script.processes.every(({ alive, closed }) => closed || !alive);
  await advanceUntil(simulated, allClosed, time.nowMs + PHASE_TIMEOUT_MS);
  if (!allClosed()) log.violation("everybody closes", "some never did");

  faults.heal();
  const lastWorker = script.startLast();
  const isDrained = (): boolean =>
    [...broker.items].every(({ queue }) => isDeadLetterQueue(simulated, queue));
  await advanceUntil(simulated, isDrained, time.nowMs + PHASE_TIMEOUT_MS);
  if (!isDrained()) log.violation("the last worker gets everything", describeRemaining(simulated));
  void lastWorker.close();
  await advanceUntil(simulated, allClosed, time.nowMs + PHASE_TIMEOUT_MS);
  await advanceUntil(simulated, () => false, time.nowMs + 100);

  if (log.violations.length > 0) throw new Stop();
  for (const process of script.processes) {
    if (!process.alive) continue;
    checkEndEvents(process);
    process.publisher.checkFailures(process.failedPublishes);
    checkStillClean(process);
  }
  checkMessageOutcomes(simulated);
}

/** Turns the faults off, and checks that running workers get through the waiting messages. */
async function healAndCheckRecovery(simulated: Simulation, script: Script): Promise<void> {
  const { faults, log, time, plan } = simulated;
  log.step("simulated", "heals");
  faults.heal();
  const isWaitingInWorker = (): boolean =>
    plan.flow !== undefined && script.working.some(hasWaitingDelivery);
  const hasBacklog = (): boolean =>
    script.working.length > 0 && (hasReadyMessage(simulated) || isWaitingInWorker());
  await advanceUntil(
    simulated,
    () => !hasBacklog(),
    time.nowMs + (plan.flow ? PHASE_TIMEOUT_MS : RECOVERY_MS),
  );
  if (!hasBacklog()) return;
  log.violation("a healed worker works", script.working.map(({ name }) => name).join(", "));
}

/** Advances virtual time to `endMs`, or until `isDone` returns true. Aborts on a violation. */
async function advanceUntil(
  simulated: Simulation,
  isDone: () => boolean,
  endMs: number,
): Promise<void> {
  const { time, log } = simulated;
  // This empty timer keeps the clock from jumping past `endMs`.
  time.schedule(endMs - time.nowMs, () => {});
  await time.drainMicrotasks();
  while (!isDone() && time.nowMs < endMs) {
    if (time.steps > MAX_STEPS) log.violation("a history ends", `more than ${MAX_STEPS} steps`);
    if (log.violations.length > 0) throw new Stop();
    if (!await time.step()) return;
  }
}

/** Returns true if the broker has a ready message that a worker could handle. */
function hasReadyMessage({ broker, plan }: Simulation): boolean {
  for (const { state, queue, message, gated } of broker.items) {
    const canBeHandled = !gated && (message.kind === "good" || message.kind === "foreign");
    if (canBeHandled && state === "ready" && plan.queues.includes(queue)) return true;
  }
  return false;
}

/** Returns true if a delivery is waiting in this process for its handler to start. */
function hasWaitingDelivery({ transport, simulated: { time } }: Process): boolean {
  return transport.subscriptions.some(({ delivered, endedAtMs }) =>
    endedAtMs === Infinity &&
    delivered.some((record) => record.waits && record.isActive(time.nowMs))
  );
}

function isDeadLetterQueue({ plan }: Simulation, queue: string): boolean {
  return queue === NATIVE_DLQ || !plan.queues.includes(queue);
}

function describeRemaining(simulated: Simulation): string {
  return [...simulated.broker.items].filter(({ queue }) => !isDeadLetterQueue(simulated, queue))
    .map(({ message, state, queue }) => `#${message.serial} ${state} on ${queue}`).join(", ");
}

/** Checks that confirmed messages were handled, dead-lettered or dropped, and refused ones not. */
function checkMessageOutcomes({ messages, log }: Simulation): void {
  for (
    const { serial, kind, published, handled, deadLetterCount: records, dropped } of messages.all
  ) {
    const detail = `#${serial} (${kind}), ${published}, handled ${handled}, records ${records}, ` +
      `dropped ${dropped}`;
    if (published === "confirmed" && handled + records + dropped === 0) {
      log.violation("nothing is lost", detail);
    }
    if (published === "refused" && handled + records + dropped > 0) {
      log.violation("nothing that was refused is there", detail);
    }
  }
}

function logPlan({ plan, faults, log }: Simulation): void {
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
  log.step("plan", `faults: ${faults.enabled.join(", ") || "none"}`);
}
