/**
 * Rule 15: while a tenant has a backlog, the limits that hold it back are at least 90 % used.
 * For a quota, the manual promises that only with a built-in store whose round trip is at most 2 % of
 * a period of a second or more. Every healthy store here is that near, and no period is shorter.
 *
 * Only one of several limits can be expected to be full. A tenant's _usage_ at a moment is therefore
 * that of its fullest limit: a shared cap, a shared quota, or the workers' own limits. Its average
 * must reach `MIN_USAGE` over every _stretch_ that lasts `MIN_STRETCH_MS` or longer.
 *
 * A stretch lasts while there is no fault, the workers stay the same, and enough new messages of the
 * tenant wait to fill a cap. Those that a worker has received do not count, because only that worker
 * could start them. Nor do those that wait on the broker for their turn in one worker's own limit.
 *
 * Each tenant is judged alone, so another key's full cap excuses nothing. Only a queue that is not
 * fair may keep a tenant's messages behind those of other keys, if these overfill the look-ahead
 * or the workers' limit on waiting bytes.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { DeliveryRecord } from "../broker.ts";
import type { Client } from "../client.ts";
import { RECOVERY_MS } from "../features.ts";
import { LONG_BACKLOG_TENANTS } from "../priority.ts";
import type { Tenant, Work } from "../work.ts";
import type { HandlerCall, Limit, Rule, World } from "../world.ts";
import { MAX_WAITING_BYTES } from "./memory.ts";
import { KEYED_LIMIT_LOOK_AHEAD } from "./progress.ts";

const MIN_USAGE = 0.9;
const MIN_STRETCH_MS = 20_000;
const SAMPLE_INTERVAL_MS = 10;

/** A handler call, or the start of one message in it. */
interface Use extends HandlerCall {
  readonly client: Client;
  endedAtMs: number;
}

/** A tenant's usage at one moment, and the limit that has it. */
interface Sample {
  readonly limit: "total cap" | "key cap" | "quota" | "workers' own limits";
  readonly usage: number;
}

export class Usage implements Rule {
  readonly #world: World;
  readonly #calls: Map<HandlerCall, Use> = new Map();
  /** The starts that still count in a rate limit. */
  #starts: Use[] = [];
  readonly #started: Set<Work> = new Set();
  /** The messages that a worker with a limit of its own has sent away, until they are delivered. */
  readonly #booked: Set<Work> = new Set();
  /** The samples of each tenant whose stretch was still going on at the last check. */
  #samples: Map<Tenant, Sample[]> = new Map();
  #workers: readonly Client[] = [];
  #checkedAtMs = 0;

  constructor(world: World) {
    this.#world = world;
  }

  event(_client: Client, event: BabelQueueEvent): void {
    const { byId, settings: { limits } } = this.#world;
    if (event.type !== "deferred" || limits.every(({ isShared }) => isShared)) return;
    this.#booked.add(byId.get(event.messageId)!);
  }

  delivered({ work }: DeliveryRecord): void {
    this.#booked.delete(work);
  }

  /** A duplicate uses a rate limit even if its handler is then skipped. */
  runBegins(taken: DeliveryRecord): void {
    if (taken.work.mayBeSkipped) this.#recordStart(taken);
  }

  handlerBegins(taken: DeliveryRecord): void {
    this.#started.add(taken.work);
    if (!taken.work.mayBeSkipped) this.#recordStart(taken);
  }

