/**
 * The scenarios that measure crash isolation, one per row of the table that `table.ts` prints.
 *
 * - An _eviction_ kills a worker process (a _pod_) whose messages are all healthy.
 * - A bad _release_ keeps dying soon after it starts, until it is rolled back.
 * - A _poison_ message kills every pod that runs it.
 *
 * @module
 */

import type { BrokerModel } from "./evidence.ts";
import { Fleet, type Job } from "./fleet.ts";

/** What a scenario costs on one broker. */
export interface Cost {
  /** The number of healthy messages that were dead-lettered. */
  readonly dead: number;
  readonly crashes: number;
  /** The time to clear the backlog, from the last eviction, the rollback or the poison message. */
  readonly seconds: number;
  /** The longest that a message published during that time waited to start, in seconds. */
  readonly waited: number;
}

/** A scenario. `workMs` is how long the handler of a typical message runs. */
export interface Scenario {
  readonly workMs: number;
  /** Sets up the scenario, and returns the backlog that the pods must then clear. */
  play(fleet: Fleet): Job[] | Promise<Job[]>;
}

/** A scenario is cut off after this long, even if its backlog has not cleared. */
const MAX_SCENARIO_SECONDS = 1_000;

/** Keeps `podCount` pods running, and replaces each one a second after it dies or finishes. */
export function supervise(
  fleet: Fleet,
  podCount: number,
  { queues = ["default"], consumes = false }: { queues?: string[]; consumes?: boolean } = {},
): void {
  Array.from({ length: podCount }, async () => {
    while (true) {
      const { bq, died } = fleet.createPod();
      await Promise.race([died, consumes ? bq.consume({ waitMs: 10 }) : bq.run({ queues })]);
      await fleet.clock.sleep(1_000);
    }
  });
}

/** In each round, starts `podCount` pods and kills them after `lifeMs`. Rounds are 5 s apart. */
async function runCrashLoop(
  fleet: Fleet,
  rounds: number,
  podCount: number,
  lifeMs: number,
  beforeEachRound = () => {},
): Promise<void> {
  for (let round = 0; round < rounds; round++) {
    beforeEachRound();
    const runningPods = Array.from({ length: podCount }, () => fleet.createPod());
    for (const { bq } of runningPods) void bq.run();
    await fleet.clock.advance(lifeMs);
    for (const { kill } of runningPods) kill();
    if (round + 1 < rounds) await fleet.clock.advance(5_000);
  }
}

/** Evicts a pod `evictionCount` times, shortly before its 200 handlers would finish. */
function evictionScenario(evictionCount: number, workMs: number, hasLongJobs = false): Scenario {
  return {
    workMs,
    async play(fleet) {
      const backlog = fleet.publish(200, workMs);
      await runCrashLoop(fleet, evictionCount, 1, 0.8 * workMs);
      // Wait for the leases to expire. Then hide the backlog briefly, so that the new pods are
      // already busy with other messages when it returns.
      await fleet.clock.advance(4_000);
      for (const job of backlog) job.isTaken = true;
      supervise(fleet, 3);
      fleet.publish(hasLongJobs ? 30 : 3, hasLongJobs ? 900_000 : workMs);
      await fleet.clock.advance(50);
      for (const job of backlog) job.isTaken = false;
      return backlog;
    },
  };
}

/** Publishes a backlog, then runs `times` crash rounds, with `more` new messages before each. */
function badReleaseScenario(
  backlogSize: number,
  podCount: number,
  { times = 20, workMs = 4_000, more = 0, lifeMs = 2_000 } = {},
): Scenario {
  return {
    workMs,
    async play(fleet) {
      fleet.publish(backlogSize, workMs);
      await runCrashLoop(fleet, times, podCount, lifeMs, () => {
        // New messages may overtake a dead worker's messages, so put them at the front.
        for (const job of fleet.publish(more, workMs)) job.position *= -1;
      });
      supervise(fleet, podCount);
      return [...fleet.jobs];
    },
  };
}

