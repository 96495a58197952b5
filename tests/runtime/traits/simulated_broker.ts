/**
 * An in-memory broker with one queue, which records the worker's calls. Its _traits_ select which
 * real broker it imitates (see `brokers.ts`).
 *
 * @module
 */

import { memory } from "@bq/core";
import {
  type Capabilities,
  type Clock,
  type CompanionSupport,
  type Delivery,
  type Outgoing,
  type PublishOutcome,
  type QueueSize,
  settleEach,
  type Settlement,
  type SettlementPolicy,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
} from "@bq/core/transport";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope } from "../../fixtures/client.ts";

/** How a simulated broker behaves. */
export interface Traits {
  readonly policy: SettlementPolicy;
  readonly capabilities?: Capabilities;
  readonly forCompanion?: CompanionSupport;
  /** Fields of each subscription. They may be getters. */
  readonly subscription?: Partial<Subscription>;
  /** True for a broker that pushes, so that its subscriptions have `resize`. */
  readonly pushes?: boolean;
  /** The delivery limit. If set, deliveries report their count and `deliveriesLeft`. */
  readonly maxDeliveries?: number;
  /** How long received messages take to reach the worker. */
  readonly receiveMs?: number;
  /** How long a settle takes to be applied and answered. */
  readonly settleMs?: number;
  /** Returns the error with which a settle fails, or undefined to accept it. */
  refusal?(settlement: Settlement): Error | undefined;
}

/** A message for `put`: fields for its deliveries, and its number of `earlier` deliveries. */
export type Given = Partial<Delivery> & { readonly earlier?: number };

interface Message {
  /** Its position among all messages that were put. A default body has it as `data.n`. */
  readonly n: number;
  readonly fields: Partial<Delivery>;
  deliveries: number;
}

/** A settlement that the worker has sent. */
export interface Settled {
  readonly n: number;
  readonly settlement: Settlement;
  /** By `Clock.elapsed`. */
  readonly atMs: number;
}

/** Redelivers only after `return` and `leave`. A retry or release is only recorded. */
export class SimulatedBroker implements Transport {
  readonly name: string;
  readonly policy: SettlementPolicy;
  readonly capabilities: Capabilities;
  readonly forCompanion: CompanionSupport;
  /** The options of each subscription. */
  readonly subscriptions: SubscribeOptions[] = [];
  /** The `max` of each receive. */
  readonly asked: number[] = [];
  /** The message numbers that each non-empty receive returned. */
  readonly answers: number[][] = [];
  /** The argument of each `resize`. */
  readonly sizes: number[] = [];
  /** The messages for which the worker called `runsAlone`, as it does to isolate a suspect. */
  readonly alone: number[] = [];
  readonly settled: Settled[] = [];
  /** The largest number of unsettled deliveries so far. */
  mostUnsettled = 0;
  readonly #traits: Traits;
  readonly #ready: Message[] = [];
  readonly #unsettled: Map<Delivery, Message> = new Map();
  #nextNumber = 0;
  /** Aborted and replaced when a message becomes ready. */
  #arrival: AbortController = new AbortController();
  #clock!: Clock;

  constructor(traits: Traits) {
    this.#traits = traits;
    this.name = traits.policy.broker;
    this.policy = traits.policy;
    this.capabilities = traits.capabilities ?? memory().capabilities;
    this.forCompanion = traits.forCompanion ?? {};
  }

  /** The number of deliveries that the worker has not settled yet. */
  get unsettled(): number {
    return this.#unsettled.size;
  }

  /** The number of subscriptions that still receive. */
  get receiving(): number {
    return this.subscriptions.filter(({ receiving }) => !receiving.aborted).length;
  }

  /** The messages that were settled with `return` or `leave`. */
  get requeued(): number[] {
    return this.settled.filter(({ settlement }) => isRequeue(settlement)).map(({ n }) => n);
  }

  /** Adds the given messages to the queue, or that many default messages. */
  put(messages: number | readonly Given[]): void {
    const all = typeof messages === "number" ? Array<Given>(messages).fill({}) : messages;
    for (const { earlier = 0, ...fields } of all) {
      this.#enqueue({ n: this.#nextNumber++, fields, deliveries: earlier });
    }
  }

