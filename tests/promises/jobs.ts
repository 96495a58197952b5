/**
 * Runs a trial of jobs. Each round kills a publisher and a worker, and every round but the first
 * also kills the store. One id is restarted in each round, just before the kills.
 *
 * Every job must reach the right final state, and no parent may start before its parts have
 * finished or its deadline has passed. At the end, the trial retries the failed jobs, and every job
 * outside a group must succeed. It then erases the groups.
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
  failsForGood,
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

/** The rounds whose publish is repeated, and the one that nobody completes, so that its parent waits for its deadline. */
const ROUNDS = [0, 1, 2];
const ABANDONED = 3;
const DEADLINE_MS = 3_000;
/** The serial of the job that is cancelled while it runs. */
const HANGING = 9_001;
/** The id that restarts, and its serial in each round. These are slow jobs, so that a kill can meet them. */
const UNIQUE = { messageId: "unique", restart: "finished" } as const;
const RESTARTS = ROUNDS.map((round) => 10_000 + 10 * round);
/** These jobs fail after the last kill, so nothing excuses a repeat of their retry. */
const LATE_FAILURES = partsOf(8).filter(failsForGood);
const ALL_SINGLES = [...[...ROUNDS, ABANDONED].flatMap(singlesOf), ...LATE_FAILURES];

/** Plays the trial on a broker, with a store of its own. It rejects when a check fails. */
export async function playJobs(
  setUp: SetUpName,
  broker: RunningBroker,
  store: RunningBroker,
  publishers: "TCP" | "HTTP" = "TCP",
): Promise<void> {
  const trial: Trial = { setUp, feature: COMPANION, event: "three kills", handlers: 10 };
  const [{ url }, queue] = [broker, `jobs-${crypto.randomUUID()}`];
  const place = { trial, url, queue, storeUrl: store.url };
  const ledger = new Ledger();
  const goFile = fileURLToPath(new URL(`../../.out/ledger/${queue}`, import.meta.url));
  const plan = { ...place, directUrl: url, goFile, gateAt: 0, culprit: -1 };
  const workers = new Workers(plan, ledger, WORKER);
  const { jobs, close } = await jobClientOf(place);
  const stateOf = (id: string) => jobs.status(id).then((one) => one?.state, () => undefined);
  const publishing = (work: Publishing) =>
    publishers === "HTTP" ? overHttp(place, store, work) : work(place, jobs);
  try {
    await SET_UP_BY_NAME[setUp].create?.(place);
    await Promise.all([workers.start(), workers.start()]);
    for (const round of ROUNDS) {
      await publishing(async (place, jobs) => {
        await publishAndDie(place, { round, afterMs: 2 * round });
        await eventually(() => publishRound(jobs, round).then(() => true), { timeoutMs: 30_000 });
      });
      const begun = () => ledger.of("begun").filter(({ n }) => partsOf(round).includes(n));
      await ledger.until("parts run", () => begun().length >= 10);
      const data = { n: RESTARTS[round] };
      await publishing(async (_, jobs) => {
        await Promise.all([1, 2, 3].map(() => jobs.publish(STEP, data, UNIQUE)));
      });
      await Promise.all([workers.kill(begun().at(-1)!.worker), round > 0 && store.restart()]);
      await ledger.until(
        "the restart is done",
        async () => await stateOf(UNIQUE.messageId) === "done",
      );
      assert.deepEqual(await jobs.result(UNIQUE.messageId), data);
    }
    const earliestMs = Date.now() + DEADLINE_MS;
    await publishing((place) =>
      publishAndDie(place, { round: ABANDONED, afterMs: 0, deadlineMs: DEADLINE_MS })
    );

    const hanging = await jobs.publish(STEP, { n: HANGING, hangs: true });
    await ledger.until("a job hangs", async () => await stateOf(hanging) === "running");
    await publishing(async (_, jobs) => assert.equal(await jobs.cancel(hanging), true));
    await ledger.until("its handler is aborted", () => ledger.of("turnedAway").length > 0);

    for (const n of LATE_FAILURES) await jobs.publish(STEP, { n }, { messageId: singleIdOf(n) });
    const rounds = [...ROUNDS, ABANDONED];
    for (const id of [...rounds.map(parentIdOf), ...ALL_SINGLES.map(singleIdOf)]) {
      const hasEnded = async () => ["done", "failed"].includes(await stateOf(id) ?? "");
      await ledger.until(`${id} has ended`, hasEnded);
    }
    await workers.stopAll();
    assert.equal(await stateOf(hanging), "cancelled");
    await audit(jobs, ledger, earliestMs);
    await retryFailed(plan, jobs);
    for (const round of ROUNDS) await erase(jobs, parentIdOf(round));
  } finally {
    await workers.killAll();
    await close();
  }
}

