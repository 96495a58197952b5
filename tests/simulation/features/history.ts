/**
 * Runs the history of one seed in which features meet.
 *
 * @module
 */

import { createHash } from "node:crypto";
import type { Delivery } from "@bq/core/transport";
import { Intake } from "../../../features/companion/fair/intake.ts";
import { ActiveDelivery } from "../../../runtime/delivery/active_delivery.ts";
import { Chance } from "../chance.ts";
import type { History } from "../history.ts";
import { checkingMoves } from "../moves.ts";
import { unhandledIn } from "../unhandled.ts";
import type { Taken } from "./broker.ts";
import { Client } from "./client.ts";
import { drawFeatures } from "./features.ts";
import { eraseJobs } from "./erasure.ts";
import { restartJobs } from "./restarts.ts";
import { retryFailedJobs } from "./retries.ts";
import { FinalStates } from "./rules/final_states.ts";
import { Line } from "./rules/line.ts";
import { Memory } from "./rules/memory.ts";
import { Progress } from "./rules/progress.ts";
import { Repeats } from "./rules/repeats.ts";
import { SignsOfLife } from "./rules/signs_of_life.ts";
import { Starts } from "./rules/starts.ts";
import { Turns } from "./rules/turns.ts";
import type { Work } from "./work.ts";
import { World } from "./world.ts";

const RULES = [Repeats, Starts, Memory, Progress, FinalStates, SignsOfLife];
const FAIR_RULES = [...RULES, Line, Turns];

/** The interval at which the rules look at the whole history, in milliseconds. */
const LOOK_MS = 500;
/** A history that needs more time or more steps has a message that never ends. */
const MAX_MS = 1_800_000;
const MAX_STEPS = 300_000;

/** Plays the history of a seed. The same seed always gives the same one. */
export async function simulateFeatures(seed: number, traced = false): Promise<History> {
  const world = new World(seed, traced);
  const { log, time } = world;
  const watched = (): Promise<void> =>
    checkingMoves(
      (move) => world.broken("6 a delivery moves by its table", move),
      () => notingStates(world, () => notingIntakes(world, () => play(world))),
    );
  const unhandled = await unhandledIn(() =>
    withSeededIds(seed, watched).catch((error) => log.broken("the simulation runs", textOf(error)))
  );
  for (const reason of unhandled) log.broken("every rejection is handled", textOf(reason));
  return { seed, violations: log.violations, trace: log.lines, steps: time.steps, seen: log.seen };
}

async function play(world: World): Promise<void> {
  const { chance, time, log, works, workers, broker } = world;
  drawFeatures(world);
  world.rules.push(...(world.isFair ? FAIR_RULES : RULES).map((Rule) => new Rule(world)));
  log.seen.add(`broker ${world.kind.name}`);
  log.step(
    "plan",
    `${world.kind.name}, ${works.length} messages: ${[...world.features].join(", ")}`,
  );
  log.step("plan", JSON.stringify({ ...world.settings, ...world.partner, full: broker.full }));
  world.producer = new Client(world, "producer");
  const bursts = Map.groupBy(works.filter(({ parent }) => !parent), (work) => work.publishAtMs);
  for (const [atMs, burst] of bursts) world.plan(atMs, () => publish(world, burst));
  const fleetSize = world.settings.fleetSize ?? chance.pick([1, 1, 2, 3]);
  for (let n = fleetSize; n > 0; n--) world.plan(0, () => Client.start(world));

  let isEmpty = false;
  const look = async (): Promise<void> => {
    world.tell((rule) => rule.look?.());
    const hasTimers = await world.stores.hasTimers();
    isEmpty = !hasTimers && world.planned === 0 && broker.items.size === 0 && !works.some(isOpen);
    if (!isEmpty) time.at(LOOK_MS, look);
  };
  time.at(LOOK_MS, look);
  if (!await until(world, () => isEmpty)) return;
  world.plan(0, async () => {
    await Promise.all(workers.filter(({ isWorking }) => isWorking).map((one) => one.stop()));
    for (const rule of world.rules) await rule.end?.();
    await retryFailedJobs(world);
    await eraseJobs(world);
    await restartJobs(world);
    await world.producer.stop();
  });
  await until(world, () => world.planned === 0);
}

