/**
 * Chooses the messages, features and faults of a _history_: one simulated run, determined by a
 * seed. The aim is to test features in combination. A `Work` is one message, and the _partner_ is
 * the external service that handlers call. The checks in `rules/` report a message that waits too
 * long, so a fault calls `world.excuseWaitsUntil` to excuse the waits that it causes.
 *
 * To add a feature, add a row to `FEATURES`, and put any user code that it needs in `handlers.ts`.
 *
 * @module
 */

import { addCapChange, addCutOff, addKeyCap, addOverruns, addTotalCap } from "./caps.ts";
import { Client } from "./client.ts";
import {
  addCancelable,
  addCrasher,
  addDeploy,
  addFairBacklog,
  addInterruption,
  addLineOutage,
} from "./fair.ts";
import { PartnerError } from "./handlers.ts";
import { addLongBacklogs, addPriority, addStarvation } from "./priority.ts";
import { STALL_AFTER_MS } from "./rules/signs_of_life.ts";
import type { Outage, StoreName } from "./stores.ts";
import { addFleet, addHangingTenants, addUnequalTenants, capTenants } from "./tenants.ts";
import { urnOf, type Work } from "./work.ts";
import { HORIZON_MS, type World } from "./world.ts";

interface Feature {
  readonly name: string;
  /** Its probability, if `needs` is met. With 0, it occurs only through `drawRequiredFeatures`. */
  readonly share: number;
  /** The history must have at least one of these features, which come earlier in the table. */
  readonly needs?: readonly string[];
  /** Adjusts the settings and the messages, and schedules the feature's actions. */
  add?(world: World): void;
}

/** The time to recover from a fault. Covers the longest backoff and a claimed timer's lease. */
export const RECOVERY_MS = 35_000;

/** Maximum number of duplicates of one message. */
export const MAX_DUPLICATES = 40;

const LONG_JOB_MS = 30_000;
const LARGE_BODY_BYTES = 3 * 2 ** 20;
const MAX_LARGE_BODIES = 200;
const OUTAGE_LENGTHS_MS = [500, 5_000, 25_000];

