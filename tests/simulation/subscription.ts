/**
 * The subscription of the simulated transport.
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

/** Minimum backoff after a failure, in milliseconds. */
const MIN_BACK_OFF_MS = 50;

/** One queue's deliveries on one connection. */
export class SimSubscription implements Subscription, Owner {
  readonly maxConcurrentReceives: number;
  readonly extend?: (delivery: Delivery) => Promise<number | null>;
  readonly runsAlone = (delivery: Delivery): Promise<void> =>
    Promise.resolve(void (this.find(delivery)!.isAnnounced = true));
  readonly resize?: (window: number) => void;
  readonly cumulative: boolean | undefined;
  readonly lookAhead: number | undefined;
  readonly pushed: object | undefined;
  readonly host: Host;
  readonly transport: SimTransport;
  readonly queue: string;
  readonly options: SubscribeOptions;
  readonly delivered: Delivered[] = [];
  readonly receives: Set<Receive> = new Set();
  readonly bornAtMs: number;
  /** When the run ended that it belongs to. */
  endedAtMs: number = Infinity;
  closed: boolean = false;
  /** True from the answer to `subscribe` until the call of `close`. */
  owed: boolean = false;
  /** Until then the worker backs off from a failure in `failedInStep`. */
  quietUntilMs: number = -1;
  failedInStep: number = -1;

  constructor(
    host: Host,
    transport: SimTransport,
    queue: string,
    options: SubscribeOptions,
    pushed: object | undefined,
  ) {
    const flow = host.flow && host.simulated.plan.flow;
    this.cumulative = flow?.cumulative;
    this.lookAhead = flow?.lookAhead;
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

  /** The subscriptions that its worker has made, one after each pause. */
  get ofItsWorker(): SimSubscription[] {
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
      this.transport.rules.broken("a delivery is settled on its own subscription", this.queue);
    }
    const answers = settle(this, batch);
    for (const { delivery, settlement } of batch) {
      if (settlement.kind === "return") this.#rewind(this.find(delivery)!);
    }
    return answers;
  }

  close(options: SignalOptions = {}): Promise<void> {
    // A subscription that comes after the end is closed after the end.
    this.host.simulated.log.step(this.host.name, "calls subscription.close");
    this.owed = false;
    const { nowMs } = this.host.simulated.time;
    const active = this.delivered.find((one) => !one.surplus && one.isActive(nowMs));
    if (active) this.transport.rules.broken("no close with an active delivery", String(active));
    if (this.host.simulated.faults.strikes("subscription close throws")) {
      throw new Error("no channel");
    }
    return this.#close(options);
  }

  async #close(options: SignalOptions): Promise<void> {
    const { faults, chance } = this.host.simulated;
    const rejects = faults.strikes("subscription close rejects");
    if (faults.strikes("subscription close hangs")) {
      await new Promise<void>((resolve) => {
        if (chance.hits(0.5)) return;
        options.signal?.addEventListener("abort", () => resolve(), { once: true });
      });
    }
    this.end(new ConnectionError("the subscription is closed"));
    if (rejects) throw new Error("the broker did not confirm the close");
  }

  /** Hands deliveries to the worker; from here on it answers for them. */
  deliver(batch: readonly Delivered[], { max, givenUp }: Receive): readonly Delivery[] {
    const { log, time } = this.host.simulated;
    const deliveries = batch.map((delivered) => delivered.delivery);
    for (const [i, delivered] of batch.entries()) {
      delivered.surplus = givenUp || i >= max;
      delivered.deliveredInStep = time.steps;
      delivered.deliveredAtMs = time.nowMs;
      delivered.arrival = ++this.transport.arrivals;
      delivered.untilMs = (delivered.delivery.leaseUntilMs ?? Infinity) - this.host.wallMs +
        time.nowMs;
      delivered.lease.known(delivered.untilMs);
      delivered.late = time.nowMs >= this.endedAtMs;
      this.delivered.push(delivered);
    }
    const what = deliveries.map((delivery) => String(this.find(delivery)));
    log.step(this.host.name, `receive gives [${what.join(", ")}]`);
    return deliveries;
  }

  /** A receive failed: the worker has to leave the broker alone for a moment. */
  receiveFailed(): void {
    const { nowMs, steps } = this.host.simulated.time;
    if (nowMs < this.quietUntilMs) return;
    this.failedInStep = steps;
    this.quietUntilMs = nowMs + MIN_BACK_OFF_MS;
  }

  leaseEnds(delivery: Delivery): void {
    const delivered = this.find(delivery);
    if (delivered && this.endedAtMs === Infinity) this.transport.rules.leaseEnds(delivered);
  }

  /** The broker takes one message from the worker. */
  loseOne(): void {
    const open = this.delivered.filter((delivered) => !delivered.done && !delivered.lost);
    if (open.length === 0) return;
    const { chance } = this.host.simulated;
    const delivered = chance.hits(0.5) ? open.at(-1)! : chance.pick(open);
    const { broker } = this.host.simulated;
    if (broker.isLeasedTo(delivered.item, delivered.delivery)) broker.giveBack(delivered.item);
    this.#lose(delivered, new Error("the lock is gone"));
  }

  /** The connection broke. */
  dropped(error: Error): void {
    const { broker, chance } = this.host.simulated;
    for (const receive of [...this.receives]) receive.cut(error);
    const leased = broker.plan.leaseMs !== null;
    if (!leased) broker.giveBackOf(this);
    if (leased && chance.hits(0.5)) return;
    for (const delivered of this.delivered) if (!delivered.done) this.#lose(delivered, error);
  }

  /** The end, orderly or not. */
  end(error: Error): void {
    if (this.closed) return;
    this.closed = true;
    for (const receive of [...this.receives]) receive.end(error);
    if (this.host.simulated.plan.broker.leaseMs === null) {
      this.host.simulated.broker.giveBackOf(this);
    }
  }

  /** Takes up to `max` messages from the broker, not yet delivered. */
  take(max: number): Delivered[] {
    const { broker } = this.host.simulated;
    const taken: Delivered[] = [];
    while (taken.length < max) {
      const item = broker.take(this.queue, this);
      if (item === undefined) break;
      const delivered = deliver(this.host, item);
      this.transport.rules.taken(delivered);
      taken.push(delivered);
    }
    return taken;
  }

  find(delivery: Delivery): Delivered | undefined {
    return this.delivered.find((delivered) => delivered.delivery === delivery);
  }

  /** A delivery goes back to its place, and takes the later ones of its ordering unit with it. */
  #rewind({ delivery: { orderingUnit }, arrival }: Delivered): void {
    if (orderingUnit === undefined) return;
    const { broker } = this.host.simulated;
    for (const later of this.delivered.toReversed()) {
      if (later.arrival <= arrival) break;
      if (later.delivery.orderingUnit !== orderingUnit || later.settles.length > 0) continue;
      if (broker.isLeasedTo(later.item, later.delivery)) broker.giveBack(later.item);
      this.#lose(later, new Error("its unit is delivered again"));
    }
  }

  #lose(delivered: Delivered, error: Error): void {
    if (delivered.lost) return;
    delivered.lost = true;
    delivered.done = true;
    if (!this.host.alive) return;
    this.host.simulated.log.step(this.host.name, `lost(${delivered})`);
    this.options.lost(delivered.delivery, error);
  }
}
