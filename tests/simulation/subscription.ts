/**
 * The subscription of `SimTransport`. It injects random faults into the worker's calls, and keeps
 * the records that `Rules` and `audit.ts` check. A _step_ is one event in virtual time.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import type {
  Delivery,
  SettleEntry,
  SettleResult,
  SignalOptions,
  SubscribeOptions,
  Subscription,
} from "../../transports/kit/transport.ts";
import type { Owner } from "./broker.ts";
import { deliver } from "./deliver.ts";
import type { Delivered } from "./delivered.ts";
import { Receive } from "./receive.ts";
import { extend, settle } from "./settling.ts";
import type { SimTransport } from "./transport.ts";
import type { Host } from "./simulated_broker.ts";

/** The worker must wait at least this long after a failed receive. */
const MIN_BACKOFF_MS = 50;

/** The sender of one call's pushed messages. Each call has its own, which identifies its worker. */
export interface Sender {
  /** True for Lambda, which has a backoff of its own, and false for a webhook. */
  readonly isLambda: boolean;
}

/** Delivers the messages of one queue over one connection. */
export class SimSubscription implements Subscription, Owner {
  readonly maxConcurrentReceives: number;
  readonly extend?: (delivery: Delivery) => Promise<number | null>;
  readonly runsAlone = (delivery: Delivery): Promise<void> =>
    Promise.resolve(void (this.find(delivery)!.isAnnounced = true));
  readonly resize?: (window: number) => void;
  readonly cumulative: boolean | undefined;
  readonly lookAhead: number | undefined;
  /** Identifies the worker if it handles pushed (webhook) messages. Otherwise undefined. */
  readonly pushed: Sender | undefined;
  readonly host: Host;
  readonly transport: SimTransport;
  readonly queue: string;
  readonly options: SubscribeOptions;
  /** Every delivery passed to the worker so far, in order, including the settled ones. */
  readonly delivered: Delivered[] = [];
  readonly receives: Set<Receive> = new Set(); // Only the pending ones.
  readonly bornAtMs: number;
  /** When the worker that owns this subscription finished running. `Infinity` until then. */
  endedAtMs: number = Infinity;
  closed: boolean = false;
  /** True from when `subscribe` resolves until the worker calls `close`, as it must. */
  needsClose: boolean = false;
  /** When the backoff after a failed receive expires, or -1 if there is none. */
  backoffUntilMs: number = -1;
  /** The step in which the receive that started the backoff failed. */
  failedInStep: number = -1;

  constructor(
    host: Host,
    transport: SimTransport,
    queue: string,
    options: SubscribeOptions,
    pushed: Sender | undefined,
  ) {
    const flowPlan = host.flow && host.simulated.plan.flow;
    this.cumulative = flowPlan?.cumulative;
    this.lookAhead = flowPlan?.lookAhead;
    this.pushed = pushed;
    this.host = host;
    this.transport = transport;
    this.queue = queue;
    this.options = options;
    this.bornAtMs = host.simulated.time.nowMs;
    const { broker } = host.simulated.plan;
    this.maxConcurrentReceives = broker.maxConcurrentReceives;
    if (broker.resizes) this.resize = (window) => transport.rules.resize(this, window);
    if (broker.extend) this.extend = (delivery) => extend(this, this.find(delivery)!);
  }

  /** All subscriptions of the same worker, which may subscribe again after a pause. */
  get workerSubscriptions(): SimSubscription[] {
    return this.transport.subscriptions.filter(({ queue, pushed, endedAtMs }) =>
      queue === this.queue && pushed === this.pushed && endedAtMs === this.endedAtMs
    );
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { faults } = this.host.simulated;
    this.transport.rules.receive(this, max, waitMs);
    if (faults.strikes("receive throws")) {
      this.receiveFailed();
      throw new ConnectionError("no channel to receive on");
    }
    return new Promise((resolve, reject) => {
      this.receives.add(new Receive(this, max, waitMs, { resolve, reject }));
    });
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    if (batch.some(({ delivery }) => this.find(delivery) === undefined)) {
      this.transport.rules.reportViolation(
        "a delivery is settled on its own subscription",
        this.queue,
      );
    }
    const results = settle(this, batch);
    for (const { delivery, settlement } of batch) {
      if (settlement.kind === "return") this.#revokeLaterInUnit(this.find(delivery)!);
    }
    return results;
  }

  close(options: SignalOptions = {}): Promise<void> {
    // This bypasses `rules.called`, which forbids calls after the client has closed. A subscribe
    // may resolve after that point, and the worker must still close the subscription.
    this.host.simulated.log.step(this.host.name, "calls subscription.close");
    this.needsClose = false;
    const { nowMs } = this.host.simulated.time;
    // Ignore `surplus` deliveries, which exceeded a receive's `max` or may have missed its timeout.
    const active = this.delivered.find((record) => !record.surplus && record.isActive(nowMs));
    if (active) {
      this.transport.rules.reportViolation("no close with an active delivery", String(active));
    }
    if (this.host.simulated.faults.strikes("subscription close throws")) {
      throw new Error("no channel");
    }
    return this.#closeAsync(options);
  }