/** The features, in the order they are drawn. Other files ask for a feature with `world.has`. */
export const FEATURES: readonly Feature[] = [
  {
    name: "fair",
    share: 0,
    add(world): void {
      world.settings.fairShare = 1;
      addFairBacklog(world);
    },
  },
  { name: "fleet", share: 0, add: addFleet },
  { name: "unequal tenants", share: 0.3, needs: ["fleet"], add: addUnequalTenants },
  { name: "hanging tenants", share: 0.3, needs: ["fleet"], add: addHangingTenants },
  { name: "backlog", share: 0.2, add: addBacklog },
  {
    name: "tenants as keys",
    share: 0.25,
    add: ({ works }) => works.forEach((work) => work.key = work.tenant),
  },
  { name: "companion", share: 0.7 },
  {
    name: "jobs",
    share: 0.65,
    needs: ["companion"],
    add: (world) =>
      sampleWorks(world, world.chance.pick([0.5, 1])).forEach((work) => work.kind = "job"),
  },
  { name: "progress", share: 0.3, needs: ["jobs"] },
  { name: "group", share: 0.3, needs: ["jobs"], add: addGroup },
  { name: "cancel", share: 0.4, needs: ["jobs"], add: addCancels },
  {
    name: "batches",
    share: 0.15,
    add(world): void {
      world.settings.batchSize = 5;
      for (const work of sampleWorks(world, 0.7)) if (work.kind === "plain") work.kind = "batch";
    },
  },
  {
    name: "long jobs",
    share: 0.3,
    add(world): void {
      for (const work of [world.works[0]!, ...sampleWorks(world, 0.02)]) {
        work.durationMs = LONG_JOB_MS;
      }
      if (!world.has("progress")) return;
      world.settings.options = { ...world.settings.options, stallAfterMs: STALL_AFTER_MS };
    },
  },
  {
    name: "hesitation",
    share: 0.3,
    add: (world) => void (world.partner.slow = world.drawPeriod([2_000])),
  },
  {
    name: "failure after a hang",
    share: 0.1,
    add(world): void {
      // The partner fails in the very millisecond in which the waiting handlers wake up.
      const { untilMs } = world.partner.slow = world.drawPeriod([5_000]);
      world.partner.failing = { fromMs: untilMs, untilMs: untilMs + 1 };
    },
  },
  {
    name: "failures",
    share: 0.4,
    add(world): void {
      for (const work of sampleWorks(world, 0.2)) {
        work.failures = world.chance.pick([1, 1, Infinity]);
      }
      if (world.has("long jobs")) world.works[0]!.failures = world.chance.pick([0, 1]);
    },
  },
  { name: "onFinalFailure", share: 0.5, needs: ["failures"] },
  { name: "idempotent", share: 0.5 },
  { name: "duplicates", share: 0.7, needs: ["idempotent"], add: addDuplicates },
  {
    name: "large bodies",
    share: 0.05,
    add: ({ works }) =>
      works.slice(0, MAX_LARGE_BODIES).forEach((work) => work.bytes = LARGE_BODY_BYTES),
  },
  {
    name: "middleware",
    share: 0.3,
    add(world): void {
      world.settings.middleware = world.chance.pick(["outside", "inside"] as const);
      for (const work of sampleWorks(world, world.chance.pick([0, 0.1]))) work.failedCommits = 1;
    },
  },
  {
    name: "rate limit",
    share: 0.3,
    add({ settings, chance }): void {
      const max = chance.pick([2, 5, 20]);
      settings.limits.push({ name: "all", max, perMs: 1_000, isKeyed: false, isShared: false });
    },
  },
  {
    name: "keyed limit",
    share: 0.3,
    add({ settings, chance, isFair }): void {
      // The hourly quota is so large that no history uses it up.
      const quota = isFair ? 10_000 : 1_000;
      const [max, perMs] = chance.pick([[2, 1_000], [5, 1_000], [quota, 3_600_000]] as const);
      settings.limits.push({ name: "each", max, perMs, isKeyed: true, isShared: false });
    },
  },
  {
    name: "shared limit",
    share: 0.35,
    needs: ["rate limit", "keyed limit"],
    add(world): void {
      const { settings: { limits }, chance } = world;
      for (const limit of world.has("all shared") ? limits : [chance.pick(limits)]) {
        limit.isShared = true;
      }
    },
  },
  { name: "429", share: 0.15, add: (world) => add429(world, false) },
  { name: "429 keyOnly", share: 0.5, needs: ["keyed limit"], add: (world) => add429(world, true) },
  {
    name: "perKey",
    share: 0.3,
    add({ settings, chance, isFair }): void {
      const perKey = chance.pick([isFair ? 2 : 1, 4]);
      settings.concurrency = Math.max(settings.concurrency, perKey + 1);
      settings.perKey = { perKey, lookAhead: chance.pick([10, 10, 100]) };
    },
  },
  { name: "capped tenants", share: 0.3, needs: ["fleet"], add: capTenants },
  { name: "429 of a tenant", share: 0.3, needs: ["fleet"], add: (world) => add429(world, true) },
  { name: "key cap", share: 0, needs: ["shared cap"], add: addKeyCap },
  { name: "total cap", share: 0, needs: ["shared cap"], add: addTotalCap },
  {
    name: "prefetch",
    share: 0.2,
    add({ settings, chance }): void {
      const prefetch = settings.concurrency * settings.batchSize + chance.pick([0, 10]);
      settings.options = { ...settings.options, prefetch };
    },
  },
  {
    name: "breaker",
    share: 0.15,
    add(world): void {
      // Count only partner errors, or a message that always fails would fail every circuit probe.
      const when = (error: unknown): boolean => error instanceof PartnerError;
      const circuitBreaker = { window: 6, maxOpenMs: 4_000, when };
      world.settings.options = { ...world.settings.options, circuitBreaker };
      world.partner.failing = world.drawPeriod([500, 5_000]);
    },
  },
  {
    name: "failed dependency",
    share: 0.1,
    add(world): void {
      const { fromMs, untilMs } = world.partner.down = world.drawPeriod([500, 5_000]);
      world.plan(fromMs, () => world.excuseWaitsUntil(untilMs + RECOVERY_MS));
    },
  },
  { name: "full queue", share: 0.4, needs: ["failures", "duplicates"], add: addFullQueue },
  { name: "schedule", share: 0.15, needs: ["companion"], add: addSchedule },
  {
    name: "companion outage",
    share: 0.35,
    needs: ["companion"],
    add: createOutageAdder("companion"),
  },
  { name: "claims outage", share: 0.2, needs: ["idempotent"], add: createOutageAdder("claims") },
  { name: "limits outage", share: 0.3, needs: ["shared limit"], add: createOutageAdder("limits") },
  { name: "pause", share: 0.25, add: addPause },
  { name: "stop", share: 0.2, add: (world) => replaceWorker(world, (worker) => worker.stop()) },
  { name: "kill", share: 0.15, add: (world) => replaceWorker(world, (worker) => worker.kill()) },
  { name: "unknown URNs", share: 0.3, add: addUnknownUrns },
  { name: "drops", share: 0.3, needs: ["failures", "unknown URNs"] },
  { name: "no size", share: 0.25, needs: ["fair", "several queues"] },
  {
    name: "mixed fleet",
    share: 0.3,
    needs: ["fair"],
    add: ({ settings }) => void (settings.fairShare = 0.5),
  },
  { name: "cancelable", share: 0.3, needs: ["fair"], add: addCancelable },
  { name: "crasher", share: 0.2, needs: ["fair"], add: addCrasher },
  { name: "deploy", share: 0.3, needs: ["fair"], add: (world) => addDeploy(world, false) },
  { name: "rollback", share: 0.2, needs: ["fair"], add: (world) => addDeploy(world, true) },
  { name: "line outage", share: 0.6, needs: ["fair"], add: addLineOutage },
  { name: "interruption", share: 0.5, needs: ["fair"], add: addInterruption },
  { name: "cap change", share: 0.3, needs: ["shared cap"], add: addCapChange },
  { name: "cut off", share: 0.3, needs: ["shared cap"], add: addCutOff },
  { name: "overruns", share: 0.5, needs: ["shared cap"], add: addOverruns },
  { name: "priority", share: 0, needs: ["several queues"], add: addPriority },
  { name: "starvation", share: 0.6, needs: ["priority"], add: addStarvation },
  { name: "long backlogs", share: 0, needs: ["steady load"], add: addLongBacklogs },
];

