/**
 * The scenarios that the feature simulation adds for fair queues. `features.ts` chooses among them.
 *
 * A fair worker _moves_ the broker's backlog into the _line_, a list in the companion store in
 * which tenants take turns. It later _releases_ the messages by publishing them to the broker.
 * A `Work` describes one message, and `world.drawTimeMs()` draws a random time in the simulation.
 *
 * @module
 */

import type { StoredTimer, TimerClaim, TimerReplacement, TimerSwap } from "@bq/core/companion";
import { Client } from "./client.ts";
import type { Work } from "./work.ts";
import type { World } from "./world.ts";

/** A backlog size above the number of messages that may run twice when a worker is killed. */
const LONG_BACKLOG_SIZE = 700;

const RESTART_DELAY_MS = 1_000;

/** Gives the big tenant a backlog of several seconds. The small tenant publishes repeatedly. */
export function addFairBacklog(world: World): void {
  const { chance, settings } = world;
  const backlogSize = chance.hits(0.1) ? LONG_BACKLOG_SIZE : chance.pick([40, 100, 150]);
  const backlogMs = chance.pick([2_000, 12_000, 12_000]);
  const durationMs = Math.min(500, Math.ceil(backlogMs * settings.concurrency / backlogSize));
  const burstTimesMs = [0, chance.pick([0, 0, world.drawTimeMs()])];
  for (let n = 0; n < backlogSize; n++) world.addWork("big", chance.pick(burstTimesMs), durationMs);
  for (const atMs of [1, world.drawTimeMs(), world.drawTimeMs()]) world.addWork("small", atMs, 2);
}

/** Makes some messages cancelable, and cancels half of those at a random time after the publish. */
export function addCancelable(world: World): void {
  const { chance, works, log } = world;
  for (const work of works) {
    if (work.isJob || work.mayHaveDuplicate || !chance.hits(0.3)) continue;
    work.isCancelable = true;
    if (chance.hits(0.5)) continue;
    world.plan(work.publishAtMs + 1 + world.drawTimeMs(), async () => {
      if (!await world.producer.bq.cancel(work.id!)) return;
      log.step("producer", `has cancelled ${work}`);
      work.isCancelled = true;
      world.notifyRules((rule) => rule.cancelled?.(work));
    });
  }
}

/** Makes one message crash every worker that runs it. */
export function addCrasher(world: World): void {
  // The feature `drops` turns dead-lettering off, so nothing would stop the crash loop.
  if (world.has("drops")) return;
  const isPlain = ({ kind, isUnknown, mayHaveDuplicate: hasTwin }: Work): boolean =>
    kind === "plain" && !isUnknown && !hasTwin;
  const work = world.chance.pick(world.works.filter(isPlain));
  if (work) work.crashesWorker = true;
}

/** Kills a worker from within its handler, and starts a replacement unless it was stopping. */
export function crash(world: World, worker: Client): void {
  worker.kill();
  if (!worker.isStopping) world.plan(RESTART_DELAY_MS, () => Client.start(world));
}

/** Replaces the workers one at a time. After a rollback, no new worker has the option `fair`. */
export function addDeploy(world: World, isRollback: boolean): void {
  world.plan(world.drawTimeMs(), async () => {
    if (isRollback) world.settings.fairShare = 0;
    for (const worker of world.workers.filter(({ isWorking }) => isWorking)) {
      if (!worker.isWorking) continue;
      world.plan(world.chance.pick([0, 1_000]), () => Client.start(world));
      await worker.stop();
    }
  });
}

/** Starts an outage of the companion exactly at a call that moves or releases messages. */
export function addLineOutage(world: World): void {
  const { chance, stores } = world;
  // With `isUncertain`, a write takes effect but reports failure. It is listed twice to favor it.
  const failure = chance.pick(["down", "hangs", "isFull", "isUncertain", "isUncertain"] as const);
  const outageMs = chance.pick([1, 500, 5_000, 25_000]);
  const method = chance.pick(["put", "put", "claim", "remove"]);
  let callsLeft = chance.pick([1, 1, 2, 5]);
  stores.beforeCall = (calledMethod, args) => {
    const isMatch = calledMethod === method || (calledMethod === "swap" && method === "put");
    if (!isMatch || !mayChangeLine(calledMethod, args) || --callsLeft > 0) return;
    stores.beforeCall = undefined;
    const fromMs = world.time.nowMs;
    stores.begin({ store: "companion", how: failure, fromMs, untilMs: fromMs + outageMs });
  };
}

/** Kills, stops or pauses a worker just as it calls the companion to move or release messages. */
export function addInterruption(world: World): void {
  const { chance } = world;
  const action = chance.pick(["kill", "stop", "pause"] as const);
  const method = chance.pick(["put", "claim"]);
  let callsLeft = chance.pick([1, 2, 5]);
  world.rules.push({
    companionCalled(client, called, args): void {
      if (called !== method || !mayChangeLine(called, args) || --callsLeft !== 0) return;
      world.plan(chance.pick([0, 1]), () => {
        if (!client.isWorking) return;
        if (action === "pause") {
          client.pause();
          return world.plan(chance.pick([10, 5_000]), () => client.resume());
        }
        world.plan(chance.pick([0, 1_000]), () => Client.start(world));
        return action === "kill" ? client.kill() : client.stop();
      });
    },
  });
}

/** Returns the timers that a companion call writes, removes or postpones. */
export function timersOf(method: string, [firstArg]: readonly unknown[]): readonly StoredTimer[] {
  if (method === "swap") return (firstArg as TimerSwap[]).flatMap(({ timers }) => timers);
  if (method === "replace") return (firstArg as TimerReplacement[]).map(({ timer }) => timer);
  return ["put", "remove", "postpone"].includes(method) ? firstArg as StoredTimer[] : [];
}

/** Returns true if a queue in the companion is a line. The store keeps its entries as timers. */
export function isLine(queue: string): boolean {
  return queue.startsWith("line ");
}

function mayChangeLine(method: string, args: readonly unknown[]): boolean {
  if (method !== "claim") return timersOf(method, args).some(({ queue }) => isLine(queue));
  const { queues, nowMs } = args[0] as TimerClaim;
  // A claim at time 0 takes no entry. It only checks whether the line has any.
  return nowMs > 0 && queues.some(isLine);
}