/** Two operators retry at once, and a third one after them. Then a worker starts in which no job is broken. */
async function retryFailed(plan: Omit<WorkerPlan, "commands">, jobs: Jobs): Promise<void> {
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
  for (const n of LATE_FAILURES) assert.equal(await stateOf(n), "waiting");

  const [ledger, mended] = [new Ledger(), { ...plan, isMended: true }];
  const workers = new Workers(mended, ledger, WORKER);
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

/** No kill may have left a record that cannot be erased. */
async function erase(jobs: Jobs, id: string): Promise<void> {
  const isErased = await jobs.erase(id);
  const statuses = [(await jobs.status(id))!, ...await jobs.parts(id)];
  assert.deepEqual(statuses.filter((one) => one.result ?? one.progress ?? one.error), []);
  // The last worker may have stopped before a retried part, whose message is then still queued.
  assert.ok(isErased || statuses.some(({ attempt }) => attempt === 0));
}

type Publishing = (place: JobPlace, jobs: Jobs) => Promise<void>;

/** Each step gets a new client, as at the edge, and a new bridge, which would not survive a restart of the store. */
function overHttp(direct: JobPlace, store: RunningBroker, work: Publishing): Promise<void> {
  return withBridge(store.port, async ({ url, token }) => {
    const place = { ...direct, gateway: { url, credentials: { token } } };
    const { jobs, close } = await jobClientOf(place);
    await work(place, jobs).finally(close);
  });
}

async function publishAndDie(place: JobPlace, how: object): Promise<void> {
  const args = ["run", ...PERMISSIONS, PUBLISHER, JSON.stringify({ place, ...how })];
  const child = spawn(platformPath("deno")!, args, {
    env: childEnvironment({ AWS_EC2_METADATA_DISABLED: "true" }),
    stdio: ["ignore", "ignore", "inherit"],
  });
  const [, signal] = await once(child, "exit");
  assert.equal(signal, "SIGKILL");
}

/** @param earliestMs The deadline of the abandoned round is not before this time. */
async function audit(jobs: Jobs, ledger: Ledger, earliestMs: number): Promise<void> {
  const statuses = await Promise.all(ALL_SINGLES.map((n) => jobs.status(singleIdOf(n))));
  assert.deepEqual(statuses.map((status) => endOf(status!)), ALL_SINGLES.map(expectedEndOf));

  const runs = ledger.of("parent");
  assert.deepEqual(new Set(runs.map(({ round }) => round)), new Set([...ROUNDS, ABANDONED]));
  for (const { round, startedAtMs, parts } of runs) {
    if (round === ABANDONED) {
      assert.ok(startedAtMs >= earliestMs, "a parent has started before its deadline");
      assert.deepEqual(parts.map(({ state }) => state), partsOf(round).map(() => "waiting"));
    } else {
      assert.deepEqual(parts.map(endOf), partsOf(round).map(expectedEndOf));
      const late = parts.filter(({ updatedAtMs }) => updatedAtMs > startedAtMs);
      assert.deepEqual(late, [], "parts have ended after the start of their parent");
    }
  }

  const all = [...ALL_SINGLES, ...RESTARTS, ...ROUNDS.flatMap(partsOf)];
  const serialsOf = (kind: "done" | "failed") => new Set(ledger.of(kind).map(({ n }) => n));
  assert.deepEqual({ handled: serialsOf("done"), hooked: serialsOf("failed") }, {
    handled: new Set(all.filter((n) => !failsForGood(n))),
    hooked: new Set(all.filter(failsForGood)),
  });
}

function endOf({ state, result, error }: JobStatus): object {
  return { state, result, error: error?.message };
}

function expectedEndOf(n: number): object {
  return failsForGood(n)
    ? { state: "failed", result: undefined, error: `job ${n} is broken` }
    : { state: "done", result: { n }, error: undefined };
}