/** Publishes a poison message among healthy ones. Each other queue gets three healthy messages. */
function poisonScenario(
  healthyCount: number,
  podCount: number,
  options: Parameters<typeof supervise>[2] = {},
): Scenario {
  return {
    workMs: 1_000,
    play(fleet) {
      fleet.publish(Math.floor(0.6 * healthyCount), 1_000);
      fleet.publish(1, 500, { isPoison: true });
      fleet.publish(Math.ceil(0.4 * healthyCount), 1_000);
      for (const queue of options.queues?.slice(1) ?? []) fleet.publish(3, 1_000, { queue });
      supervise(fleet, podCount, options);
      return [...fleet.jobs];
    },
  };
}

export const SCENARIOS: Readonly<Record<string, Scenario>> = {
  "1 eviction": evictionScenario(1, 1_000),
  "2 evictions, 0.1 s": evictionScenario(2, 100),
  "2 evictions, 1 s": evictionScenario(2, 1_000),
  "2 evictions, 10 s": evictionScenario(2, 10_000),
  "5 evictions, 0.1 s": evictionScenario(5, 100),
  "5 evictions, 1 s": evictionScenario(5, 1_000),
  "5 evictions, 10 s": evictionScenario(5, 10_000),
  "2 evictions, long jobs": evictionScenario(2, 1_000, true),
  "5 evictions, long jobs": evictionScenario(5, 1_000, true),
  "release, 3 messages": badReleaseScenario(3, 1),
  "release, 3 messages, 3 pods": badReleaseScenario(3, 3),
  "release, 200 messages": badReleaseScenario(200, 1),
  "release, 200 messages, 3 pods": badReleaseScenario(200, 3),
  "release, new messages": badReleaseScenario(50, 1, { times: 17, more: 3 }),
  "release, 12 crashes": badReleaseScenario(150, 1, { times: 12, more: 3 }),
  "release that lives 8 s": badReleaseScenario(50, 1, { more: 3, lifeMs: 8_000, workMs: 10_000 }),
  "poison alone": poisonScenario(0, 1),
  "poison among 200": poisonScenario(199, 1),
  "poison among 200, 3 pods": poisonScenario(199, 3),
  "poison, 3 queues": poisonScenario(0, 1, { queues: ["default", "mails", "videos"] }),
  "poison alone, consume": poisonScenario(0, 1, { consumes: true }),
  "poison among 200, consume": poisonScenario(199, 1, { consumes: true }),
};

/** Measures a scenario. Until its backlog clears, two new messages are published per `workMs`. */
export async function measureCost(
  brokerModel: BrokerModel,
  { workMs, play }: Scenario,
): Promise<Cost> {
  const fleet = new Fleet(brokerModel);
  const { clock } = fleet;
  const backlog = await play(fleet);
  const startMs = clock.elapsed();
  const newJobs: Job[] = [];
  const isOver = () =>
    backlog.every(({ end }) => end) || clock.elapsed() - startMs >= 1_000 * MAX_SCENARIO_SECONDS;
  void (async () => {
    while (!isOver()) {
      newJobs.push(...fleet.publish(1, workMs));
      await clock.sleep(workMs / 2);
    }
  })();
  while (!isOver()) await clock.advance(10 * workMs);
  const maxInSeconds = (durationsMs: number[]) => Math.ceil(Math.max(0, ...durationsMs) / 1_000);
  return {
    dead: fleet.jobs.filter(({ isPoison, end }) => !isPoison && end?.as === "dead").length,
    crashes: fleet.crashes,
    seconds: maxInSeconds(backlog.map(({ end }) => (end?.atMs ?? clock.elapsed()) - startMs)),
    waited: maxInSeconds(
      newJobs.map((job) => (job.startedAtMs ?? clock.elapsed()) - job.publishedAtMs),
    ),
  };
}