  /** Reports the delivery of a message as lost, and forgets the message. */
  lose(n: number): void {
    const [delivery] = [...this.#unsettled].find(([, message]) => message.n === n)!;
    this.#unsettled.delete(delivery);
    this.subscriptions.at(-1)!.lost(delivery, new Error("the lease has ended"));
  }

  open(context: TransportContext): Promise<void> {
    this.#clock = context.clock;
    return Promise.resolve();
  }

  publish(_queue: string, messages: readonly Outgoing[]): Promise<readonly PublishOutcome[]> {
    return Promise.resolve(messages.map(() => ({ status: "confirmed" })));
  }

  subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    this.subscriptions.push(options);
    const { subscription = {}, pushes } = this.#traits;
    // The messages that were settled with `leave`.
    const requeueOnClose: Message[] = [];
    const methods: Subscription = {
      maxConcurrentReceives: 1,
      ...(pushes && { resize: (size) => void this.sizes.push(size) }),
      runsAlone: (delivery) =>
        Promise.resolve(void this.alone.push(this.#unsettled.get(delivery)!.n)),
      receive: (max, waitMs) => this.#receive(queue, max, waitMs, options.receiving),
      settle: (batch) =>
        settleEach(
          batch,
          (delivery, settlement) => this.#settle(delivery, settlement, requeueOnClose),
        ),
      close: () => Promise.resolve(requeueOnClose.forEach((message) => this.#enqueue(message))),
    };
    return Promise.resolve(
      Object.defineProperties(methods, Object.getOwnPropertyDescriptors(subscription)),
    );
  }

  size(): Promise<QueueSize> {
    return Promise.resolve({ ready: this.#ready.length, delayed: 0, inFlight: this.unsettled });
  }

  close(): Promise<void> {
    return Promise.resolve();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #enqueue(message: Message): void {
    const laterIndex = this.policy.returnsInPlace
      ? this.#ready.findIndex(({ n }) => n > message.n)
      : -1;
    this.#ready.splice(laterIndex < 0 ? this.#ready.length : laterIndex, 0, message);
    const arrival = this.#arrival;
    this.#arrival = new AbortController();
    arrival.abort();
  }

  async #receive(
    queue: string,
    max: number,
    waitMs: number,
    receiving: AbortSignal,
  ): Promise<readonly Delivery[]> {
    this.asked.push(max);
    const clock = this.#clock;
    // With `pollsOutlast`, as on SQS, the worker cannot cancel a pending receive.
    const cancelled = this.policy.pollsOutlast ? new AbortController().signal : receiving;
    const untilMs = clock.elapsed() + waitMs;
    while (this.#ready.length === 0 && clock.elapsed() < untilMs && !cancelled.aborted) {
      await clock.sleep(
        untilMs - clock.elapsed(),
        AbortSignal.any([cancelled, this.#arrival.signal]),
      );
    }
    const messages = this.#ready.splice(0, cancelled.aborted ? 0 : max);
    if (messages.length === 0) return [];
    this.answers.push(messages.map(({ n }) => n));
    const deliveries = messages.map((message) => this.#deliver(queue, message));
    if (this.#traits.receiveMs) await clock.sleep(this.#traits.receiveMs);
    return deliveries;
  }

  #deliver(queue: string, message: Message): Delivery {
    const { maxDeliveries } = this.#traits;
    const floor = message.deliveries++;
    const delivery: Delivery = {
      queue,
      body: bytes(envelope({ data: `{"n":${message.n}}` })),
      headers: Object.create(null),
      ...(maxDeliveries === undefined
        ? { counting: {} }
        : { counting: { floor }, deliveriesLeft: maxDeliveries - 1 - floor }),
      ...message.fields,
    };
    this.#unsettled.set(delivery, message);
    this.mostUnsettled = Math.max(this.mostUnsettled, this.unsettled);
    return delivery;
  }

  async #settle(
    delivery: Delivery,
    settlement: Settlement,
    requeueOnClose: Message[],
  ): Promise<"settled"> {
    const refusal = this.#traits.refusal?.(settlement);
    if (refusal !== undefined) throw refusal;
    const message = this.#unsettled.get(delivery)!;
    this.#unsettled.delete(delivery);
    this.settled.push({ n: message.n, settlement, atMs: this.#clock.elapsed() });
    if (this.#traits.settleMs) await this.#clock.sleep(this.#traits.settleMs);
    if (settlement.kind === "return") this.#enqueue(message);
    if (settlement.kind === "leave") requeueOnClose.push(message);
    return "settled";
  }
}

function isRequeue({ kind }: Settlement): boolean {
  return kind === "return" || kind === "leave";
}
