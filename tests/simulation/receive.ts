/**
 * The broker's side of a simulated receive.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import { MAX_TWINS, stored } from "./broker.ts";
import type { Delivered } from "./delivered.ts";
import { LATE_MS } from "./line.ts";
import type { SimSubscription } from "./subscription.ts";
import type { Entry } from "./time.ts";

/** The worker's timeout for a receive, beyond its wait, in milliseconds. */
const TIMEOUT_MS = 30_000;

/** The callbacks that answer a receive. */
export interface Answer {
  resolve(deliveries: readonly Delivery[]): void;
  reject(error: Error): void;
}

/** One call of `receive`, from its way to the broker until its answer. */
export class Receive {
  readonly max: number;
  readonly waitMs: number;
  readonly issuedAtMs: number;
  readonly #issuedInStep: number;
  readonly #subscription: SimSubscription;
  readonly #answer: Answer;
  readonly #stopWaiting: (() => void)[] = [];
  readonly #hangs: boolean;
  readonly #lateMs: number;
  readonly #deaf: boolean;
  #taken: Delivered[] = [];
  #next: Entry | null = null;
  #over = false;

  constructor(subscription: SimSubscription, max: number, waitMs: number, answer: Answer) {
    this.#subscription = subscription;
    this.max = max;
    this.waitMs = waitMs;
    this.#answer = answer;
    const { time, faults, chance } = subscription.host.simulated;
    this.issuedAtMs = time.nowMs;
    this.#issuedInStep = time.steps;
    this.#hangs = faults.strikes("receive hangs");
    this.#lateMs = faults.strikes("receive late") ? chance.pick(LATE_MS) : 0;
    this.#deaf = (this.#hangs || this.#lateMs > 0) && chance.hits(0.5);
    this.#after(subscription.transport.line.wayMs, () => this.#arrive());
  }

  /** True if the worker may have given it up: it waited long enough for the answer. */
  get givenUp(): boolean {
    return this.ageMs >= TIMEOUT_MS;
  }

  /** The time that it has taken beyond its wait. */
  get ageMs(): number {
    return this.#subscription.host.simulated.time.nowMs - this.issuedAtMs - this.waitMs;
  }

  /** The connection broke under it. */
  cut(error: Error): void {
    if (!this.#deaf) this.#reject(error);
  }

  /** Ends with the subscription and returns the undelivered messages. */
  end(error: Error): void {
    for (const stop of this.#stopWaiting.splice(0)) stop();
    if (this.#deaf) return;
    const { broker, chance } = this.#subscription.host.simulated;
    for (const { item, delivery } of this.#taken) {
      if (broker.isLeasedTo(item, delivery)) broker.giveBack(item);
    }
    this.#taken = [];
    if (chance.hits(0.5)) this.#finish(() => this.#answer.reject(error));
    else this.#finish(() => this.#answer.resolve([]));
  }

  #arrive(): void {
    const { host, transport, options } = this.#subscription;
    const { faults } = host.simulated;
    if (this.#hangs) return;
    if (faults.strikes("receive fatal")) {
      return this.#fail(new ConnectionError("the credentials are gone", { fatal: true }));
    }
    if (faults.strikes("receive rejects")) return this.#fail(new ConnectionError("try again"));
    if (!transport.line.up) return this.#fail(new ConnectionError("the connection is down"));
    if (this.#subscription.closed || options.receiving.aborted) return this.#give();
    if (this.#take()) return;
    const { time, broker } = host.simulated;
    const end = (): void => this.#give();
    options.receiving.addEventListener("abort", end, { once: true });
    const timer = time.at(this.waitMs, end);
    const wait = (): void => {
      const off = broker.onReady(() => {
        if (!this.#take()) wait();
      });
      this.#stopWaiting[0] = off;
    };
    this.#stopWaiting.push(
      () => {},
      () => time.cancel(timer),
      () => options.receiving.removeEventListener("abort", end),
    );
    wait();
  }

  #take(): boolean {
    const { chance, faults, broker, plan } = this.#subscription.host.simulated;
    // Brokers often give less than they have.
    const wanted = chance.hits(0.3) ? chance.between(1, this.max) : this.max;
    const more = faults.strikes("receive gives more") ? chance.between(1, 3) : 0;
    this.#taken = this.#subscription.take(wanted + more);
    if (this.#taken.length === 0) return false;
    const { item } = chance.pick(this.#taken);
    if (item.message.twins < MAX_TWINS && faults.strikes("message doubled")) {
      item.message.twins++;
      const { message, queue, body, headers, gated, header, beside, counted } = item;
      const more = {
        counted,
        headers,
        gated,
        ...(header === undefined ? {} : { header }),
        ...(beside === undefined ? {} : { beside }),
      };
      const twin = stored(message, queue, body, more);
      if (plan.broker.counting === "floor") twin.delivered = item.delivered;
      broker.put(twin, chance.pick([0, 5, 500]));
    }
    this.#give();
    return true;
  }

  #give(): void {
    for (const stop of this.#stopWaiting.splice(0)) stop();
    const subscription = this.#subscription;
    this.#after(subscription.transport.line.wayMs + this.#lateMs, () => {
      this.#finish(() => this.#answer.resolve(subscription.deliver(this.#taken, this)));
      // One read from the socket can contain a delivery and its loss.
      const { faults } = subscription.host.simulated;
      if (this.#taken.length > 0 && faults.strikes("lock lost")) subscription.loseOne();
    });
  }

  #fail(error: Error): void {
    this.#after(this.#subscription.transport.line.wayMs + this.#lateMs, () => this.#reject(error));
  }

  #reject(error: Error): void {
    this.#finish(() => {
      if (!this.givenUp) {
        this.#subscription.receiveFailed();
        if (error instanceof ConnectionError && error.fatal) {
          this.#subscription.host.fatal(this.#issuedInStep, this.#subscription.pushed);
        }
      }
      this.#answer.reject(error);
    });
  }

  #finish(answer: () => void): void {
    if (this.#over) return;
    this.#over = true;
    for (const stop of this.#stopWaiting.splice(0)) stop();
    const { host, receives } = this.#subscription;
    if (this.#next) host.simulated.time.cancel(this.#next);
    receives.delete(this);
    if (host.alive) answer();
  }

  #after(ms: number, run: () => void): void {
    this.#next = this.#subscription.host.simulated.time.at(ms, run);
  }
}
