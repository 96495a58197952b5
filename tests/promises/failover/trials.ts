/**
 * Runs one failover trial: two worker processes with all features that keep data in Redis, steady
 * traffic (`traffic.ts`), and one failover (`events.ts`). It then audits the promised messages.
 *
 * @module
 */

import { fileURLToPath } from "node:url";
import { startRedisPair } from "../../fixtures/brokers/mod.ts";
import { Chance } from "../../simulation/chance.ts";
import { audit, type Finding } from "../audit.ts";
import { Ledger, saveEntries } from "../ledger.ts";
import { bodiesOn, SET_UP_BY_NAME } from "../setups.ts";
import { COMPANION, type Trial } from "../trial.ts";
import { Workers } from "../workers.ts";
import type { Failover, FailoverContext } from "./events.ts";
import { type Client, clientOf, FAIR_QUEUE, QUEUE } from "./plan.ts";
import { Traffic } from "./traffic.ts";

const WORKER = fileURLToPath(new URL("../programs/failover_worker.ts", import.meta.url));
/** The traffic continues until this many messages of each kind are confirmed by the new master. */
const MIN_REQUESTS_AFTER_FAILOVER = 50;

export interface FailoverResult {
  /** The audit's failed checks. */
  readonly findings: readonly Finding[];
  /** The number of messages that had to run. */
  readonly promised: number;
  /** The number of handlers that finished a message which had already been handled. */
  readonly repeats: number;
}

/** Runs and audits a trial. The seed chooses the moment, and an even seed the `zset` layout. */
export async function runFailoverTrial(failover: Failover, seed: number): Promise<FailoverResult> {
  const setUp = seed % 2 === 0 ? "redis zset" : "redis legacy";
  // For the audit, a failover is like a restart: it excuses any repeat, but no loss.
  const trial: Trial = {
    setUp,
    feature: COMPANION,
    event: "a restart of the broker",
    handlers: 10,
  };
  const pair = await startRedisPair();
  const plan = {
    trial,
    minReplicas: failover.minReplicas,
    queue: QUEUE,
    url: pair.url,
    directUrl: pair.url,
    storeUrl: pair.url,
    goFile: fileURLToPath(new URL(`../../../.out/ledger/${crypto.randomUUID()}`, import.meta.url)),
    gateAt: 0,
    culprit: -1,
  };
  const ledger = new Ledger();
  const workers = new Workers(plan, ledger, WORKER);
  const traffic = new Traffic(plan, ledger);
  const context = { pair, ledger, workers, traffic, seed, chance: new Chance(seed) };
  const auditor = clientOf(plan);
  try {
    await failover.run(context);
    traffic.isPromised = traffic.hasFailedOver = true;
    const notResumed = await waitUntilResumed(context);
    await traffic.stop();
    await ledger.reaches("every message has ended", () => ledger.unfinished.length === 0);
    const companionChecks = await auditCompanion(context, auditor);

    const records = [
      ...await bodiesOn(auditor.bq, `${QUEUE}.dlq`),
      ...await bodiesOn(auditor.bq, `${FAIR_QUEUE}.dlq`),
    ];
    const findings = [
      ...audit({ plan, setUp: SET_UP_BY_NAME[setUp], ledger, left: 0, records }),
      ...Object.entries({ "not resumed": notResumed, ...companionChecks })
        .map(([check, found]) => ({ check, found }))
        .filter(({ found }) => found.length > 0),
    ];
    if (findings.length > 0) saveEntries(ledger, `${plan.goFile}.jsonl`);
    const repeats = ledger.of("done").length - ledger.ended.size;
    return { findings, promised: ledger.confirmed.size, repeats };
  } catch (error) {
    saveEntries(ledger, `${plan.goFile}.jsonl`);
    throw error;
  } finally {
    await workers.killAll();
    await Promise.all([traffic.close(), auditor.bq.close()]);
    await pair.stop();
  }
}

/**
 * Waits until everything works on the new master, and returns what does not. A worker finishes a
 * message only if its idempotency store answers, and one from `QUEUE` only if its rate limit does.
 */
async function waitUntilResumed({ ledger, traffic }: FailoverContext): Promise<string[]> {
  const failoverAtMs = Date.now();
  const hasFinished = (worker: number, isFair: boolean): boolean => {
    const serials = new Set(
      traffic.promised
        .filter(({ kind, isAfterFailover }) => isAfterFailover && (kind === "fair") === isFair)
        .map(({ n }) => n),
    );
    return ledger.of("done").some((line) => line.worker === worker && serials.has(line.n));
  };
  const checks = new Map<string, () => boolean>([
    ["a publisher", () => traffic.countSinceFailover() >= MIN_REQUESTS_AFTER_FAILOVER],
    ["the schedule", () => ledger.of("tick").some(({ dueAtMs }) => dueAtMs > failoverAtMs)],
  ]);
  // The two workers that are running were started last.
  for (const worker of [ledger.spawned - 2, ledger.spawned - 1]) {
    checks.set(`worker ${worker} on ${QUEUE}`, () => hasFinished(worker, false));
    checks.set(`worker ${worker} on ${FAIR_QUEUE}`, () => hasFinished(worker, true));
  }
  await ledger.reaches("everything has resumed", () => {
    for (const [name, check] of checks) if (check()) checks.delete(name);
    return checks.size === 0;
  });
  return [...checks.keys()];
}

/** Checks the promised jobs and cancellations against the new master. */
async function auditCompanion(
  { ledger, traffic }: FailoverContext,
  { bq, jobs }: Client,
): Promise<Record<string, readonly unknown[]>> {
  const idsOf = (...kinds: string[]): string[] =>
    traffic.promised.filter(({ kind }) => kinds.includes(kind)).map(({ id }) => id);
  const unfinishedJobs = new Set(idsOf("job", "parent"));
  await ledger.reaches("every job is done", async () => {
    await Promise.all([...unfinishedJobs].map(async (id) => {
      if ((await jobs.status(id))?.state === "done") unfinishedJobs.delete(id);
    }));
    return unfinishedJobs.size === 0;
  });
  const cancelledIds = idsOf("cancelled");
  const isBack = await Promise.all(cancelledIds.map((id) => bq.cancel(id)));
  return {
    "unfinished jobs": [...unfinishedJobs],
    "parents that started before their parts were done": ledger.of("parent")
      .filter(({ round }) => ledger.confirmed.has(`parent-${round}`))
      .filter(({ parts }) => parts.some(({ state }) => state !== "done"))
      .map(({ round }) => round),
    "cancelled timers that came back": cancelledIds.filter((_, index) => isBack[index]),
  };
}
