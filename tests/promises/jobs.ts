/**
 * Runs a trial of jobs. Each round kills a publisher and a worker, and every round but the first
 * also kills the store. One id is restarted in each round, just before the kills.
 *
 * Every job must reach the right final state, and no parent may start before its parts have
 * finished or its deadline has passed. At the end, the trial retries the failed jobs, and every job
 * outside a group must succeed. It then erases the groups.
 *
 * The code under test is in `features/jobs/`. `job_plan.ts` defines _round_, _single_ and _group_.
 *
 * @module
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import type { Jobs, JobStatus } from "@bq/core/jobs";
import { planRetryJobs } from "@bq/core/operations";
import type { RunningBroker } from "../fixtures/brokers/mod.ts";
import { childEnvironment } from "../fixtures/brokers/shell.ts";
import { eventually, platformPath } from "../fixtures/harness.ts";
import { withBridge } from "../transports/redis/http_bridge.ts";
import {
  failsPermanently,
  jobClientOf,
  type JobPlace,
  parentIdOf,
  partsOf,
  publishRound,
  singleIdOf,
  singlesOf,
  STEP,
} from "./job_plan.ts";
import { Ledger } from "./ledger.ts";
import type { WorkerPlan } from "./plan.ts";
import { SET_UP_BY_NAME } from "./setups.ts";
import { COMPANION, type SetUpName, type Trial } from "./trial.ts";
import { PERMISSIONS, Workers } from "./workers.ts";

const WORKER = fileURLToPath(new URL("programs/job_worker.ts", import.meta.url));
const PUBLISHER = fileURLToPath(new URL("programs/job_publisher.ts", import.meta.url));

/** The rounds that are published again after their publisher is killed. */
const ROUNDS = [0, 1, 2];
/** This round is left half published, so its parent must wait for its deadline. */
const ABANDONED_ROUND = 3;
const DEADLINE_MS = 3_000;
/** The serial of the job that is cancelled while it runs. */
const HANGING_SERIAL = 9_001;
/** The publish options of the job that is restarted in each round. */
const RESTART_OPTIONS = { messageId: "unique", restart: "finished" } as const;
/** The restarted job's serial in each round. Multiples of 10 are slow, so a kill can hit them. */
const RESTART_SERIALS = ROUNDS.map((round) => 10_000 + 10 * round);
/** These jobs fail after the last kill, so nothing excuses a repeat of their retry. */
const LATE_FAILURES = partsOf(8).filter(failsPermanently);
const ALL_SINGLES = [...[...ROUNDS, ABANDONED_ROUND].flatMap(singlesOf), ...LATE_FAILURES];