/** The message of a cancelled job may have been removed as a timer. */
function isOpen({ hasEnded, isCancelled }: Work): boolean {
  return !hasEnded && !isCancelled;
}

/** Lets time pass. Returns false when the history has no end. */
async function until({ time, log, works }: World, isDone: () => boolean): Promise<boolean> {
  while (!isDone()) {
    if (time.nowMs <= MAX_MS && time.steps <= MAX_STEPS && await time.step()) continue;
    log.broken("4 every message ends", `after ${time.steps} steps: ${works.filter(isOpen)}`);
    return false;
  }
  return true;
}

function publish({ producer: { bq, jobs }, byId }: World, burst: Work[]): Promise<unknown> {
  return Promise.all(burst.map(async (work) => {
    const { kind, urn, data, key } = work;
    const after = work.parts.map(({ urn, data, key }) => ({ message: urn, data, key }));
    work.id = work.isJob
      ? await jobs!.publish(urn, data, { key, ...(kind === "parent" && { after }) })
      : await bq.publish(urn, data, { key, ...(work.isCancelable && { cancelable: true }) });
    byId.set(work.id, work);
  }));
}

/** Notes each state that a delivery reaches, and tells the rules of each run. No event says which of two duplicates waits. */
async function notingStates(world: World, work: () => Promise<void>): Promise<void> {
  const { moveTo } = ActiveDelivery.prototype;
  const states = new Set<string>();
  const metClaim = new Set<ActiveDelivery>();
  ActiveDelivery.prototype.moveTo = function (this: ActiveDelivery, state) {
    states.add(this.state).add(state);
    if (state === "awaitingClaim") metClaim.add(this);
    if (state === "running") {
      const [taken, hasMetClaim] = [takenOf(world, this.delivery), metClaim.delete(this)];
      if (taken) world.tell((rule) => rule.runBegins?.(taken, hasMetClaim));
    }
    moveTo.call(this, state);
  };
  try {
    await work();
  } finally {
    ActiveDelivery.prototype.moveTo = moveTo;
    for (const state of states) world.log.seen.add(`state ${state}`);
  }
}

/** Notes which deliveries a fair worker has got from its intake. */
async function notingIntakes(world: World, work: () => Promise<void>): Promise<void> {
  if (!world.isFair) return await work();
  const { receive } = Intake.prototype;
  Intake.prototype.receive = async function (this: Intake, max, waitMs) {
    const deliveries = await receive.call(this, max, waitMs);
    for (const taken of deliveries.map((one) => takenOf(world, one))) {
      if (taken === undefined) continue;
      taken.isInIntake = false;
      taken.passedOnAtMs = world.time.nowMs;
      // The worker's order is that of the intake.
      taken.client.held.delete(taken.delivery.headers);
      taken.client.held.set(taken.delivery.headers, taken);
    }
    return deliveries;
  };
  try {
    await work();
  } finally {
    Intake.prototype.receive = receive;
  }
}

function takenOf({ workers }: World, { headers }: Delivery): Taken | undefined {
  return workers.find(({ held }) => held.has(headers))?.held.get(headers);
}

/** Ids decide the order of timers, and no option replaces their source, or that of a tick's jitter. */
async function withSeededIds(seed: number, work: () => Promise<void>): Promise<void> {
  const chance = new Chance(-seed);
  const hex = (digits: number): string =>
    Math.floor(chance.next() * 16 ** digits).toString(16).padStart(digits, "0");
  const { random } = Math;
  Math.random = () => chance.next();
  crypto.randomUUID = () => `${hex(8)}-${hex(4)}-4${hex(3)}-8${hex(3)}-${hex(6)}${hex(6)}`;
  // The real one answers outside of virtual time.
  crypto.subtle.digest = (_name, data) =>
    Promise.resolve(
      new Uint8Array(createHash("sha256").update(data as Uint8Array).digest()).buffer,
    );
  try {
    await work();
  } finally {
    Reflect.deleteProperty(crypto.subtle, "digest");
    Math.random = random;
    Reflect.deleteProperty(crypto, "randomUUID");
  }
}

function textOf(error: unknown): string {
  return error instanceof Error ? error.stack ?? error.message : String(error);
}
