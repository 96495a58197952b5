/**
 * Runs one _history_ of combined features: a simulated run in virtual time, determined by a seed.
 *
 * 1. Draw the messages (`Work`), features and faults, and start a producer and the workers.
 * 2. Advance time until every message has finished, while the _rules_ watch for violations.
 * 3. Stop the workers and run the rules' final checks. Then retry, erase and restart jobs.
 *
 * Each file in `rules/` states one rule at the top. Four more rules cover delivery state
 * transitions (rule 6, in `../moves.ts`), and retried, restarted and erased jobs (`retries.ts`,
 * `restarts.ts` and `erasure.ts`). Every delivery state must be reached by some seed, and a retried
 * parent job must run after its parts.
 *
 * @module
 */

import type { Delivery } from "@bq/core/transport";
import { Intake } from "../../../features/companion/fair/intake.ts";
import { ActiveDelivery } from "../../../runtime/delivery/active_delivery.ts";
import type { History } from "../history.ts";
import { checkingMoves } from "../moves.ts";
import { withSeededRandomness } from "../seeded_randomness.ts";
import { collectUnhandledRejections } from "../unhandled.ts";
import type { DeliveryRecord } from "./broker.ts";
import { Client } from "./client.ts";
import { drawFeatures } from "./features.ts";
import { eraseJobs } from "./erasure.ts";
import { restartJobs } from "./restarts.ts";
import { retryFailedJobs } from "./retries.ts";
import { Caps } from "./rules/caps.ts";
import { FinalStates } from "./rules/final_states.ts";
import { Line } from "./rules/line.ts";
import { Memory } from "./rules/memory.ts";
import { Progress } from "./rules/progress.ts";
import { Repeats } from "./rules/repeats.ts";
import { SignsOfLife } from "./rules/signs_of_life.ts";
import { Slots } from "./rules/slots.ts";
import { Starts } from "./rules/starts.ts";
import { Turns } from "./rules/turns.ts";
import { Usage } from "./rules/usage.ts";
import type { Work } from "./work.ts";
import { World } from "./world.ts";

const RULES = [Repeats, Starts, Memory, Progress, FinalStates, SignsOfLife, Caps, Slots];
const FAIR_RULES = [...RULES, Line, Turns];

/** The interval between calls to each rule's `checkPeriodically`, its periodic check. */
const CHECK_INTERVAL_MS = 500;
/**
 * A history that exceeds either bound is reported as having a message that never finishes. The time
 * in which killed workers keep their permits does not count.
 */
const MAX_DURATION_MS = 1_800_000;
const MAX_STEPS = 900_000;

/** Plays the history of a seed, which is the same every time. `traced` records each step. */
export async function simulateFeatures(seed: number, traced = false): Promise<History> {
  const world = new World(seed, traced);
  const { log, time } = world;
  const playInstrumented = (): Promise<void> =>
    checkingMoves(
      (move) => world.reportViolation("6 a delivery moves by its table", move),
      () => withStateTracking(world, () => withIntakeTracking(world, () => play(world))),
    );
  const rejections = await collectUnhandledRejections(() =>
    withSeededRandomness(seed, playInstrumented).catch((error) =>
      log.violation("the simulation runs", describeError(error))
    )
  );
  for (const reason of rejections) {
    log.violation("every rejection is handled", describeError(reason));
  }
  return { seed, violations: log.violations, trace: log.lines, steps: time.steps, seen: log.seen };
}

async function play(world: World): Promise<void> {
  const { chance, time, log, works, workers, broker } = world;
  drawFeatures(world);
  world.rules.push(...(world.isFair ? FAIR_RULES : RULES).map((RuleClass) => new RuleClass(world)));
  if (world.has("all limits")) world.rules.push(new Usage(world));
  log.seen.add(`broker ${world.brokerKind.name}`);
  log.step(
    "plan",
    `${world.brokerKind.name}, ${works.length} messages: ${[...world.features].join(", ")}`,
  );
  log.step("plan", JSON.stringify({ ...world.settings, ...world.partner, full: broker.full }));
  world.producer = new Client(world, "producer");
  // A job that has a parent is published together with that parent.
  const bursts = Map.groupBy(works.filter(({ parent }) => !parent), (work) => work.publishAtMs);
  for (const [atMs, burst] of bursts) world.plan(atMs, () => publish(world, burst));
  const fleetSize = world.settings.fleetSize ?? chance.pick([1, 1, 2, 3]);
  for (let n = fleetSize; n > 0; n--) world.plan(0, () => Client.start(world));

  let isDrained = false;
  const checkPeriodically = async (): Promise<void> => {
    world.notifyRules((rule) => rule.checkPeriodically?.());
    // The records of shared caps must go too, even those that a killed worker has left.
    const hasTimers = await world.stores.hasTimers() ||
      (world.has("shared cap") && await world.stores.hasCapRecords());
    isDrained = !hasTimers && world.pendingActions === 0 && broker.items.size === 0 &&
      !works.some(isUnfinished);
    if (!isDrained) time.schedule(CHECK_INTERVAL_MS, checkPeriodically);
  };
  time.schedule(CHECK_INTERVAL_MS, checkPeriodically);
  if (!await advanceUntil(world, () => isDrained)) return;
  world.plan(0, async () => {
    await Promise.all(workers.filter(({ isWorking }) => isWorking).map((worker) => worker.stop()));
    for (const rule of world.rules) await rule.checkAtEnd?.();
    await retryFailedJobs(world);
    await eraseJobs(world);
    await restartJobs(world);
    await world.producer.stop();
  });
  await advanceUntil(world, () => world.pendingActions === 0);
}

