/**
 * Draws a fleet with rate limits that have a `cost` from a seed, runs it on a fake clock, and lists
 * the guarantees that it broke. It judges only by the starts that the handlers see.
 *
 * A _cheap_ message costs under a tenth of the quota, and a _costly_ one at least half of it. Each
 * seed runs two loads:
 *
 * - A _backlog_ of cheap messages shows how much of the quota is used.
 * - A steady _stream_ of cheap messages takes the room as fast as it comes back, so that the costly
 *   message in its middle never fits by chance.
 *
 * @module
 */

import type { BabelQueue, JsonObject, RunOptions } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import type { RateLimitOptions } from "@bq/core/types";
import { type Fleet, URN, withFleet } from "../../features/companion/fleet_fixture.ts";
import { Chance } from "../../simulation/chance.ts";

/** The periods over which a backlog's use of the quota is measured. */
const MEASURED_PERIODS = 4;
const STREAM_PERIODS = 5;
/** A margin: every load should be finished long before. */
const MAX_PERIODS = 25;
/** The time of a call to a `remote` store. */
const ROUND_TRIP_MS = 2;

export interface Scenario {
  readonly seed: number;
  readonly workers: number;
  readonly slots: number;
  /** A `companion` answers at once, and a `remote` store after `ROUND_TRIP_MS`. */
  readonly sharing: "local" | "companion" | "remote";
  readonly perMs: number;
  readonly maxTokens: number;
  /** The highest cost of a cheap message, as a part of `maxTokens`. */
  readonly cheapShare: number;
  /** The `max` of a second limit, which counts messages. */
  readonly maxRequests: number | undefined;
  /** The number of keys that each have the whole quota, or 0 if the limits have no key. */
  readonly keys: number;
  readonly order: "plain" | "strict" | "weights" | "fair";
  readonly handler: "plain" | "batch" | "job";
  readonly isSlow: boolean;
}

type Payload = { n: number; key: number; tenant: number; tokens: number };
type Start = Payload & { readonly worker: number; readonly atMs: number };

export interface Outcome {
  readonly violations: readonly string[];
  /** The part of the tightest quota that the backlog used. */
  readonly used: number;
  /** The periods from the costly message's arrival in a worker to its start. */
  readonly waitedPeriods: number;
}

export function drawScenario(seed: number): Scenario {
  const chance = new Chance(seed);
  const sharing = chance.pick(["local", "companion", "remote"] as const);
  const perMs = chance.pick([1_000, 1_000, 1_000, 5_000, 10_000, 60_000, 60_000, 3_600_000]);
  const cheapShare = chance.pick([0.04, 0.099]);
  // Each worker has the whole of a local quota, so more of them only repeat the same run.
  const maxWorkers = sharing === "local" ? 2 : perMs > 60_000 ? 3 : 10;
  const scenario: Scenario = {
    seed,
    workers: chance.between(1, maxWorkers),
    slots: chance.pick([1, 4, 20]),
    sharing,
    perMs,
    maxTokens: chance.pick([1_000, 90_000, 1e9]),
    cheapShare,
    // The tokens suffice for `2 / cheapShare` average messages, so either limit can be the tighter.
    maxRequests: chance.hits(0.5) ? Math.round(chance.pick([1.4, 2, 4]) / cheapShare) : undefined,
    keys: chance.pick([0, 0, 1, 2]),
    order: chance.pick(["plain", "plain", "strict", "weights", "fair"] as const),
    handler: chance.pick(["plain", "plain", "batch", "job"] as const),
    isSlow: chance.hits(0.4),
  };
  // A limit with a key does not restrict receiving, so one worker may take the whole backlog. The
  // local quota of another would then have nothing to count.
  return sharing === "local" && scenario.keys > 0 ? { ...scenario, workers: 1 } : scenario;
}

/** The workers of one scenario under one load. */
class Trial {
  readonly starts: Start[] = [];
  /** When a worker first computed each message's cost. */
  readonly arrivedAtMs: Map<unknown, number> = new Map();
  /** The number of counters that each limit has in the whole fleet. */
  readonly counters: number;
  /** The number of average messages that all counters together admit in a period. */
  readonly perPeriod: number;
  readonly #scenario: Scenario;
  readonly #fleet: Fleet;
  readonly #chance: Chance;
  readonly #publisher: BabelQueue;
  readonly #jobs: Jobs | undefined;
  #published = 0;