/** Runs the trial, and rejects if a check fails. It restarts `store`, which must not be shared. */
export async function runJobsTrial(
  setUp: SetUpName,
  broker: RunningBroker,
  store: RunningBroker,
  publishers: "TCP" | "HTTP" = "TCP",
): Promise<void> {
  const trial: Trial = { setUp, feature: COMPANION, event: "three kills", handlers: 10 };
  const { url } = broker;
  const queue = `jobs-${crypto.randomUUID()}`;
  const place = { trial, url, queue, storeUrl: store.url };
  const ledger = new Ledger();
  const goFile = fileURLToPath(new URL(`../../.out/ledger/${queue}`, import.meta.url));
  const plan = { ...place, directUrl: url, goFile, gateAt: 0, culprit: -1 };
  const workers = new Workers(plan, ledger, WORKER);
  const { jobs, close } = await jobClientOf(place);
  const stateOf = (id: string) => jobs.status(id).then((job) => job?.state, () => undefined);
  const withPublisher = (work: PublishStep) =>
    publishers === "HTTP" ? overHttp(place, store, work) : work(place, jobs);
  try {
    await SET_UP_BY_NAME[setUp].create?.(place);
    await Promise.all([workers.start(), workers.start()]);
    for (const round of ROUNDS) {
      // A publisher is killed partway through the round, and another publishes it again.
      await withPublisher(async (place, jobs) => {
        await publishAndDie(place, { round, afterMs: 2 * round });
        await eventually(() => publishRound(jobs, round).then(() => true), { timeoutMs: 30_000 });
      });
      const begun = () => ledger.of("begun").filter(({ n }) => partsOf(round).includes(n));
      await ledger.until(`10 parts of round ${round} have started`, () => begun().length >= 10);

      // Three concurrent publishes restart the same id, just before the kills.
      const data = { n: RESTART_SERIALS[round] };
      await withPublisher(async (_, jobs) => {
        await Promise.all([1, 2, 3].map(() => jobs.publish(STEP, data, RESTART_OPTIONS)));
      });
      await Promise.all([
        workers.kill(begun().at(-1)!.worker),
        round > 0 ? store.restart() : undefined,
      ]);
      await ledger.until(
        `the restarted job of round ${round} is done`,
        async () => await stateOf(RESTART_OPTIONS.messageId) === "done",
      );
      assert.deepEqual(await jobs.result(RESTART_OPTIONS.messageId), data);
    }

    // A publisher is killed, and nobody completes its round.
    const earliestDeadlineMs = Date.now() + DEADLINE_MS;
    await withPublisher((place) =>
      publishAndDie(place, { round: ABANDONED_ROUND, afterMs: 0, deadlineMs: DEADLINE_MS })
    );

    // Cancelling a running job aborts its handler.
    const hanging = await jobs.publish(STEP, { n: HANGING_SERIAL, hangs: true });
    await ledger.until(
      "the hanging job is running",
      async () => await stateOf(hanging) === "running",
    );
    await withPublisher(async (_, jobs) => assert.equal(await jobs.cancel(hanging), true));
    await ledger.until(
      "the cancelled job's handler is aborted",
      () => ledger.of("turnedAway").length > 0,
    );

    // The kills are over. Every parent and single job must now reach a final state.
    for (const n of LATE_FAILURES) await jobs.publish(STEP, { n }, { messageId: singleIdOf(n) });
    const rounds = [...ROUNDS, ABANDONED_ROUND];
    for (const id of [...rounds.map(parentIdOf), ...ALL_SINGLES.map(singleIdOf)]) {
      const hasEnded = async () => ["done", "failed"].includes(await stateOf(id) ?? "");
      await ledger.until(`${id} has ended`, hasEnded);
    }
    await workers.stopAll();
    assert.equal(await stateOf(hanging), "cancelled");
    await assertOutcome(jobs, ledger, earliestDeadlineMs);
    await assertFailedJobsAreRetried(plan, jobs);
    for (const round of ROUNDS) await assertErases(jobs, parentIdOf(round));
  } finally {
    await workers.killAll();
    await close();
  }
}

/**
 * Two operators retry the failed jobs concurrently, and a third does so afterwards. Then a worker
 * in which no job is broken must finish every single job, and run each of `LATE_FAILURES` once.
 */
async function assertFailedJobsAreRetried(
  plan: Omit<WorkerPlan, "commands">,
  jobs: Jobs,
): Promise<void> {
  const retry = async (): Promise<void> => {
    const { bq, close } = await jobClientOf(plan);
    const { error } = await planRetryJobs(bq, { queue: plan.queue, receive: true })
      .then((retries) => retries.apply())
      .finally(close);
    assert.ifError(error);
  };
  const stateOf = async (n: number) => (await jobs.status(singleIdOf(n)))?.state;
  await Promise.all([retry(), retry()]);
  await retry();
  for (const n of LATE_FAILURES) {
    const state = await stateOf(n);
    assert.equal(state, "waiting", `job ${n} is ${state} after its retry`);
  }

  const ledger = new Ledger();
  const fixedPlan = { ...plan, isFixed: true };
  const workers = new Workers(fixedPlan, ledger, WORKER);
  try {
    await workers.start();
    for (const n of ALL_SINGLES) {
      await ledger.until(`job ${n} is done`, async () => await stateOf(n) === "done");
    }
    await workers.stopAll();
  } finally {
    await workers.killAll();
  }
  const runs = ledger.of("begun").map(({ n }) => n).filter((n) => LATE_FAILURES.includes(n));
  assert.deepEqual(runs.sort(), LATE_FAILURES);
}