/**
 * Sets of features that make messages wait in related ways, but are rarely drawn together. Half of
 * the histories without a fair queue get one of these sets.
 */
const COMBINATIONS: readonly (readonly string[])[] = [
  ["backlog", "companion", "jobs", "hesitation", "companion outage"],
  ["failure after a hang", "idempotent", "duplicates", "rate limit"],
  ["long jobs", "idempotent", "duplicates"],
  ["long jobs", "idempotent", "duplicates", "large bodies"],
  ["backlog", "long jobs", "hesitation"],
  ["backlog", "companion", "keyed limit", "perKey"],
  ["backlog", "companion", "keyed limit", "429 keyOnly"],
  ["companion", "jobs", "group", "cancel", "rate limit"],
  ["companion", "jobs", "group", "companion outage", "unknown URNs"],
];

/** Every history with a _fleet_ (several fair workers, over two tenants) gets one of these sets. */
const FLEET_COMBINATIONS: readonly (readonly string[])[] = [
  ["unequal tenants"],
  ["hanging tenants", "capped tenants"],
  ["unequal tenants", "hanging tenants", "capped tenants"],
];

/** Every history with a shared cap gets one of these sets. */
const CAP_COMBINATIONS: readonly (readonly string[])[] = [
  ["total cap"],
  ["key cap"],
  ["total cap", "key cap"],
];