  constructor(scenario: Scenario, fleet: Fleet) {
    const { sharing, workers, keys, cheapShare, maxRequests = Infinity } = scenario;
    this.#scenario = scenario;
    this.#fleet = fleet;
    this.#chance = new Chance(scenario.seed + 1e6);
    this.counters = (sharing === "local" ? workers : 1) * Math.max(1, keys);
    this.perPeriod = this.counters * Math.min(2 / cheapShare, maxRequests);
    // A call that takes no time lets a test publish without advancing the clock.
    fleet.network = ({ apply }) => apply();
    this.#publisher = fleet.member({}).bq;
    this.#jobs = scenario.handler === "job" ? new Jobs(this.#publisher) : undefined;
  }

  startWorkers(): void {
    const { workers, slots, order, handler, perMs, isSlow } = this.#scenario;
    const { clock } = this.#fleet;
    // Slow handlers keep half of the slots busy at the quota's pace, so slots are not the limit.
    const slowMs = Math.min(perMs * workers * slots / this.perPeriod / 2, perMs / 2);
    const options: RunOptions = {
      rateLimit: this.#limits(),
      concurrency: order === "fair"
        ? { max: slots, fair: true, key: ({ data }) => data["tenant"] }
        : slots,
      ...(order === "strict" && { priority: ["high", "low"] }),
      ...(order === "weights" && { priority: { high: 3, low: 1 } }),
    };
    for (let worker = 0; worker < workers; worker++) {
      const { bq } = this.#fleet.member({});
      const work = async (...payloads: JsonObject[]): Promise<void> => {
        const atMs = clock.elapsed();
        for (const data of payloads) this.starts.push({ ...data as Payload, worker, atMs });
        if (isSlow) await clock.sleep(Math.ceil(slowMs));
      };
      if (handler === "job") new Jobs(bq).handle(URN, (data) => work(data));
      else if (handler === "plain") bq.handle(URN, (data) => work(data));
      else {
        const size = { maxSize: 5, maxWaitMs: perMs / 100 };
        bq.handleBatch(URN, (items) => work(...items.map(({ data }) => data)), size);
      }
      void bq.run(options);
    }
  }