  #recordStart({ work, client }: DeliveryRecord): void {
    const beganAtMs = this.#world.time.nowMs;
    this.#starts.push({ client, tenants: new Set([work.tenant]), beganAtMs, endedAtMs: beganAtMs });
  }

  callBegins(client: Client, call: HandlerCall): void {
    this.#calls.set(call, { ...call, client, endedAtMs: Infinity });
  }

  callEnds(call: HandlerCall): void {
    this.#calls.get(call)!.endedAtMs = this.#world.time.nowMs;
  }

  checkPeriodically(): void {
    const { workers, settings: { limits }, time: { nowMs } } = this.#world;
    const living = workers.filter(({ isAlive }) => isAlive);
    const isSameFleet = new Set(living).symmetricDifference(new Set(this.#workers)).size === 0;
    const previous = this.#samples;
    this.#workers = living;
    this.#samples = new Map();
    for (const tenant of isSameFleet && this.#isHealthy() ? this.#findBackloggedTenants() : []) {
      const samples = previous.get(tenant);
      this.#samples.set(tenant, samples ?? []);
      for (let atMs = this.#checkedAtMs; samples && atMs < nowMs; atMs += SAMPLE_INTERVAL_MS) {
        samples.push(this.#sample(tenant, atMs));
      }
    }
    for (const [tenant, samples] of previous) {
      if (!this.#samples.has(tenant)) this.#judgeStretch(tenant, samples);
    }
    this.#checkedAtMs = nowMs;
    const periodMs = Math.max(0, ...limits.map(({ perMs }) => perMs));
    this.#starts = this.#starts.filter(({ beganAtMs }) => beganAtMs > nowMs - periodMs);
    for (const [call, { client, endedAtMs }] of this.#calls) {
      if (endedAtMs <= nowMs || !client.isAlive) this.#calls.delete(call);
    }
  }

  #judgeStretch(tenant: Tenant, samples: readonly Sample[]): void {
    const { log } = this.#world;
    const lengthMs = samples.length * SAMPLE_INTERVAL_MS;
    if (lengthMs < MIN_STRETCH_MS) return;
    const usage = samples.reduce((sum, sample) => sum + sample.usage, 0) / samples.length;
    const [mainLimit] = [...Map.groupBy(samples, ({ limit }) => limit)]
      .reduce((most, next) => next[1].length > most[1].length ? next : most);
    log.seen.add(`stretch at the ${mainLimit}`);
    if (mainLimit === "key cap" && this.#followsOtherBacklog(tenant)) {
      log.seen.add("stretch at the key cap, behind another key's backlog");
    }
    // The rule is about shared limits. `progress.ts` checks that a worker uses its own slots.
    if (usage >= MIN_USAGE || mainLimit === "workers' own limits") return;
    if (mainLimit === "quota" && !this.#world.has("booking")) return;
    const detail = `${tenant} gets ${
      (100 * usage).toFixed(1)
    } % of the ${mainLimit} for ${lengthMs} ms`;
    this.#world.reportViolation("15 a backlog uses its limits", detail);
  }

  #sample(tenant: Tenant, atMs: number): Sample {
    const { concurrency, perKey, limits } = this.#world.settings;
    const calls = [...this.#calls.values()]
      .filter(({ beganAtMs, endedAtMs }) => beganAtMs <= atMs && atMs < endedAtMs);
    const ownCalls = calls.filter(({ tenants }) => tenants.has(tenant));
    const usageOf = ({ max, perMs, isKeyed }: Limit, worker?: Client): number =>
      this.#starts.filter(({ client, tenants, beganAtMs }) =>
        beganAtMs <= atMs && atMs < beganAtMs + perMs && client === (worker ?? client) &&
        (!isKeyed || tenants.has(tenant))
      ).length / max;
    const usageIn = (worker: Client): number =>
      Math.max(
        calls.filter(({ client }) => client === worker).length / concurrency,
        ownCalls.filter(({ client }) => client === worker).length / (perKey?.perKey ?? Infinity),
        ...limits.filter(({ isShared }) => !isShared).map((limit) => usageOf(limit, worker)),
      );
    const workersUsage = this.#workers.reduce((sum, worker) => sum + usageIn(worker), 0);
    const candidates: Sample[] = [
      { limit: "total cap", usage: calls.length / this.#capOf("max") },
      { limit: "key cap", usage: ownCalls.length / this.#capOf("perKey") },
      ...limits.filter(({ isShared }) => isShared)
        .map((limit): Sample => ({ limit: "quota", usage: usageOf(limit) })),
      { limit: "workers' own limits", usage: workersUsage / this.#workers.length },
    ];
    const { limit, usage } = candidates.reduce((a, b) => b.usage > a.usage ? b : a);
    return { limit, usage: Math.min(1, usage) };
  }

  /** While workers disagree on a cap, the lowest applies. */
  #capOf(option: "max" | "perKey"): number {
    return Math.min(...this.#workers.map(({ shared }) => shared?.[option] ?? Infinity));
  }

  #isHealthy(): boolean {
    const { stores, broker, excusedUntilMs, keyPausedUntilMs, time: { nowMs } } = this.#world;
    return this.#workers.length > 0 && !broker.hasSuspect &&
      nowMs >= Math.max(excusedUntilMs, ...Object.values(keyPausedUntilMs)) &&
      !stores.hasFailedSince("companion", nowMs - RECOVERY_MS) &&
      this.#workers.every((worker) => worker.isWorking && !worker.isPaused && !worker.isGated);
  }

  /** Returns the tenants with enough messages that could start, if the limits allowed it. */
  #findBackloggedTenants(): Tenant[] {
    const { works, broker, settings: { perKey, limits, concurrency } } = this.#world;
    const isFair = this.#workers.every((worker) => worker.isFair);
    const limitsKeys = perKey !== undefined || limits.some(({ isKeyed }) => isKeyed);
    const byUnit = Map.groupBy(broker.items, ({ unit }) => unit);
    byUnit.delete(undefined);
    const behindInUnit = byUnit.values().flatMap((items) => items.slice(1));
    const held = this.#workers.flatMap(({ held }) => [...held.values()]);
    const outOfReach = new Set([...behindInUnit, ...held].map(({ work }) => work))
      .union(this.#booked);
    const unfinished = works.filter((work) =>
      work.hasArrived && !work.hasEnded && !work.isCancelled
    );
    const waiting = Map.groupBy(unfinished, ({ queue }) => queue).values()
      .filter((all) => isFair || this.#hasRoomInBytes(all[0]!.queue))
      .flatMap((all) => isFair || !limitsKeys ? all : withinLookAhead(all, perKey?.lookAhead))
      .filter((work) => this.#isNew(work) && !outOfReach.has(work) && (isFair || !work.isInLine));
    const slots = concurrency * this.#workers.length;
    const minCount = Math.min(this.#capOf("max"), this.#capOf("perKey"), slots);
    return [...Map.groupBy(waiting, ({ tenant }) => tenant)]
      .filter(([, backlog]) => backlog.length >= minCount).map(([tenant]) => tenant);
  }

  #hasRoomInBytes(queue: string | undefined): boolean {
    return this.#workers.some(({ held }) => {
      const waiting = held.values().filter(({ work, isRunning }) =>
        work.queue === queue && !isRunning
      );
      return waiting.reduce((sum, { work }) => sum + work.bytes, 0) < MAX_WAITING_BYTES;
    });
  }

  /** True if the message has yet to run, and will then reach its handler. */
  #isNew(work: Work): boolean {
    return !this.#started.has(work) && !work.isUnknown && !work.mayBeSkipped;
  }

  /** True if the tenant's long backlog was published behind the other one, in a fair queue. */
  #followsOtherBacklog(tenant: Tenant): boolean {
    const queueOf = (owner: Tenant): string | undefined =>
      this.#world.works.find((work) => work.tenant === owner)?.queue;
    const [first, second] = LONG_BACKLOG_TENANTS;
    return tenant === second && queueOf(first) === queueOf(second);
  }
}

/** Returns a queue's messages that a worker reaches even if all other tenants' are blocked. */
function withinLookAhead(queued: readonly Work[], lookAhead = KEYED_LIMIT_LOOK_AHEAD): Work[] {
  return [...Map.groupBy(queued, ({ tenant }) => tenant).values()]
    .filter((own) => queued.length - own.length < lookAhead).flat();
}
