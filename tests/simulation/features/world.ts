/**
 * The shared state of one history of features.
 *
 * @module
 */

import type { BabelQueueEvent, BabelQueueOptions } from "@bq/core";
import type { Settlement } from "@bq/core/transport";
import { Chance } from "../chance.ts";
import { Log } from "../log.ts";
import { Time } from "../time.ts";
import { Broker, type Taken } from "./broker.ts";
import { type BrokerKind, BROKERS, FAIR_BROKERS } from "./brokers.ts";
import type { Client } from "./client.ts";
import { FIRST_FAIR_SEED, FIRST_FLEET_SEED } from "./seeds.ts";
import { Stores } from "./stores.ts";
import { type Tenant, Work } from "./work.ts";

export const QUEUE = "work";

/** Messages are published and faults begin within so many milliseconds. */
export const HORIZON_MS = 10_000;

/** The lease of an idempotency claim, and the interval at which a duplicate asks again, in milliseconds. */
export const CLAIM_LEASE_MS = 12_000;
export const CLAIM_DEFER_MS = 1_000;

export interface Limit {
  readonly name: string;
  readonly max: number;
  readonly perMs: number;
  readonly isKeyed: boolean;
  isShared: boolean;
}

/** How the workers are set up. The features fill it in. */
export interface Settings {
  concurrency: number;
  perKey?: { readonly perKey: number; readonly lookAhead: number };
  /** The share of the new workers that have the option `fair`. The first one has it. */
  fairShare?: number;
  /** The number of workers at the start. Without it, the history draws one. */
  fleetSize?: number;
  readonly limits: Limit[];
  batchSize: number;
  /** The place of the user's middleware, beside `idempotent`. */
  middleware?: "outside" | "inside";
  options: BabelQueueOptions;
}

/** A rule hears what happens in a history, as a user or a broker could see it. */
export interface Rule {
  delivered?(taken: Taken): void;
  /** Without a settlement, its subscription has closed. */
  settled?(taken: Taken, settlement: Settlement | undefined): void;
  /** A delivery begins a run. After a wait for a claim, which `deferred` shows, `metClaim` is true. */
  runBegins?(taken: Taken, metClaim: boolean): void;
  /** The user's middleware begins. */
  middlewareBegins?(taken: Taken): void;
  /** It has failed by itself, after the handler. */
  commitFailed?(taken: Taken): void;
  /** Comes before `handlerBegins`, with the number that the handler sees. */
  attemptBegins?(taken: Taken, attempt: number): void;
  handlerBegins?(taken: Taken): void;
  /** A running job reports new progress. */
  progressed?(taken: Taken): void;
  handlerReturned?(taken: Taken): void;
  /** A delivery ends without its settle: by a kill, a stop past its deadline, or the broker's will. */
  cutOff?(taken: Taken): void;
  event?(client: Client, event: BabelQueueEvent): void;
  /** A worker is gone. It was cut off by a kill, or by the deadline of its stop. */
  ended?(client: Client, wasCutOff: boolean): void;
  /** `cancel` has returned true. */
  cancelled?(work: Work): void;
  /** A worker calls the companion. */
  called?(client: Client, method: string, args: readonly unknown[]): void;
  /** That call has had its effect. */
  stored?(client: Client, method: string, args: readonly unknown[], answer: unknown): void;
  /** A store has granted starts of a limit. */
  granted?(count: number): void;
  /** Called twice a second. */
  look?(): void;
  /** Called when the queue is empty for good. */
  end?(): void | Promise<void>;
}

/** A period of virtual time, in milliseconds. */
export interface Period {
  readonly fromMs: number;
  readonly untilMs: number;
}

/** Everything that one history has in common. */
export class World {
  readonly chance: Chance;
  readonly time: Time;
  readonly log: Log;
  readonly isFair: boolean;
  readonly isFleet: boolean;
  readonly kind: BrokerKind;
  readonly broker: Broker;
  readonly stores: Stores;
  readonly settings: Settings;
  /** The names of the features that the seed has drawn. */
  readonly features: Set<string> = new Set();
  readonly works: Work[] = [];
  readonly tenants: Set<Tenant> = new Set(["big", "small"]);
  readonly byId: Map<string, Work> = new Map();
  readonly workers: Client[] = [];
  readonly rules: Rule[] = [];
  /** The client that publishes and cancels. No fault reaches it. */
  producer!: Client;
  /** The periods in which every handler waits for its partner, throws, or reports its dependency as failed. */
  readonly partner: { slow?: Period; failing?: Period; down?: Period } = {};
  /** The end of each tenant's 429. */
  readonly keyPausedUntilMs: Record<Tenant, number> = { big: 0, small: 0 };
  /** The number of planned actions that have not ended. */
  planned = 0;
  /** Until then a fault, or the backoff after it, may keep any message from starting. */
  troubledUntilMs = 0;

  constructor(seed: number, traced: boolean) {
    const chance = this.chance = new Chance(seed);
    this.time = new Time(chance, Infinity);
    this.log = new Log(this.time, traced);
    this.isFair = seed >= FIRST_FAIR_SEED;
    this.isFleet = seed >= FIRST_FLEET_SEED;
    this.kind = chance.pick(this.isFair ? FAIR_BROKERS : BROKERS);
    this.broker = new Broker(this);
    this.stores = new Stores(this);
    this.settings = {
      concurrency: chance.pick([1, 2, 4, 4, 10]),
      limits: [],
      batchSize: 1,
      options: {
        maxAttempts: chance.pick([2, 3, 5]),
        retry: { baseMs: chance.pick([0, 1_000]), maxLocalDelayMs: chance.pick([1_000, 30_000]) },
        pollTimeoutMs: chance.pick([1_000, 5_000]),
        shutdownTimeoutMs: chance.pick([5_000, 30_000]),
      },
    };
  }

  has(feature: string): boolean {
    return this.features.has(feature);
  }

  addWork(tenant: Tenant, publishAtMs: number, durationMs: number): Work {
    const work = new Work(this.works.length, tenant, publishAtMs, durationMs);
    this.works.push(work);
    this.tenants.add(tenant);
    return work;
  }

  /** Plans an action. The history does not end before it has. */
  plan(afterMs: number, action: () => unknown): void {
    this.planned++;
    this.time.at(afterMs, async () => {
      await action();
      this.planned--;
    });
  }

  /** Draws a period that begins within the horizon. */
  period(lengthsMs: readonly number[]): Period {
    const fromMs = this.moment();
    return { fromMs, untilMs: fromMs + this.chance.pick(lengthsMs) };
  }

  /** Draws a time within the horizon, often an early one, when the first burst is at work. */
  moment(): number {
    return this.chance.between(0, this.chance.pick([100, 2_000, HORIZON_MS]));
  }

  isIn(period: Period | undefined): boolean {
    return period !== undefined && period.fromMs <= this.time.nowMs &&
      this.time.nowMs < period.untilMs;
  }

  troubled(untilMs: number): void {
    this.troubledUntilMs = Math.max(this.troubledUntilMs, untilMs);
  }

  /** Reports a broken rule, only the first time. The history goes on, so that one fault hides no other. */
  broken(rule: string, detail: string): void {
    if (!this.log.seen.has(`broken ${rule}`)) this.log.broken(rule, detail);
    this.log.seen.add(`broken ${rule}`);
  }

  tell(call: (rule: Rule) => void): void {
    this.rules.forEach(call);
  }
}
