/**
 * The four kinds of failover. Each starts the workers and the traffic, says which confirmed
 * messages it promises, and resolves once the replica is the master. Duplicates are always allowed.
 *
 * @module
 */

import { systemClock } from "@bq/core/codec";
import { SETTLE } from "../../../transports/redis/companion/lua/scripts.ts";
import type { RedisPair } from "../../fixtures/brokers/mod.ts";
import { text } from "../../fixtures/bytes.ts";
import { untilAfter } from "../../fixtures/timers.ts";
import type { Chance } from "../../simulation/chance.ts";
import type { Ledger } from "../ledger.ts";
import type { Workers } from "../workers.ts";
import { FAIR_QUEUE } from "./plan.ts";
import { DELAY_MS, type Traffic } from "./traffic.ts";

/** A running trial. */
export interface FailoverContext {
  readonly pair: RedisPair;
  readonly ledger: Ledger;
  readonly workers: Workers;
  readonly traffic: Traffic;
  readonly seed: number;
  readonly chance: Chance;
}

export interface Failover {
  readonly title: string;
  /** Undefined if no client sets the option. */
  readonly minReplicas: number | undefined;
  run(context: FailoverContext): Promise<void>;
}

const FAIR_BACKLOG = 600;
const REPLICA_LAG_MS = 40;
const KEYS = "{bq:companion}:";

/** Every confirmed message is promised. */
export const CRASH_WITH_DEFAULTS: Failover = {
  title: "by default, nothing is lost when the master dies while its replica is 40 ms behind",
  minReplicas: undefined,
  async run(context: FailoverContext): Promise<void> {
    context.pair.link.delay(0, REPLICA_LAG_MS);
    await startUnderTraffic(context);
    await context.pair.crash();
  },
};

/** Every confirmed message is promised. */
export const CUT_OFF_MASTER: Failover = {
  title: "with minReplicas, nothing is lost when the master is cut off and then killed",
  minReplicas: 1,
  async run(context: FailoverContext): Promise<void> {
    const { pair, chance, seed } = context;
    await startUnderTraffic(context);
    // With half of the seeds, the master lives until a job's publish has been repeated. With the
    // others, it dies while the first writes still wait for the replica.
    if (seed % 4 === 1 || seed % 4 === 2) await cutOffDuringRepeatedJob(context);
    else pair.link.stall();
    // The duration is the fault under test.
    await systemClock.sleep(chance.between(200, 2_000));
    await pair.crash();
    await pair.addReplica();
  },
};

/**
 * The timers and the fair queue's backlog on the replica are promised, and so is every request that
 * begins after the failover.
 */
export const KILL_DURING_RELEASE: Failover = {
  title: "with minReplicas 0, nothing that the replica has is lost when a release is cut short",
  minReplicas: 0,
  async run(context: FailoverContext): Promise<void> {
    const { pair, ledger, workers, traffic, chance } = context;
    await storeFairBacklog(context);
    // Released timers wait behind these, so that they are still unhandled when the master dies.
    await traffic.publishBacklog("plain", 500);
    await traffic.publishBacklog("delayed", 300);
    await traffic.publishBacklog("cancelable", 300);
    await traffic.publishBacklog("parent", 20);
    const allDueAtMs = Date.now() + DELAY_MS;
    await Promise.all([workers.start(), workers.start(), untilAfter(allDueAtMs)]);
    await pair.caughtUp();
    pair.link.stall();
    traffic.isPromised = false;

    // A random moment rarely falls between the publish of some timers and their removal. So the
    // master dies when it gets one of the first removals, before its answer reaches the worker.
    const ids = await idsOfTimers(pair, chance.pick([`redis:*ledger`, `line *${FAIR_QUEUE}`]));
    let removalsLeft = chance.between(1, 3);
    let crash: Promise<void> | undefined;
    const request = (bytes: Uint8Array): boolean => {
      const command = text(bytes);
      const isRemoval = command.includes(SETTLE.sha) && ids.some((id) => command.includes(id));
      return isRemoval && --removalsLeft === 0;
    };
    void pair.address.cutAnswer({ request }).then(() => void (crash = pair.crash()));
    traffic.start();
    workers.broadcast("go");
    await ledger.until("a worker removes released timers", () => crash !== undefined);
    await crash;
  },
};

/** Every request that begins after the swap is promised. */
export const ROLE_SWAP: Failover = {
  title: "with minReplicas 0, nothing confirmed after a swap of roles is lost",
  minReplicas: 0,
  async run(context: FailoverContext): Promise<void> {
    context.traffic.isPromised = false;
    await startUnderTraffic(context);
    await context.pair.swapRoles();
  },
};

/**
 * Cuts the replica off just before a new job is published, so that only the master gets the job's
 * record. The publish fails, and its repeat on the other instance finds that record, which must not
 * count as a confirmation. Resolves once the repeat has ended.
 */
async function cutOffDuringRepeatedJob({ pair, ledger, traffic }: FailoverContext): Promise<void> {
  let requestCount = 0;
  traffic.beforeRequest = (kind, isRepeat) => {
    if (kind !== "job" || (requestCount === 0 && isRepeat)) return;
    if (requestCount === 0) pair.link.stall();
    requestCount++;
  };
  // A lane sends one request at a time, so the third begins when the repeat has ended.
  await ledger.until("the publish of a job has been repeated", () => requestCount >= 3);
}

/** Starts two workers on a fair backlog, and resolves at a seeded moment of steady traffic. */
async function startUnderTraffic(context: FailoverContext): Promise<void> {
  const { ledger, workers, traffic, chance } = context;
  await Promise.all([workers.start(), workers.start()]);
  await traffic.publishBacklog("fair", FAIR_BACKLOG);
  traffic.start();
  workers.broadcast("go");
  const handledCount = chance.between(100, 500);
  await ledger.until("the workers are busy", () => ledger.ended.size >= handledCount);
}

/**
 * Lets a slow worker move a fair queue's backlog into the companion, and stops that worker. The
 * messages that it returns to the broker have yet to move, so they are not promised.
 */
async function storeFairBacklog(context: FailoverContext): Promise<void> {
  const { pair, ledger, workers, traffic } = context;
  await traffic.publishBacklog("fair", FAIR_BACKLOG);
  await workers.start("wait", "go");
  await ledger.until(
    "the backlog has moved",
    async () => Number(await pair.first.call("HLEN", `${KEYS}timers`)) >= FAIR_BACKLOG / 2,
  );
  await workers.stopOldest();
  const records = (await pair.first.call("HVALS", `${KEYS}timers`) as Uint8Array[]).map(text)
    .join();
  for (const [id, n] of ledger.confirmed) {
    if (!records.includes(`"n":${n},`)) ledger.confirmed.delete(id);
  }
  if (ledger.confirmed.size === 0) throw new Error("Cannot find the backlog in the companion");
}

/** Returns the ids of the timers of the one queue whose full name matches `pattern`. */
async function idsOfTimers({ first }: RedisPair, pattern: string): Promise<string[]> {
  const [key] = await first.call("KEYS", `${KEYS}due:${pattern}`) as Uint8Array[];
  return (await first.call("ZRANGE", key!, 0, -1) as Uint8Array[]).map(text);
}