/** A cancelled job counts as finished, because the cancel may have deleted its waiting message. */
function isUnfinished({ hasEnded, isCancelled }: Work): boolean {
  return !hasEnded && !isCancelled;
}

/** Advances virtual time until `isDone`. Reports a violation and returns false if it never is. */
async function advanceUntil(world: World, isDone: () => boolean): Promise<boolean> {
  const { time, log, works } = world;
  while (!isDone()) {
    const isInTime = time.nowMs <= MAX_DURATION_MS + world.deadPermitsMs;
    if (isInTime && time.steps <= MAX_STEPS && await time.step()) continue;
    log.violation(
      "4 every message ends",
      `after ${time.steps} steps: ${
        works.filter(isUnfinished).join() || "a timer or a cap's record"
      }`,
    );
    return false;
  }
  return true;
}

function publish({ producer: { bq, jobs }, byId }: World, burst: Work[]): Promise<unknown> {
  return Promise.all(burst.map(async (work) => {
    const { kind, urn, data, key, queue } = work;
    const after = work.parts.map(({ urn, data, key }) => ({ message: urn, data, key }));
    work.id = work.isJob
      ? await jobs!.publish(urn, data, { key, ...(kind === "parent" && { after }) })
      : await bq.publish(urn, data, { key, queue, ...(work.isCancelable && { cancelable: true }) });
    byId.set(work.id, work);
  }));
}

/**
 * Patches `ActiveDelivery` during `run`, to record the states that deliveries reach and to call the
 * rules' `runBegins`. Events are not enough, because none says which of two duplicates is waiting.
 */
async function withStateTracking(world: World, run: () => Promise<void>): Promise<void> {
  const { moveTo } = ActiveDelivery.prototype;
  const reachedStates = new Set<string>();
  const waitedForClaim = new Set<ActiveDelivery>();
  ActiveDelivery.prototype.moveTo = function (this: ActiveDelivery, state) {
    reachedStates.add(this.state).add(state);
    if (state === "awaitingClaim") waitedForClaim.add(this);
    if (state === "running") {
      const taken = findHeldDelivery(world, this.delivery);
      const hasWaitedForClaim = waitedForClaim.delete(this);
      if (taken) world.notifyRules((rule) => rule.runBegins?.(taken, hasWaitedForClaim));
    }
    moveTo.call(this, state);
  };
  try {
    await run();
  } finally {
    ActiveDelivery.prototype.moveTo = moveTo;
    for (const state of reachedStates) world.log.seen.add(`state ${state}`);
  }
}

/** Patches `Intake`, a fair worker's receive buffer, to record when each delivery leaves it. */
async function withIntakeTracking(world: World, run: () => Promise<void>): Promise<void> {
  if (!world.isFair) return await run();
  const { receive } = Intake.prototype;
  Intake.prototype.receive = async function (this: Intake, max, waitMs) {
    const deliveries = await receive.call(this, max, waitMs);
    for (const taken of deliveries.map((delivery) => findHeldDelivery(world, delivery))) {
      if (taken === undefined) continue;
      taken.isInIntake = false;
      taken.passedOnAtMs = world.time.nowMs;
      // Reinsert the delivery, so that `held` has the order in which the intake passed them on.
      taken.client.held.delete(taken.delivery.headers);
      taken.client.held.set(taken.delivery.headers, taken);
    }
    return deliveries;
  };
  try {
    await run();
  } finally {
    Intake.prototype.receive = receive;
  }
}

function findHeldDelivery({ workers }: World, { headers }: Delivery): DeliveryRecord | undefined {
  return workers.find(({ held }) => held.has(headers))?.held.get(headers);
}

function describeError(error: unknown): string {
  return error instanceof Error ? error.stack ?? error.message : String(error);
}