  #limits(): RateLimitOptions[] {
    const { sharing, perMs, keys, maxTokens, maxRequests } = this.#scenario;
    const common: Omit<RateLimitOptions, "max"> = {
      perMs,
      ...(keys > 0 && { key: ({ data }) => data["key"] }),
      ...(sharing === "companion" && { shared: true }),
      ...(sharing === "remote" && { store: this.#fleet.rateLimitStore(ROUND_TRIP_MS) }),
    };
    const cost: RateLimitOptions["cost"] = ({ data: { n, tokens } }) => {
      if (!this.arrivedAtMs.has(n)) this.arrivedAtMs.set(n, this.#fleet.clock.elapsed());
      return tokens;
    };
    const tokens = { ...common, name: "tokens", max: maxTokens, cost };
    if (maxRequests === undefined) return [tokens];
    const requests = { ...common, name: "requests", max: maxRequests };
    return this.#chance.hits(0.5) ? [tokens, requests] : [requests, tokens];
  }

  /** Publishes a message, and returns its number. */
  async publish(kind: "cheap" | "costly"): Promise<number> {
    const { maxTokens, cheapShare, keys, order } = this.#scenario;
    const chance = this.#chance;
    const n = this.#published++;
    const tokens = kind === "cheap"
      ? chance.between(1, Math.floor(maxTokens * cheapShare))
      : chance.pick([0.5, 0.7, 1]) * maxTokens;
    // The costly message has its own tenant, so that in a fair queue only the limit delays it.
    const tenant = kind === "cheap" ? chance.between(1, 3) : 0;
    const data = { n, key: n % Math.max(1, keys), tenant, tokens };
    const hasTwoQueues = order === "strict" || order === "weights";
    const queue = hasTwoQueues ? chance.pick(["high", "low"]) : "default";
    if (this.#jobs) await this.#jobs.publish(URN, data, { queue });
    else await this.#publisher.publish(URN, data, { queue });
    return n;
  }

  /** Runs until every message has started, and returns what any load must not have broken. */
  async finish(): Promise<string[]> {
    const { perMs, maxTokens, maxRequests = Infinity, sharing } = this.#scenario;
    const { clock } = this.#fleet;
    while (this.starts.length < this.#published && clock.elapsed() < MAX_PERIODS * perMs) {
      await clock.advance(perMs / 4);
    }
    const violations: string[] = [];
    const distinct = new Set(this.starts.map(({ n }) => n)).size;
    if (distinct !== this.#published || this.starts.length !== distinct) {
      violations.push(`${distinct} of ${this.#published} ran, in ${this.starts.length} starts`);
    }
    // A start follows its grant by up to one more call for each of the two limits.
    const windowMs = perMs - (sharing === "remote" ? 2 * ROUND_TRIP_MS : 0);
    for (const starts of Map.groupBy(this.starts, (start) => this.counterOf(start)).values()) {
      const windows = starts.map(({ atMs }) => startsBetween(starts, atMs, atMs + windowMs));
      const tokens = Math.max(...windows.map(tokensOf));
      const requests = Math.max(...windows.map(({ length }) => length));
      if (tokens > maxTokens) violations.push(`a window has ${tokens} tokens`);
      if (requests > maxRequests) violations.push(`a window has ${requests} requests`);
    }
    return violations;
  }

  counterOf({ worker, key }: Start): string {
    return `${this.#scenario.sharing === "local" ? worker : "all"} ${key}`;
  }
}

function startsBetween(starts: readonly Start[], fromMs: number, toMs: number): Start[] {
  return starts.filter(({ atMs }) => atMs >= fromMs && atMs < toMs);
}

function tokensOf(starts: readonly Start[]): number {
  return starts.reduce((sum, { tokens }) => sum + tokens, 0);
}

async function runBacklog(scenario: Scenario, fleet: Fleet, violations: string[]): Promise<number> {
  const { perMs, maxTokens, maxRequests = Infinity } = scenario;
  const trial = new Trial(scenario, fleet);
  // In a new fair queue, idle workers take up to a second to find what another has moved to the line.
  const firstPeriod = scenario.order === "fair" && perMs <= 1_000 ? 1 : 0;
  const endPeriod = firstPeriod + MEASURED_PERIODS;
  for (let n = 0; n < (endPeriod + 1.5) * trial.perPeriod; n++) await trial.publish("cheap");
  trial.startWorkers();
  violations.push(...(await trial.finish()).map((text) => `backlog: ${text}`));
  const starts = startsBetween(trial.starts, firstPeriod * perMs, endPeriod * perMs);
  const quotas = Math.max(tokensOf(starts) / maxTokens, starts.length / maxRequests);
  const used = quotas / (MEASURED_PERIODS * trial.counters);
  if (used < 0.9) violations.push(`backlog: ${(100 * used).toFixed(1)} % of the quota was used`);
  return used;
}

async function runStream(scenario: Scenario, fleet: Fleet, violations: string[]): Promise<number> {
  const { perMs, seed } = scenario;
  const trial = new Trial(scenario, fleet);
  const chance = new Chance(seed + 2e6);
  const perPeriod = Math.round(chance.pick([0.8, 1.2]) * trial.perPeriod);
  const costlyIndex = chance.between(perPeriod, 2 * perPeriod);
  let costlyN = NaN;
  trial.startWorkers();
  for (let index = 0; index < STREAM_PERIODS * perPeriod; index++) {
    await trial.publish("cheap");
    if (index === costlyIndex) costlyN = await trial.publish("costly");
    await fleet.clock.advance(Math.round(perMs / perPeriod));
  }
  violations.push(...(await trial.finish()).map((text) => `stream: ${text}`));
  const costly = trial.starts.find(({ n }) => n === costlyN);
  if (costly === undefined) return Infinity;
  const waited = (costly.atMs - trial.arrivedAtMs.get(costlyN)!) / perMs;
  if (waited > 2) violations.push(`stream: the costly message waited ${waited.toFixed(3)} periods`);
  // It may take the whole quota for one period. The other half is a margin.
  const next = trial.starts.find((start) =>
    start.atMs > costly.atMs && trial.counterOf(start) === trial.counterOf(costly)
  );
  const gap = ((next ?? costly).atMs - costly.atMs) / perMs;
  if (gap > 1.5) violations.push(`stream: cheap messages went on after ${gap.toFixed(2)} periods`);
  return waited;
}

/** Runs both loads of a scenario. */
export async function runScenario(scenario: Scenario): Promise<Outcome> {
  const violations: string[] = [];
  let used = NaN;
  let waitedPeriods = NaN;
  await withFleet(async (fleet) => {
    used = await runBacklog(scenario, fleet, violations);
  }, scenario.seed);
  await withFleet(async (fleet) => {
    waitedPeriods = await runStream(scenario, fleet, violations);
  }, scenario.seed);
  return { violations, used, waitedPeriods };
}
