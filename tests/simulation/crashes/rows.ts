/**
 * The scenarios that measure crash isolation, one per row of the table that `table.ts` prints.
 *
 * - An _eviction_ kills a worker process (a _pod_) whose messages are all healthy.
 * - A bad _release_ keeps dying soon after it starts, until it is rolled back.
 * - A _poison_ message kills every pod that runs it.
 *
 * @module
 */

import type { Kind } from "./evidence.ts";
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
export interface Row {
  readonly workMs: number;
  /** Sets up the scenario, and returns the backlog that the pods must then clear. */
  play(fleet: Fleet): Job[] | Promise<Job[]>;
}

const MAX_SECONDS = 1_000;

/** Keeps `pods` pods running, and replaces each one a second after it dies or finishes. */
export function supervise(
  fleet: Fleet,
  pods: number,
  { queues = ["default"], consumes = false }: { queues?: string[]; consumes?: boolean } = {},
): void {
  Array.from({ length: pods }, async () => {
    while (true) {
      const { bq, died } = fleet.pod();
      await Promise.race([died, consumes ? bq.consume({ waitMs: 10 }) : bq.run({ queues })]);
      await fleet.clock.sleep(1_000);
    }
  });
}

/** Starts `pods` pods and kills them after `lifeMs`. Does so `times` times, with 5 s in between. */
async function crashLoop(
  fleet: Fleet,
  times: number,
  pods: number,
  lifeMs: number,
  beforeEachRound = () => {},
): Promise<void> {
  for (let round = 0; round < times; round++) {
    beforeEachRound();
    const running = Array.from({ length: pods }, () => fleet.pod());
    for (const { bq } of running) void bq.run();
    await fleet.clock.advance(lifeMs);
    for (const { kill } of running) kill();
    if (round + 1 < times) await fleet.clock.advance(5_000);
  }
}

/** Evicts a pod `times` times, shortly before its 200 handlers would finish. */
function evictions(times: number, workMs: number, hasLongJobs = false): Row {
  return {
    workMs,
    async play(fleet) {
      const backlog = fleet.publish(200, workMs);
      await crashLoop(fleet, times, 1, 0.8 * workMs);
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

/** Publishes `count` messages, then runs `times` crash rounds with `more` new messages in each. */
function badRelease(
  count: number,
  pods: number,
  { times = 20, workMs = 4_000, more = 0, lifeMs = 2_000 } = {},
): Row {
  return {
    workMs,
    async play(fleet) {
      fleet.publish(count, workMs);
      await crashLoop(fleet, times, pods, lifeMs, () => {
        // New messages may overtake a dead worker's messages, so put them at the front.
        for (const job of fleet.publish(more, workMs)) job.position *= -1;
      });
      supervise(fleet, pods);
      return [...fleet.jobs];
    },
  };
}

/** Publishes a poison message among `others` healthy ones. Other queues get three healthy ones. */
function poison(others: number, pods: number, options: Parameters<typeof supervise>[2] = {}): Row {
  return {
    workMs: 1_000,
    play(fleet) {
      fleet.publish(Math.floor(0.6 * others), 1_000);
      fleet.publish(1, 500, { isPoison: true });
      fleet.publish(Math.ceil(0.4 * others), 1_000);
      for (const queue of options.queues?.slice(1) ?? []) fleet.publish(3, 1_000, { queue });
      supervise(fleet, pods, options);
      return [...fleet.jobs];
    },
  };
}

export const ROWS: Readonly<Record<string, Row>> = {
  "1 eviction": evictions(1, 1_000),
  "2 evictions, 0.1 s": evictions(2, 100),
  "2 evictions, 1 s": evictions(2, 1_000),
  "2 evictions, 10 s": evictions(2, 10_000),
  "5 evictions, 0.1 s": evictions(5, 100),
  "5 evictions, 1 s": evictions(5, 1_000),
  "5 evictions, 10 s": evictions(5, 10_000),
  "2 evictions, long jobs": evictions(2, 1_000, true),
  "5 evictions, long jobs": evictions(5, 1_000, true),
  "release, 3 messages": badRelease(3, 1),
  "release, 3 messages, 3 pods": badRelease(3, 3),
  "release, 200 messages": badRelease(200, 1),
  "release, 200 messages, 3 pods": badRelease(200, 3),
  "release, new messages": badRelease(50, 1, { times: 17, more: 3 }),
  "release, 12 crashes": badRelease(150, 1, { times: 12, more: 3 }),
  "release that lives 8 s": badRelease(50, 1, { more: 3, lifeMs: 8_000, workMs: 10_000 }),
  "poison alone": poison(0, 1),
  "poison among 200": poison(199, 1),
  "poison among 200, 3 pods": poison(199, 3),
  "poison, 3 queues": poison(0, 1, { queues: ["default", "mails", "videos"] }),
  "poison alone, consume": poison(0, 1, { consumes: true }),
  "poison among 200, consume": poison(199, 1, { consumes: true }),
};

/** Measures a scenario. Until its backlog clears, two new messages are published per `workMs`. */
export async function costOf(kind: Kind, { workMs, play }: Row): Promise<Cost> {
  const fleet = new Fleet(kind);
  const { clock } = fleet;
  const backlog = await play(fleet);
  const [sinceMs, newJobs] = [clock.elapsed(), [] as Job[]];
  const isOver = () =>
    backlog.every(({ end }) => end) || clock.elapsed() - sinceMs >= 1_000 * MAX_SECONDS;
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
    seconds: maxInSeconds(backlog.map(({ end }) => (end?.atMs ?? clock.elapsed()) - sinceMs)),
    waited: maxInSeconds(
      newJobs.map((job) => (job.startedAtMs ?? clock.elapsed()) - job.publishedAtMs),
    ),
  };
}