/** Draws the messages and the features of a history. */
export function drawFeatures(world: World): void {
  const { chance } = world;
  const durationsMs = chance.pick([[0, 2], [2, 20], [2, 20, 500]]);
  const burstTimesMs = [0, 0, world.drawTimeMs(), chance.between(0, HORIZON_MS)];
  for (let n = chance.between(5, 30); n > 0; n--) {
    const atMs = world.works.length === 0 ? 0 : chance.pick(burstTimesMs);
    world.addWork(chance.hits(0.75) ? "big" : "small", atMs, chance.pick(durationsMs));
  }
  const required = [
    ...drawRequiredFeatures(world),
    ...(world.has("several queues") ? ["priority"] : []),
    ...(world.has("all limits") ? ["rate limit", "shared limit"] : []),
    ...(world.has("steady load") ? ["long backlogs"] : []),
  ];
  // Some histories get fewer features. Fewer waits then have an excuse, so the checks are stricter.
  // Long backlogs need stretches without faults, so they get fewer still.
  const shareFactor = chance.pick(world.has("steady load") ? [0.1, 0.3] : [0.3, 1]);
  for (const { name, share, needs, add } of FEATURES) {
    if (needs?.some((needed) => world.has(needed)) === false) continue;
    if (!required.includes(name) && !chance.hits(share * shareFactor)) continue;
    world.features.add(name);
    world.log.seen.add(`feature ${name}`);
    add?.(world);
  }
}

/** Returns the features that a history gets regardless of their `share`. */
function drawRequiredFeatures(world: World): readonly string[] {
  const { chance, isFair, isFleet } = world;
  if (world.has("shared cap")) {
    const others = isFair ? ["fair"] : chance.hits(0.5) ? chance.pick(COMBINATIONS) : [];
    return ["companion", ...chance.pick(CAP_COMBINATIONS), ...others];
  }
  if (world.has("several queues") && chance.hits(0.4)) return ["rate limit", "shared limit"];
  if (isFleet) return ["fair", "companion", "fleet", ...chance.pick(FLEET_COMBINATIONS)];
  if (isFair) return ["fair", "companion"];
  return chance.hits(0.5) ? chance.pick(COMBINATIONS) : [];
}

function sampleWorks({ works, chance }: World, share: number): Work[] {
  return works.filter(() => chance.hits(share));
}

/** Queues many quick messages of the big tenant ahead of one message of the small tenant. */
function addBacklog(world: World): void {
  for (let n = world.chance.pick([40, 40, 120]); n > 0; n--) world.addWork("big", 0, 2);
  world.addWork("small", 100, 2);
}

/** Adds a parent job and its _parts_, the jobs that it waits for. */
function addGroup(world: World): void {
  const parent = world.addWork("big", world.drawTimeMs(), 2);
  parent.kind = "parent";
  parent.parts = Array.from({ length: world.chance.pick([3, 40]) }, () => {
    const part = world.addWork("big", parent.publishAtMs, 2);
    part.kind = "job";
    part.parent = parent;
    return part;
  });
}

function addCancels(world: World): void {
  const candidates = [
    ...sampleWorks(world, 0.1),
    ...world.works.filter(({ kind }) => kind === "parent"),
  ];
  for (const work of candidates.filter(({ isJob }) => isJob)) {
    world.plan(work.publishAtMs + 1 + world.chance.between(0, 2_000), () => {
      if (work.id === undefined) return;
      world.log.step("producer", `cancels ${work}`);
      for (const job of [work, ...work.parts]) job.isCancelled = true;
      return world.producer.jobs!.cancel(work.id);
    });
  }
}

