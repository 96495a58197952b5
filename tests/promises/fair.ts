/**
 * Plays a trial of a fair queue. A backlog moves and runs through deploys, pauses, a worker without the option and an
 * outage of the store, where nothing may run twice. A second backlog meets kills, and each may repeat 500 messages.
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
const REPEATS_PER_KILL = 500;

/** A running trial. */
interface Stage {
  readonly bq: BabelQueue;
  readonly queue: string;
  readonly ledger: Ledger;
  readonly workers: Workers;
  readonly store: RunningBroker;
}

/** Plays the trial on a broker, with a store of its own. It rejects when a check fails. */
export async function playFair(
  setUp: SetUpName,
  broker: RunningBroker,
  store: RunningBroker,
): Promise<void> {
  const trial: Trial = { setUp, feature: COMPANION, event: "three kills", handlers: 10 };
  const [{ url }, queue] = [broker, `fair-${crypto.randomUUID()}`];
  const place = { trial, url, queue, storeUrl: store.url };
  const ledger = new Ledger();
  const goFile = fileURLToPath(new URL(`../../.out/ledger/${queue}`, import.meta.url));
  const plan = { ...place, directUrl: url, goFile, gateAt: 0, culprit: -1 };
  const workers = new Workers(plan, ledger, WORKER);
  const { bq, close } = await jobClientOf(place);
  const stage = { bq, queue, ledger, workers, store };
  try {
    await SET_UP_BY_NAME[setUp].create?.(place);
    await withoutCrashes(stage);
    await withKills(stage);
    await workers.stopAll();
    audit(ledger, await countFairBacklog(bq, queue));
  } finally {
    await workers.killAll();
    await close();
  }
}

async function withoutCrashes(stage: Stage): Promise<void> {
  const { ledger, workers, store } = stage;
  await publishBacklog(stage);
  await workers.start();
  await hasMoved(stage, BACKLOG / 2);
  await workers.start();
  await Promise.all([workers.stopOldest(), someMoreEnd(stage)]);
  await workers.start("without fair");
  workers.tell("pause");
  await ledger.until("both pause", () => ledger.events("paused").length >= 2);
  workers.tell("resume");
  await someMoreEnd(stage);
  await store.kill();
  await ledger.until(
    "a worker has noticed",
    () => ledger.events("warning").some(({ code }) => code === "companionDown"),
  );
  await store.restart();
  await someMoreEnd(stage);
  await workers.stopOldest();
  await allEnd(stage);
}

/** The first kill comes while the backlog moves, and the second while the line is released. */
async function withKills(stage: Stage): Promise<void> {
  const { ledger, workers } = stage;
  await workers.stopOldest();
  workers.tell("wait");
  await publishBacklog(stage);
  await workers.start();
  await hasMoved(stage, 1);
  await workers.kill(ledger.spawned - 1);
  await hasMoved(stage, BACKLOG / 2);
  await someMoreEnd(stage);
  await workers.kill(ledger.spawned - 1);
  await allEnd(stage);
}

async function publishBacklog({ bq, ledger }: Stage): Promise<void> {
  const serials = Array.from({ length: BACKLOG }, () => ledger.published++);
  const ids = await bq.publishMany(
    serials.map((n) => ({ message: URNS[0], data: bookingOf(n), traceId: traceIdOf(n) })),
  );
  ids.forEach((id, at) => ledger.confirmed.set(id, serials[at]!));
}

function bookingOf(n: number): Booking {
  return { n, tenant: n % 100 === 99 ? `small-${n}` : "big", secret: `secret-${n}` };
}

function hasMoved({ bq, queue, ledger }: Stage, count: number): Promise<void> {
  const check = (): Promise<boolean> =>
    countFairBacklog(bq, queue).then((moved) => moved >= count, () => false);
  return ledger.until(`${count} messages are in the line`, check);
}

function someMoreEnd({ ledger }: Stage): Promise<void> {
  const goal = ledger.ended.size + 20;
  return ledger.until("work goes on", () => ledger.ended.size >= goal || ledger.open.length === 0);
}

async function allEnd({ bq, ledger, workers }: Stage): Promise<void> {
  workers.tell("go");
  await ledger.until("every message has ended", () => ledger.open.length === 0);
  await ledger.until("the queue is empty", async () => {
    const size = await bq.size().catch(() => undefined);
    return size?.timers === 0 && size.ready + size.delayed + size.inFlight === 0;
  });
}

function audit(ledger: Ledger, left: number): void {
  const repeats = [...Map.groupBy(ledger.of("done"), ({ n }) => n).values()]
    .flatMap((all) => all.slice(1).map(({ n }) => n));
  const wasFrozen = ledger.of("frozen").length > 0;
  assert.deepEqual({
    left,
    ended: [...ledger.events("deadLettered"), ...ledger.events("dropped")].map(({ text }) => text),
    repeatedWithoutCrash: wasFrozen ? [] : repeats.filter((n) => n < BACKLOG),
    repeatedBeyondBound: repeats.slice(ledger.deaths.length * REPEATS_PER_KILL),
    mixedUp: ledger.of("begun").filter(({ n, secret, traceId }) =>
      secret !== bookingOf(n).secret || traceId !== traceIdOf(n)
    ),
  }, { left: 0, ended: [], repeatedWithoutCrash: [], repeatedBeyondBound: [], mixedUp: [] });
}
