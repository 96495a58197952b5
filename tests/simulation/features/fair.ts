/**
 * What the features of fair queues add to a history.
 *
 * @module
 */

import type { StoredTimer, TimerClaim, TimerSwap } from "@bq/core/companion";
import { Client } from "./client.ts";
import type { Work } from "./work.ts";
import type { World } from "./world.ts";

/** More messages than a kill may repeat. */
const LONG_BACKLOG = 700;

/** The time of a crashed worker's restart, in milliseconds. */
const RESTART_MS = 1_000;

/** The big tenant's backlog lasts some seconds, and the small tenant comes behind it again and again. */
export function addFairBacklog(world: World): void {
  const { chance, settings } = world;
  const count = chance.hits(0.1) ? LONG_BACKLOG : chance.pick([40, 100, 150]);
  const lastsMs = chance.pick([2_000, 12_000, 12_000]);
  const durationMs = Math.min(500, Math.ceil(lastsMs * settings.concurrency / count));
  const burstsMs = [0, chance.pick([0, 0, world.moment()])];
  for (let n = 0; n < count; n++) world.addWork("big", chance.pick(burstsMs), durationMs);
  for (const atMs of [1, world.moment(), world.moment()]) world.addWork("small", atMs, 2);
}

/** Some messages are cancelable, and half of those are cancelled, wherever they are by then. */
export function addCancelable(world: World): void {
  const { chance, works, log } = world;
  for (const work of works) {
    if (work.isJob || work.hasTwin || !chance.hits(0.3)) continue;
    work.isCancelable = true;
    if (chance.hits(0.5)) continue;
    world.plan(work.publishAtMs + 1 + world.moment(), async () => {
      if (!await world.producer.bq.cancel(work.id!)) return;
      log.step("producer", `has cancelled ${work}`);
      work.isCancelled = true;
      world.tell((rule) => rule.cancelled?.(work));
    });
  }
}

/** One message of the backlog crashes every worker that runs it. */
export function addCrasher(world: World): void {
  // Without dead letters, no count ends a crash loop.
  if (world.has("drops")) return;
  const isPlain = ({ kind, isUnknown, hasTwin }: Work): boolean =>
    kind === "plain" && !isUnknown && !hasTwin;
  const work = world.chance.pick(world.works.filter(isPlain));
  if (work) work.crashesWorker = true;
}

/** Ends a worker from within its handler, and starts it again. */
export function crash(world: World, worker: Client): void {
  worker.kill();
  if (!worker.isStopping) world.plan(RESTART_MS, () => Client.start(world));
}

/** Replaces every worker, one after the other. After a rollback, no worker has the option. */
export function addDeploy(world: World, isRollback: boolean): void {
  world.plan(world.moment(), async () => {
    if (isRollback) world.settings.fairShare = 0;
    for (const worker of world.workers.filter(({ isWorking }) => isWorking)) {
      if (!worker.isWorking) continue;
      world.plan(world.chance.pick([0, 1_000]), () => Client.start(world));
      await worker.stop();
    }
  });
}

/** The companion fails in the way of a real store, and often at the very call that moves or releases. */
export function addLineOutage(world: World): void {
  const { chance, stores } = world;
  const how = chance.pick(["down", "hangs", "isFull", "isUncertain", "isUncertain"] as const);
  const forMs = chance.pick([1, 500, 5_000, 25_000]);
  const method = chance.pick(["put", "put", "claim", "remove"]);
  let left = chance.pick([1, 1, 2, 5]);
  stores.beforeCall = (called, args) => {
    const isMatch = called === method || (called === "swap" && method === "put");
    if (!isMatch || !isOfLine(called, args) || --left > 0) return;
    stores.beforeCall = undefined;
    const fromMs = world.time.nowMs;
    stores.begin({ store: "companion", how, fromMs, untilMs: fromMs + forMs });
  };
}

/** Ends or pauses the worker that makes a call for the line, before it has the answer. */
export function addInterruption(world: World): void {
  const { chance } = world;
  const how = chance.pick(["kill", "stop", "pause"] as const);
  const method = chance.pick(["put", "claim"]);
  let left = chance.pick([1, 2, 5]);
  world.rules.push({
    called(client, called, args): void {
      if (called !== method || !isOfLine(called, args) || --left !== 0) return;
      world.plan(chance.pick([0, 1]), () => {
        if (!client.isWorking) return;
        if (how === "pause") {
          client.pause();
          return world.plan(chance.pick([10, 5_000]), () => client.resume());
        }
        world.plan(chance.pick([0, 1_000]), () => Client.start(world));
        return how === "kill" ? client.kill() : client.stop();
      });
    },
  });
}

/** Returns the timers that a call of the companion writes, removes or postpones. */
export function timersOf(method: string, [given]: readonly unknown[]): readonly StoredTimer[] {
  if (method === "swap") return (given as TimerSwap[]).flatMap(({ timers }) => timers);
  return ["put", "remove", "postpone"].includes(method) ? given as StoredTimer[] : [];
}

/** Returns true for the name of a line. */
export function isLine(queue: string): boolean {
  return queue.startsWith("line ");
}

/** Returns true for a call that may change a line. */
function isOfLine(method: string, args: readonly unknown[]): boolean {
  if (method !== "claim") return timersOf(method, args).some(({ queue }) => isLine(queue));
  const { queues, nowMs } = args[0] as TimerClaim;
  return nowMs > 0 && queues.some(isLine);
}