/** Publishes some messages twice, or the first one many times. A duplicate's key may differ. */
function addDuplicates(world: World): void {
  const { chance, works } = world;
  const originals = chance.hits(0.3)
    ? Array<Work>(chance.pick([12, MAX_DUPLICATES])).fill(works[0]!)
    : [works[0]!, ...sampleWorks(world, chance.pick([0.3, 1]))];
  const keepsKey = chance.hits(0.5);
  const duplicateDelayMs = chance.pick([1, 300]);
  for (const [index, work] of originals.entries()) {
    if (work.kind === "parent" || work.parent) continue;
    work.mayHaveDuplicate = true;
    const key = keepsKey ? work.key : `twin-${index}`;
    world.plan(
      work.publishAtMs + duplicateDelayMs,
      () =>
        world.producer.bq.publish(work.urn, work.data, {
          messageId: work.id!,
          key,
          queue: work.queue,
        }),
    );
  }
}

function addUnknownUrns(world: World): void {
  const { chance, settings, stores } = world;
  for (const work of sampleWorks(world, 0.15)) work.isUnknown = true;
  const onUnknownUrn = chance.pick(["fail", "delete", "dead_letter"] as const);
  settings.options = { ...settings.options, onUnknownUrn };
  // This empty action keeps the workers alive until they can store these jobs' final states.
  for (const { untilMs } of stores.outages) world.plan(untilMs + RECOVERY_MS, () => {});
}

/** Makes the partner answer some messages with a 429. `keyOnly` pauses just their tenant. */
function add429(world: World, keyOnly: boolean): void {
  const { chance, works } = world;
  for (const work of [chance.pick(works.slice(0, 3)), ...sampleWorks(world, 0.02)]) {
    work.tooManyRequests = { times: chance.pick([1, 1, 4]), forMs: 2_000, keyOnly };
  }
}

function addFullQueue(world: World): void {
  if (!world.brokerKind.fills) return;
  const { fromMs, untilMs } = world.broker.full = world.drawPeriod(OUTAGE_LENGTHS_MS);
  world.plan(fromMs, () => world.excuseWaitsUntil(untilMs + RECOVERY_MS));
}

function addSchedule(world: World): void {
  const data = { tenant: "small", durationMs: world.chance.pick([2, 3_000]) };
  const options = { overlap: "skip" } as const;
  world.plan(
    0,
    () => world.producer.bq.schedule("tick", { everyMs: 2_000 }, urnOf("tick"), data, options),
  );
  world.plan(HORIZON_MS, () => world.producer.bq.unschedule("tick"));
}

function createOutageAdder(store: StoreName): (world: World) => void {
  return (world) => {
    const how = world.chance.pick<Outage["how"]>(["down", "slow", "refusesWrites"]);
    const outage = { store, how, ...world.drawPeriod(OUTAGE_LENGTHS_MS) };
    world.stores.outages.push(outage);
    world.plan(outage.fromMs, () => world.stores.begin(outage));
  };
}

function addPause(world: World): void {
  const forMs = world.chance.pick([10, 1_000, 5_000]);
  world.plan(world.drawTimeMs(), () => {
    const worker = pickWorker(world);
    worker?.pause();
    world.plan(forMs, () => worker?.resume());
  });
}

/** Stops or kills a random worker, and starts another. */
function replaceWorker(world: World, terminate: (worker: Client) => unknown): void {
  world.plan(world.drawTimeMs(), () => {
    const worker = pickWorker(world);
    world.plan(world.chance.pick([0, 1_000]), () => Client.start(world));
    return worker && terminate(worker);
  });
}

function pickWorker({ workers, chance }: World): Client | undefined {
  return chance.pick(workers.filter(({ isWorking }) => isWorking));
}
