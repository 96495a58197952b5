/**
 * Runs a trial of a fair queue (`features/companion/fair/`). Workers _move_ a large tenant's
 * backlog into the companion store, and later _release_ it to the broker. There are two phases:
 *
 * - The first backlog goes through deployments, a pause, a worker without `fair`, and a store
 *   outage. No message may run twice.
 * - During the second backlog, two workers are killed. Each kill may repeat up to 500 messages.
 *
 * @module
 */

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import type { BabelQueue } from "@bq/core";
import type { RunningBroker } from "../fixtures/brokers/mod.ts";
import { countFairBacklog } from "../fixtures/fair_line.ts";
import { jobClientOf } from "./job_plan.ts";
import { Ledger } from "./ledger.ts";
import { type Booking, traceIdOf, URNS } from "./plan.ts";
import { SET_UP_BY_NAME } from "./setups.ts";
import { COMPANION, type SetUpName, type Trial } from "./trial.ts";
import { Workers } from "./workers.ts";

const WORKER = fileURLToPath(new URL("programs/fair_worker.ts", import.meta.url));

const BACKLOG = 1_500;
/** The limit that `docs/guides/fair-queues.md` documents. */
const REPEATS_PER_KILL = 500;

/** A running trial. */
interface TrialContext {
  readonly bq: BabelQueue;
  readonly queue: string;
  readonly ledger: Ledger;
  readonly workers: Workers;
  readonly store: RunningBroker;
}

/** Runs the trial, and rejects if a check fails. It kills `store`, which must not be shared. */
export async function runFairTrial(
  setUp: SetUpName,
  broker: RunningBroker,
  store: RunningBroker,
): Promise<void> {
  const trial: Trial = { setUp, feature: COMPANION, event: "three kills", handlers: 10 };
  const { url } = broker;
  const queue = `fair-${crypto.randomUUID()}`;
  const place = { trial, url, queue, storeUrl: store.url };
  const ledger = new Ledger();
  const goFile = fileURLToPath(new URL(`../../.out/ledger/${queue}`, import.meta.url));
  const plan = { ...place, directUrl: url, goFile, gateAt: 0, culprit: -1 };
  const workers = new Workers(plan, ledger, WORKER);
  const { bq, close } = await jobClientOf(place);
  const context = { bq, queue, ledger, workers, store };
  try {
    await SET_UP_BY_NAME[setUp].create?.(place);
    await runPhaseWithoutCrashes(context);
    await runPhaseWithKills(context);
    await workers.stopAll();
    assertOutcome(ledger, await countFairBacklog(bq, queue));
  } finally {
    await workers.killAll();
    await close();
  }
}

async function runPhaseWithoutCrashes(context: TrialContext): Promise<void> {
  const { ledger, workers, store } = context;
  await publishBacklog(context);
  await workers.start();
  await waitUntilMoved(context, BACKLOG / 2);

  // A deployment replaces the worker.
  await workers.start();
  await Promise.all([workers.stopOldest(), waitForProgress(context)]);

  // A worker without `fair` joins. Both workers pause and resume.
  await workers.start("without fair");
  workers.broadcast("pause");
  await ledger.until("both workers pause", () => ledger.events("paused").length >= 2);
  workers.broadcast("resume");
  await waitForProgress(context);

  // The store goes down, and comes back.
  await store.kill();
  await ledger.until(
    "a worker warns of companionDown",
    () => ledger.events("warning").some(({ code }) => code === "companionDown"),
  );
  await store.restart();
  await waitForProgress(context);

  // The worker without `fair` finishes the backlog alone.
  await workers.stopOldest();
  await drainQueue(context);
}

/** Kills one worker while it moves the backlog, and another while it releases the backlog. */
async function runPhaseWithKills(context: TrialContext): Promise<void> {
  const { ledger, workers } = context;
  await workers.stopOldest();
  workers.broadcast("wait");
  await publishBacklog(context);
  await workers.start();
  await waitUntilMoved(context, 1);
  await workers.kill(ledger.spawned - 1);
  await waitUntilMoved(context, BACKLOG / 2);
  await waitForProgress(context);
  await workers.kill(ledger.spawned - 1);
  await drainQueue(context);
}

async function publishBacklog({ bq, ledger }: TrialContext): Promise<void> {
  const serials = Array.from({ length: BACKLOG }, () => ledger.published++);
  const ids = await bq.publishMany(
    serials.map((n) => ({ message: URNS[0], data: bookingOf(n), traceId: traceIdOf(n) })),
  );
  ids.forEach((id, at) => ledger.confirmed.set(id, serials[at]!));
}

function bookingOf(n: number): Booking {
  return { n, tenant: n % 100 === 99 ? `small-${n}` : "big", secret: `secret-${n}` };
}

function waitUntilMoved({ bq, queue, ledger }: TrialContext, count: number): Promise<void> {
  const check = (): Promise<boolean> =>
    countFairBacklog(bq, queue).then((moved) => moved >= count, () => false);
  return ledger.until(`${count} messages have moved to the store`, check);
}

function waitForProgress({ ledger }: TrialContext): Promise<void> {
  const goal = ledger.ended.size + 20;
  return ledger.until(
    "more messages have ended",
    () => ledger.ended.size >= goal || ledger.unfinished.length === 0,
  );
}

async function drainQueue({ bq, ledger, workers }: TrialContext): Promise<void> {
  workers.broadcast("go");
  await ledger.until("every message has ended", () => ledger.unfinished.length === 0);
  await ledger.until("the queue is empty", async () => {
    const size = await bq.size().catch(() => undefined);
    return size?.timers === 0 && size.ready + size.delayed + size.inFlight === 0;
  });
}

function assertOutcome(ledger: Ledger, leftInStore: number): void {
  const repeats = [...Map.groupBy(ledger.of("done"), ({ n }) => n).values()]
    .flatMap((all) => all.slice(1).map(({ n }) => n));
  // A worker that got no CPU time may have lost its leases, which excuses repeats.
  const wasFrozen = ledger.of("frozen").length > 0;
  assert.deepEqual({
    leftInStore,
    deadOrDropped: [...ledger.events("deadLettered"), ...ledger.events("dropped")].map(({ text }) =>
      text
    ),
    repeatedWithoutCrash: wasFrozen ? [] : repeats.filter((n) => n < BACKLOG),
    repeatedBeyondBound: repeats.slice(ledger.deaths.length * REPEATS_PER_KILL),
    mixedUp: ledger.of("begun").filter(({ n, secret, traceId }) =>
      secret !== bookingOf(n).secret || traceId !== traceIdOf(n)
    ),
  }, {
    leftInStore: 0,
    deadOrDropped: [],
    repeatedWithoutCrash: [],
    repeatedBeyondBound: [],
    mixedUp: [],
  });
}
