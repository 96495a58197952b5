/**
 * The shared state of one _history_: a simulated run in virtual time, determined by a seed.
 * `features.ts` fills it in, `history.ts` plays it, and the classes in `rules/` check it. A `Work`
 * is one message id, a `DeliveryRecord` is one delivery of it, and a _feature_ is an option or a fault.
 *
 * @module
 */

import type { BabelQueueEvent, BabelQueueOptions } from "@bq/core";
import type { Settlement } from "@bq/core/transport";
import type { SharedCaps } from "../../../runtime/api/flow_options.ts";
import type { Priority } from "../../../runtime/api/queue_options.ts";
import { Chance } from "../chance.ts";
import { Log } from "../log.ts";
import { Time } from "../time.ts";
import { Broker, type DeliveryRecord } from "./broker.ts";
import { type BrokerKind, BROKERS, FAIR_BROKERS, TIERLESS_BROKERS } from "./brokers.ts";
import type { Client } from "./client.ts";
import {
  FIRST_ALL_SHARED_SEED,
  FIRST_CAPPED_SEED,
  FIRST_COMBINED_SEED,
  FIRST_FLEET_SEED,
  FIRST_PRIORITY_SEED,
  hasFairQueue,
  hasLongBacklogs,
  hasSharedCap,
  storeCanBook,
  usesDefaults,
} from "./seeds.ts";
import { Stores } from "./stores.ts";
import { type Tenant, Work } from "./work.ts";

export const QUEUE = "work";

/** The times drawn for publishes and faults lie between 0 and this value. */
export const HORIZON_MS = 10_000;

/** The lease of an idempotency claim, and the interval at which a duplicate checks it again. */
export const CLAIM_LEASE_MS = 12_000;
export const CLAIM_DEFER_MS = 1_000;

/** A rate limit. A keyed limit counts per tenant, and a shared limit counts in a store. */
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
  /** The options `concurrency.perKey` and `concurrency.lookAhead`. The key is the tenant. */
  perKey?: { readonly perKey: number; readonly lookAhead: number };
  /** The option `concurrency.shared` of new workers. The key is the tenant. */
  shared?: SharedCaps;
  /** The option `priority`. Without it, the only queue is `QUEUE`. */
  priority?: Priority;
  /** The chance that a new worker has the option `fair`. If above 0, the first worker has it. */
  fairShare?: number;
  /** The number of workers at the start. If absent, it is drawn at random. */
  fleetSize?: number;
  readonly limits: Limit[];
  batchSize: number;
  /** Whether the user's middleware runs outside or inside the `idempotent` plugin. */
  middleware?: "outside" | "inside";
  options: BabelQueueOptions;
}

/** A call of a handler, for one message or a batch. */
export interface HandlerCall {
  readonly tenants: ReadonlySet<Tenant>;
  readonly beganAtMs: number;
}

/** Checks an invariant. Its hooks are notified of what a user or a broker could observe. */
export interface Rule {
  delivered?(taken: DeliveryRecord): void;
  /** `settlement` is undefined if the subscription closed with the delivery unsettled. */
  settled?(taken: DeliveryRecord, settlement: Settlement | undefined): void;
  /** A delivery enters the state `running`. `metClaim`: it had waited for an idempotency claim. */
  runBegins?(taken: DeliveryRecord, metClaim: boolean): void;
  middlewareBegins?(taken: DeliveryRecord): void;
  /** The user's middleware has thrown after the handler returned. */
  commitFailed?(taken: DeliveryRecord): void;
  /** Called before `handlerBegins`, with the attempt number that the handler sees. */
  attemptBegins?(taken: DeliveryRecord, attempt: number): void;
  handlerBegins?(taken: DeliveryRecord): void;
  /** A call of a handler, for one message or a batch, has been added to `client.calls`. */
  callBegins?(client: Client, call: HandlerCall): void;
  /** That call has returned. It is not reported if the worker has exited. */
  callEnds?(call: HandlerCall): void;
  /** A running job reports new progress. */
  progressed?(taken: DeliveryRecord): void;
  handlerReturned?(taken: DeliveryRecord): void;
  /** A delivery is cut short by a kill, by a shutdown timeout, or by the broker taking it back. */
  cutOff?(taken: DeliveryRecord): void;
  event?(client: Client, event: BabelQueueEvent): void;
  /** A worker has exited. `wasCutOff` is true after a kill or a shutdown timeout. */
  workerExited?(client: Client, wasCutOff: boolean): void;
  /** A call to cancel the message has returned true. */
  cancelled?(work: Work): void;
  /** A worker calls the companion store. Reported only if the queue is fair. */
  companionCalled?(client: Client, method: string, args: readonly unknown[]): void;
  /** A call reported by `companionCalled` has taken effect in the store. */
  companionCallApplied?(
    client: Client,
    method: string,
    args: readonly unknown[],
    answer: unknown,
  ): void;
  /** The store of a shared rate limit has granted `count` starts. */
  granted?(count: number): void;
  /** The answer with such a grant is on its way. The whole call takes `roundTripMs`. */
  grantAnswered?(count: number, roundTripMs: number): void;
  /** A periodic check, called twice per virtual second. */
  checkPeriodically?(): void;
  /** A final check, called once the queue has drained and the workers have stopped. */
  checkAtEnd?(): void | Promise<void>;
}

