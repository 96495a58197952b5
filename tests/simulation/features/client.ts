/**
 * One process of the feature simulation: a real `BabelQueue` on the simulated broker and stores.
 * The simulation can pause, stop or kill it. It reports its events to the rules with `world.notifyRules`.
 *
 * A worker is _cut off_ if it is killed, or if its shutdown times out.
 *
 * @module
 */

import { BabelQueue, type BabelQueueEvent, type BabelQueueOptions } from "@bq/core";
import { defineCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { describeEvent } from "../../../runtime/api/events.ts";
import type { SharedCaps } from "../../../runtime/api/flow_options.ts";
import { planShutdown } from "../../../runtime/worker/shutdown.ts";
import { ProcessClock } from "../time.ts";
import { type DeliveryRecord, LEASE_MS } from "./broker.ts";
import { addHandlers } from "./handlers.ts";
import { transportOf } from "./transport.ts";
import { type HandlerCall, QUEUE, type World } from "./world.ts";

/** The time after which a killed worker's claims in the stores have expired. */
const CLAIMS_EXPIRE_MS = 35_000;

/** The time within which a dead worker's permits of shared caps are in use again: its lease, and 5 s. */
const PERMITS_EXPIRE_MS = 95_000;
/** The time after an outage in which a worker's last call for its permits may still have failed. */
const RETRY_MS = 6_000;

export class Client {
  readonly name: string;
  readonly clock: ProcessClock;
  /** The time that the broker takes to respond. */
  readonly latencyMs: number;
  readonly bq: BabelQueue;
  readonly jobs: Jobs | undefined;
  /** True if the client sets `concurrency.fair`, so that tenants share its handlers evenly. */
  readonly isFair: boolean;
  /** The unsettled deliveries, keyed by their `headers` object. */
  readonly held: Map<object, DeliveryRecord> = new Map();
  /** Its option `concurrency.shared`. */
  readonly shared: SharedCaps | undefined;
  /** The handler calls in progress, even if they were aborted. */
  readonly calls: Set<HandlerCall> = new Set();
  /** The number of handler and hook calls in progress. */
  busy = 0;
  /** False once the process has been killed or has finished stopping. */
  isAlive = true;
  isPaused = false;
  isStopping = false;
  stoppedAtMs: number = Infinity;
  /** True once it has warned that a fair backlog is full. Stays true, as no event follows that. */
  hasWarnedOfFullBacklog = false;
  readonly #world: World;
  readonly #gatedQueues: Set<string> = new Set();
  /** The deliveries that were unsettled when `stop` was called. */
  #unsettledAtStop: DeliveryRecord[] = [];
  /** The shutdown deadline for handlers. `Infinity` until `stop` is called. */
  #handlerDeadlineMs = Infinity;
  #wasCutOff = false;
  readonly #exited: PromiseWithResolvers<void> = Promise.withResolvers();

  constructor(world: World, name: string, createTransport: typeof transportOf = transportOf) {
    const { chance, time, stores, settings } = this.#world = world;
    this.name = name;
    this.clock = new ProcessClock(time, 0, () => 0); // No clock offset, and no timer lag.
    this.latencyMs = chance.pick([1, 1, 5]);
    const { fairShare = 0 } = settings;
    // `fairShare` is the probability that a client is fair. If it is above 0, the first worker is.
    this.isFair = fairShare > 0 && (world.workers.length === 0 || chance.hits(fairShare));
    this.shared = settings.shared;
    this.bq = new BabelQueue(createTransport(world, this), {
      ...settings.options,
      ...this.#buildFlowOptions(),
      ...(world.has("companion") && { companion: defineCompanion(stores.companionOf(this)) }),
      queue: QUEUE,
      ...((world.has("drops") || !world.usesDefaults) && { deadLetter: !world.has("drops") }),
      clock: this.clock,
      random: () => chance.next(),
      onEvent: (event) => this.#onEvent(event),
    });
    this.jobs = world.has("jobs") ? new Jobs(this.bq) : undefined;
  }

  /** Creates a client and starts its worker. */
  static start(world: World): void {
    const worker = new Client(world, `worker${world.workers.length + 1}`);
    world.workers.push(worker);
    world.log.step(worker.name, worker.isFair ? "starts, fair" : "starts");
    addHandlers(world, worker);
    const { priority } = world.settings;
    void worker.bq.run(priority && { priority });
  }

  get isWorking(): boolean {
    return this.isAlive && !this.isStopping;
  }

  /** True between a queue's events `paused` and `resumed`, as after a 429 or an open breaker. */
  get isGated(): boolean {
    return this.#gatedQueues.size > 0;
  }

  get isPastDeadline(): boolean {
    return this.#world.time.nowMs >= this.#handlerDeadlineMs;
  }

  pause(): void {
    this.#world.log.step(this.name, "is paused");
    this.isPaused = true;
    this.bq.pause();
  }

  resume(): void {
    if (!this.isWorking) return;
    this.isPaused = false;
    this.bq.resume();
  }

  async stop(): Promise<void> {
    this.#world.log.step(this.name, "is stopped");
    this.isStopping = true;
    this.#unsettledAtStop = [...this.held.values()];
    const { time, settings: { options } } = this.#world;
    this.#handlerDeadlineMs = planShutdown(time.nowMs, options.shutdownTimeoutMs!).handlersUntilMs;
    this.stoppedAtMs = time.nowMs;
    // The process may be killed while it closes, and then `close` never resolves.
    await Promise.race([this.bq.close(), this.#exited.promise]);
    if (this.isAlive) this.#exit();
  }

  kill(): void {
    this.#world.log.step(this.name, "is killed");
    for (const { item, isAlone } of this.held.values()) {
      item.crashes++;
      if (isAlone) item.crashesAlone++;
    }
    this.#recordCutOff();
    if (this.shared) {
      this.#world.excuseWaitsUntil(this.#world.time.nowMs + PERMITS_EXPIRE_MS);
      this.#world.deadPermitsMs += PERMITS_EXPIRE_MS;
    }
    this.#exit();
  }

  #exit(): void {
    const { broker } = this.#world;
    this.isAlive = false;
    this.clock.freeze();
    for (const taken of this.held.values()) if (taken.isRunning) taken.work.running--;
    this.held.clear();
    // A handler that outlives the shutdown keeps its permits, which then have to expire. So do those
    // that an outage keeps the worker from returning.
    const { stores, time: { nowMs } } = this.#world;
    const wasInOutage = stores.outages.some(({ store, client = this, fromMs, untilMs }) =>
      store === "companion" && client === this && fromMs <= nowMs &&
      this.stoppedAtMs < untilMs + RETRY_MS
    );
    if (this.shared && (this.calls.size > 0 || wasInOutage)) {
      this.#world.excuseWaitsUntil(this.#world.time.nowMs + PERMITS_EXPIRE_MS);
    }
    this.calls.clear();
    for (const consumer of broker.consumers) {
      if (consumer.client === this) broker.release(consumer, LEASE_MS);
    }
    this.#world.notifyRules((rule) => rule.workerExited?.(this, this.#wasCutOff));
    this.#exited.resolve();
  }

  /** Tells the rules that this worker's messages may now be delayed or duplicated. */
  #recordCutOff(): void {
    const world = this.#world;
    this.#wasCutOff = true;
    world.excuseWaitsUntil(world.time.nowMs + CLAIMS_EXPIRE_MS);
    for (const taken of [...this.#unsettledAtStop, ...this.held.values()]) {
      // A _twin_ is a duplicate. The worker may already have stored a copy as a timer, or an
      // idempotency claim or record.
      taken.work.mayHaveDuplicate = true;
      world.notifyRules((rule) => rule.cutOff?.(taken));
    }
  }

  #buildFlowOptions(): BabelQueueOptions {
    const { concurrency: max, perKey, limits } = this.#world.settings;
    const key = ({ data }: { readonly data: Record<string, unknown> }): unknown => data.tenant;
    const store = this.#world.stores.limitsOf(this);
    const { shared } = this;
    const byKey = (perKey || this.isFair) && { key, ...perKey, fair: this.isFair };
    return {
      concurrency: byKey || shared ? { max, ...byKey, ...(shared && { shared }) } : max,
      rateLimit: limits.map(({ isKeyed, isShared, ...limit }) => ({
        ...limit,
        ...(isKeyed && { key }),
        ...(isShared && { store }),
      })),
    };
  }

  #onEvent(event: BabelQueueEvent): void {
    if (!this.isAlive) return;
    const { log, byId } = this.#world;
    log.seen.add(`event ${event.type}`);
    const work = "messageId" in event ? byId.get(event.messageId) : undefined;
    if (log.traced) {
      const { queue: _queue, urn: _urn, messageId: _id, ...eventDetails } = event as Record<
        string,
        unknown
      >;
      log.step(this.name, `${describeEvent(eventDetails as BabelQueueEvent)} ${work ?? ""}`);
    }
    if (work && (event.type === "handled" || event.type === "tickSkipped")) work.isHandled = true;
    if (event.type === "paused") this.#gatedQueues.add(event.queue);
    if (event.type === "resumed") this.#gatedQueues.delete(event.queue);
    this.hasWarnedOfFullBacklog ||= event.type === "warning" && event.code === "fairQueueFull";
    if (event.type === "shutdownTimedOut") this.#recordCutOff();
    if (work && (event.type === "failed" || event.type === "unknown_urn")) {
      const { maxAttempts, onUnknownUrn } = this.#world.settings.options;
      work.hasFailedForGood ||= event.attempt >= maxAttempts! ||
        (work.isUnknown && onUnknownUrn !== "fail");
    }
    const mayDrop = this.#world.has("drops") || work?.isUnknown;
    if (
      event.type === "poison" || (event.type === "unknown_urn" && !work?.isUnknown) ||
      (event.type === "dropped" && !mayDrop)
    ) {
      this.#world.reportViolation("every message is understood and kept", describeEvent(event));
    }
    this.#world.notifyRules((rule) => rule.event?.(this, event));
  }
}