  async #closeAsync(options: SignalOptions): Promise<void> {
    const { faults, chance } = this.host.simulated;
    const willReject = faults.strikes("subscription close rejects");
    if (faults.strikes("subscription close hangs")) {
      await new Promise<void>((resolve) => {
        // Half of the hangs ignore the abort signal.
        if (chance.hits(0.5)) return;
        options.signal?.addEventListener("abort", () => resolve(), { once: true });
      });
    }
    this.end(new ConnectionError("the subscription is closed"));
    if (willReject) throw new Error("the broker did not confirm the close");
  }

  /** Records a receive's result. From now on, the worker is responsible for these deliveries. */
  deliver(batch: readonly Delivered[], { max, givenUp }: Receive): readonly Delivery[] {
    const { log, time } = this.host.simulated;
    const deliveries = batch.map((delivered) => delivered.delivery);
    for (const [i, delivered] of batch.entries()) {
      delivered.surplus = givenUp || i >= max;
      delivered.deliveredInStep = time.steps;
      delivered.deliveredAtMs = time.nowMs;
      delivered.arrival = ++this.transport.arrivals;
      // Convert the lease's expiry from the process's wall clock to virtual time.
      delivered.leaseEndMs = (delivered.delivery.leaseUntilMs ?? Infinity) - this.host.wallMs +
        time.nowMs;
      delivered.lease.startCountdown(delivered.leaseEndMs);
      delivered.arrivedAfterRun = time.nowMs >= this.endedAtMs;
      this.delivered.push(delivered);
    }
    const labels = deliveries.map((delivery) => String(this.find(delivery)));
    log.step(this.host.name, `receive gives [${labels.join(", ")}]`);
    return deliveries;
  }

  /** Starts the backoff that the worker must observe, unless one is already in progress. */
  receiveFailed(): void {
    const { nowMs, steps } = this.host.simulated.time;
    if (nowMs < this.backoffUntilMs) return;
    this.failedInStep = steps;
    this.backoffUntilMs = nowMs + MIN_BACKOFF_MS;
  }

  leaseEnds(delivery: Delivery): void {
    const delivered = this.find(delivery);
    if (delivered && this.endedAtMs === Infinity) this.transport.rules.leaseEnds(delivered);
  }

  /** Makes the worker lose a random unfinished delivery, as if its lock had been revoked. */
  loseOne(): void {
    const unfinished = this.delivered.filter((delivered) => !delivered.done && !delivered.lost);
    if (unfinished.length === 0) return;
    const { chance } = this.host.simulated;
    const delivered = chance.hits(0.5) ? unfinished.at(-1)! : chance.pick(unfinished);
    const { broker } = this.host.simulated;
    if (broker.isLeasedTo(delivered.item, delivered.delivery)) {
      broker.requeueInPlace(delivered.item);
    }
    this.#reportLost(delivered, new Error("the lock is gone"));
  }

  /** Handles a broken connection. Without leases, the broker requeues everything immediately. */
  dropped(error: Error): void {
    const { broker, chance } = this.host.simulated;
    for (const receive of [...this.receives]) receive.cut(error);
    const hasLeases = broker.plan.leaseMs !== null;
    if (!hasLeases) broker.requeueAllHeldBy(this);
    // A lease outlives the connection, so half of the time the worker keeps its deliveries.
    if (hasLeases && chance.hits(0.5)) return;
    for (const delivered of this.delivered) if (!delivered.done) this.#reportLost(delivered, error);
  }

  /** Closes the subscription at the broker, because the worker closed it or the process died. */
  end(error: Error): void {
    if (this.closed) return;
    this.closed = true;
    for (const receive of [...this.receives]) receive.end(error);
    if (this.host.simulated.plan.broker.leaseMs === null) {
      this.host.simulated.broker.requeueAllHeldBy(this);
    }
  }

  /** Takes up to `max` messages from the broker. The worker gets them later, through `deliver`. */
  take(max: number): Delivered[] {
    const { broker } = this.host.simulated;
    const batch: Delivered[] = [];
    while (batch.length < max) {
      const item = broker.take(this.queue, this);
      if (item === undefined) break;
      const delivered = deliver(this.host, item);
      this.transport.rules.taken(delivered);
      batch.push(delivered);
    }
    return batch;
  }

  find(delivery: Delivery): Delivered | undefined {
    return this.delivered.find((delivered) => delivered.delivery === delivery);
  }

  /** Revokes the unsettled deliveries that follow a requeued one in its ordering unit. */
  #revokeLaterInUnit({ delivery: { orderingUnit }, arrival }: Delivered): void {
    if (orderingUnit === undefined) return;
    const { broker } = this.host.simulated;
    for (const later of this.delivered.toReversed()) {
      if (later.arrival <= arrival) break;
      if (later.delivery.orderingUnit !== orderingUnit || later.settles.length > 0) continue;
      if (broker.isLeasedTo(later.item, later.delivery)) broker.requeueInPlace(later.item);
      this.#reportLost(later, new Error("its unit is delivered again"));
    }
  }

  #reportLost(delivered: Delivered, error: Error): void {
    if (delivered.lost) return;
    delivered.lost = true;
    delivered.done = true;
    if (!this.host.alive) return;
    this.host.simulated.log.step(this.host.name, `lost(${delivered})`);
    this.options.lost(delivered.delivery, error);
  }
}