/** Erases a group, and asserts that no kill has left a record that cannot be erased. */
async function assertErases(jobs: Jobs, id: string): Promise<void> {
  const isErased = await jobs.erase(id);
  const statuses = [(await jobs.status(id))!, ...await jobs.parts(id)];
  assert.deepEqual(statuses.filter((job) => job.result ?? job.progress ?? job.error), []);
  // The last worker may have stopped before a retried part, whose message is then still queued.
  assert.ok(
    isErased || statuses.some(({ attempt }) => attempt === 0),
    `erase() returned ${isErased} for ${id}, although none of its jobs is waiting for a first attempt`,
  );
}

type PublishStep = (place: JobPlace, jobs: Jobs) => Promise<void>;

/**
 * Runs `work` with a new HTTP client, as an edge function would. The HTTP bridge to Redis is new
 * too, because a bridge would not survive a restart of the store.
 */
function overHttp(direct: JobPlace, store: RunningBroker, work: PublishStep): Promise<void> {
  return withBridge(store.port, async ({ url, token }) => {
    const place = { ...direct, gateway: { url, credentials: { token } } };
    const { jobs, close } = await jobClientOf(place);
    await work(place, jobs).finally(close);
  });
}

async function publishAndDie(place: JobPlace, options: object): Promise<void> {
  const args = ["run", ...PERMISSIONS, PUBLISHER, JSON.stringify({ place, ...options })];
  const child = spawn(platformPath("deno")!, args, {
    env: childEnvironment({ AWS_EC2_METADATA_DISABLED: "true" }),
    stdio: ["ignore", "ignore", "inherit"],
  });
  const [, signal] = await once(child, "exit");
  assert.equal(signal, "SIGKILL");
}

/**
 * Asserts the jobs' final states, when each parent started, and which handlers and hooks ran.
 *
 * @param earliestDeadlineMs A lower bound for the abandoned round's deadline.
 */
async function assertOutcome(
  jobs: Jobs,
  ledger: Ledger,
  earliestDeadlineMs: number,
): Promise<void> {
  const statuses = await Promise.all(ALL_SINGLES.map((n) => jobs.status(singleIdOf(n))));
  assert.deepEqual(
    statuses.map((status) => outcomeOf(status!)),
    ALL_SINGLES.map(expectedOutcomeOf),
  );

  const runs = ledger.of("parent");
  assert.deepEqual(new Set(runs.map(({ round }) => round)), new Set([...ROUNDS, ABANDONED_ROUND]));
  for (const { round, startedAtMs, parts } of runs) {
    if (round === ABANDONED_ROUND) {
      assert.ok(
        startedAtMs >= earliestDeadlineMs,
        `the parent started at least ${earliestDeadlineMs - startedAtMs} ms before its deadline`,
      );
      assert.deepEqual(parts.map(({ state }) => state), partsOf(round).map(() => "waiting"));
    } else {
      assert.deepEqual(parts.map(outcomeOf), partsOf(round).map(expectedOutcomeOf));
      const late = parts.filter(({ updatedAtMs }) => updatedAtMs > startedAtMs);
      assert.deepEqual(
        late,
        [],
        `parent ${round} started at ${startedAtMs}, with parts that ended later: ${
          JSON.stringify(late)
        }`,
      );
    }
  }

  const all = [...ALL_SINGLES, ...RESTART_SERIALS, ...ROUNDS.flatMap(partsOf)];
  const serialsOf = (kind: "done" | "failed") => new Set(ledger.of(kind).map(({ n }) => n));
  assert.deepEqual({ handled: serialsOf("done"), passedToOnFinalFailure: serialsOf("failed") }, {
    handled: new Set(all.filter((n) => !failsPermanently(n))),
    passedToOnFinalFailure: new Set(all.filter(failsPermanently)),
  });
}

function outcomeOf({ state, result, error }: JobStatus): object {
  return { state, result, error: error?.message };
}

function expectedOutcomeOf(n: number): object {
  return failsPermanently(n)
    ? { state: "failed", result: undefined, error: `job ${n} is broken` }
    : { state: "done", result: { n }, error: undefined };
}