/** A period of virtual time. `untilMs` is exclusive. */
export interface Period {
  readonly fromMs: number;
  readonly untilMs: number;
}

export class World {
  readonly chance: Chance;
  readonly time: Time;
  readonly log: Log;
  readonly isFair: boolean;
  /** True if the history has several workers on a fair queue, and more than two tenants. */
  readonly isFleet: boolean;
  /** True if the clients leave `retry.baseMs` unset, and `deadLetter` too unless they drop. */
  readonly usesDefaults: boolean;
  /** The real broker that `broker` imitates. */
  readonly brokerKind: BrokerKind;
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
  /** The client that publishes and cancels. No fault affects it. */
  producer!: Client;
  /**
   * The faults of the external service that handlers call. Handlers wait while it is `slow`, throw
   * a `PartnerError` while it is `failing`, and throw a `DependencyError` while it is `down`.
   */
  readonly partner: { slow?: Period; failing?: Period; down?: Period } = {};
  /** When each tenant's pause after a 429 ends. */
  readonly keyPausedUntilMs: Record<Tenant, number> = { big: 0, small: 0 };
  /** The number of actions scheduled with `plan` that have not finished. */
  pendingActions = 0;
  /** Until this time, a fault or the backoff after it may keep any message from starting. */
  excusedUntilMs = 0;
  /** The total time for which killed workers have kept permits of shared caps. */
  deadPermitsMs = 0;

  constructor(seed: number, isTraced: boolean) {
    const chance = this.chance = new Chance(seed);
    this.time = new Time(chance, Infinity); // Each step runs until no microtask is left.
    this.log = new Log(this.time, isTraced);
    this.isFair = hasFairQueue(seed);
    this.isFleet = seed >= FIRST_FLEET_SEED && seed < FIRST_CAPPED_SEED;
    if (hasSharedCap(seed)) this.features.add("shared cap");
    if (seed >= FIRST_PRIORITY_SEED) this.features.add("several queues");
    if (seed >= FIRST_COMBINED_SEED) this.features.add("all limits");
    if (seed >= FIRST_ALL_SHARED_SEED) this.features.add("all shared");
    if (storeCanBook(seed)) this.features.add("booking");
    if (hasLongBacklogs(seed)) this.features.add("steady load");
    this.usesDefaults = usesDefaults(seed);
    const brokers = this.usesDefaults ? [...BROKERS, ...TIERLESS_BROKERS] : BROKERS;
    this.brokerKind = chance.pick(this.isFair ? FAIR_BROKERS : brokers);
    this.broker = new Broker(this);
    this.stores = new Stores(this);
    this.settings = {
      concurrency: chance.pick([1, 2, 4, 4, 10]),
      limits: [],
      batchSize: 1,
      options: {
        maxAttempts: chance.pick([2, 3, 5]),
        retry: {
          ...(!this.usesDefaults && { baseMs: chance.pick([0, 1_000]) }),
          maxLocalDelayMs: chance.pick([1_000, 30_000]),
        },
        pollTimeoutMs: chance.pick([1_000, 5_000]),
        shutdownTimeoutMs: chance.pick([5_000, 30_000]),
      },
    };
  }

  has(feature: string): boolean {
    return this.features.has(feature);
  }

  addWork(tenant: Tenant, publishAtMs: number, durationMs: number): Work {
    const work = new Work(this.works.length, tenant, QUEUE, publishAtMs, durationMs);
    this.works.push(work);
    this.tenants.add(tenant);
    return work;
  }

  /** Schedules an action. The history continues at least until the action has finished. */
  plan(afterMs: number, action: () => unknown): void {
    this.pendingActions++;
    this.time.schedule(afterMs, async () => {
      await action();
      this.pendingActions--;
    });
  }

  /** Draws a period that begins within `HORIZON_MS`, and has one of the given lengths. */
  drawPeriod(lengthsMs: readonly number[]): Period {
    const fromMs = this.drawTimeMs();
    return { fromMs, untilMs: fromMs + this.chance.pick(lengthsMs) };
  }

  /** Draws a time within `HORIZON_MS`. It favors early times, while the first burst is running. */
  drawTimeMs(): number {
    return this.chance.between(0, this.chance.pick([100, 2_000, HORIZON_MS]));
  }

  /** Returns true if the current time is within the period. */
  isDuring(period: Period | undefined): boolean {
    return period !== undefined && period.fromMs <= this.time.nowMs &&
      this.time.nowMs < period.untilMs;
  }

  /** Tells the rules that a fault may keep any message from starting until `untilMs`. */
  excuseWaitsUntil(untilMs: number): void {
    this.excusedUntilMs = Math.max(this.excusedUntilMs, untilMs);
  }

  /** Reports a rule's first violation. The history continues, so that one bug hides no other. */
  reportViolation(rule: string, detail: string): void {
    if (!this.log.seen.has(`broken ${rule}`)) this.log.violation(rule, detail);
    this.log.seen.add(`broken ${rule}`);
  }

  notifyRules(notify: (rule: Rule) => void): void {
    this.rules.forEach(notify);
  }
}
