/**
 * A fake transport whose responses a test can script, including faults that the memory transport
 * never has. Without a script, every call succeeds.
 *
 * It delivers only what the test passes to `put()` or `hand()`. Published and retried messages are
 * recorded, but not delivered.
 *
 * @module
 */

import {
  type Capabilities,
  type Delivery,
  type Outgoing,
  type PublishOutcome,
  settleEach,
  type Settlement,
  type SettlementPolicy,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
} from "@bq/core/transport";
import { memory } from "@bq/core";
import { bytes } from "../fixtures/bytes.ts";
import { DEFAULT_BODY } from "../fixtures/client.ts";

/** Overrides for the transport's calls. A hook that returns `undefined` keeps the default. */
export interface Script {
  open?(context: TransportContext, signal: AbortSignal | undefined): Promise<void> | undefined;
  publish?(
    queue: string,
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> | undefined;
  subscribe?(queue: string): Promise<void> | undefined;
  receive?(queue: string, max: number): Promise<readonly Delivery[]> | undefined;
  settle?(delivery: Delivery, settlement: Settlement): Promise<"settled" | "expired"> | undefined;
  extend?(delivery: Delivery): Promise<number | null> | undefined;
  endSubscription?(queue: string, signal: AbortSignal | undefined): Promise<void> | undefined;
  close?(signal: AbortSignal | undefined): Promise<void> | undefined;
}

/** The options of the scripted transport. */
export interface ScriptedOptions {
  readonly capabilities?: Partial<Capabilities>;
  readonly policy?: Partial<SettlementPolicy>;
  readonly maxConcurrentReceives?: number;
  readonly lookAhead?: number;
  readonly cumulative?: boolean;
  /** The lease of each delivery that `put()` creates. By default, deliveries have no lease. */
  readonly leaseMs?: number;
  /** Set to false for subscriptions that have no `extend()`. */
  readonly extends?: boolean;
}

/** Returns a promise that never settles. */
export function hangForever<T>(): Promise<T> {
  return new Promise(() => {});
}

/** A transport that follows a {@linkcode Script}, and records the calls that it receives. */
export class ScriptedTransport implements Transport {
  readonly name: string = "scripted";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  script: Script;
  opens = 0;
  readonly published: { readonly queue: string; readonly messages: readonly Outgoing[] }[] = [];
  readonly receives: { readonly queue: string; readonly max: number; readonly waitMs: number }[] =
    [];
  readonly settled: { readonly delivery: Delivery; readonly settlement: Settlement }[] = [];
  readonly extended: Delivery[] = [];
  readonly subscriptions: SubscribeOptions[] = [];
  /** The subscribe, unsubscribe and close calls, in order, for shutdown tests. */
  readonly log: string[] = [];
  context: TransportContext | undefined;
  readonly #options: ScriptedOptions;
  readonly #waiting: Map<string, Delivery[]> = new Map();
  readonly #wake: Map<string, () => void> = new Map();

  constructor(script: Script = {}, options: ScriptedOptions = {}) {
    const base = memory();
    this.script = script;
    this.#options = options;
    this.capabilities = { ...base.capabilities, ...options.capabilities };
    // This transport never redelivers a message by itself.
    this.policy = { ...base.policy, returnsInPlace: false, ...options.policy };
  }

  /** Creates a delivery and enqueues it. If `leaseMs` is set, the transport must be open. */
  put(queue: string, body: string = DEFAULT_BODY, extra: Partial<Delivery> = {}): Delivery {
    const { leaseMs } = this.#options;
    const delivery: Delivery = {
      queue,
      body: bytes(body),
      headers: Object.freeze(Object.create(null)),
      counting: {},
      ...(leaseMs === undefined ? {} : { leaseUntilMs: this.context!.clock.now() + leaseMs }),
      ...extra,
    };
    this.hand(delivery);
    return delivery;
  }

  /** Enqueues an existing delivery, such as a redelivery, and wakes a waiting receive. */
  hand(delivery: Delivery): void {
    const waiting = this.#waiting.get(delivery.queue) ?? [];
    this.#waiting.set(delivery.queue, waiting);
    waiting.push(delivery);
    this.#wake.get(delivery.queue)?.();
  }

  /** The kind of each settlement that was requested, in order. */
  get settlements(): string[] {
    return this.settled.map(({ settlement }) => settlement.kind);
  }

  async open(context: TransportContext, options?: SignalOptions): Promise<void> {
    this.opens++;
    this.context = context;
    await this.script.open?.(context, options?.signal);
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options?: SignalOptions,
  ): Promise<readonly PublishOutcome[]> {
    this.published.push({ queue, messages });
    return await (this.script.publish?.(queue, messages, options?.signal) ??
      messages.map(() => ({ status: "confirmed" as const })));
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    this.log.push(`subscribe ${queue}`);
    this.subscriptions.push(options);
    await this.script.subscribe?.(queue);
    return {
      maxConcurrentReceives: this.#options.maxConcurrentReceives ?? 1,
      lookAhead: this.#options.lookAhead,
      cumulative: this.#options.cumulative,
      receive: (max, waitMs) => {
        this.receives.push({ queue, max, waitMs });
        return this.script.receive?.(queue, max) ??
          this.#receive(queue, max, waitMs, options.receiving);
      },
      settle: (batch) =>
        settleEach(batch, (delivery, settlement) => {
          this.settled.push({ delivery, settlement });
          return this.script.settle?.(delivery, settlement) ?? Promise.resolve("settled");
        }),
      ...(this.#options.extends === false ? {} : { extend: (delivery) => this.#extend(delivery) }),
      close: async (closing) => {
        await this.script.endSubscription?.(queue, closing?.signal);
        this.log.push(`unsubscribe ${queue}`);
      },
    };
  }

  async close(options?: SignalOptions): Promise<void> {
    await this.script.close?.(options?.signal);
    this.log.push("close");
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #receive(
    queue: string,
    max: number,
    waitMs: number,
    receiving: AbortSignal,
  ): Promise<readonly Delivery[]> {
    const clock = this.context!.clock;
    if (!this.#waiting.get(queue)?.length && waitMs > 0 && !receiving.aborted) {
      const woken = new AbortController();
      const wake = (): void => woken.abort();
      this.#wake.set(queue, wake);
      receiving.addEventListener("abort", wake, { once: true });
      await clock.sleep(waitMs, woken.signal);
      receiving.removeEventListener("abort", wake);
    }
    return this.#waiting.get(queue)?.splice(0, receiving.aborted ? 0 : max) ?? [];
  }

  #extend(delivery: Delivery): Promise<number | null> {
    this.extended.push(delivery);
    const leaseMs = this.#options.leaseMs ?? 30_000;
    return this.script.extend?.(delivery) ??
      Promise.resolve(this.context!.clock.now() + leaseMs);
  }
}
