/**
 * A service with two tenants, the production settings and the recommended plugins, on the fake clock.
 * It counts each call of the broker and the stores, and notes each value that has crossed tenants.
 *
 * @module
 */

import { BabelQueue, type BabelQueueEvent, memory, MemoryStore, NonRetriableError } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { gdpr } from "@bq/core/gdpr";
import { type ClaimingStore, idempotent, InMemoryStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import { planRetryJobs } from "@bq/core/operations";
import { otel } from "@bq/core/otel";
import { mapProvider } from "@bq/core/schema";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import type { Delivery, Subscription, Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import type { StoredTimer } from "../../../features/companion/store/store.ts";
import { bytes, text } from "../../fixtures/bytes.ts";
import type { Traits } from "../traits/simulated_broker.ts";

export const WORK = "urn:babel:shop:work";
export const JOB = "urn:babel:shop:job";
export const SECOND = 1_000;
export const MINUTE = 60_000;

/** The start of a handler. */
export interface Run {
  readonly name: string;
  readonly attempt: number;
  readonly atMs: number;
}

const SCHEMAS = mapProvider({
  [WORK]: { type: "object", properties: { email: { type: "string", "x-gdpr-sensitive": true } } },
});

/** WebCrypto answers in real time, which the fake clock would outrun. */
const CIPHER = {
  encrypt: (clear: Uint8Array) => btoa(text(clear).padEnd(40)),
  decrypt: (sealed: string) => bytes(atob(sealed).trimEnd()),
};

const TRACER = {
  startSpan() {
    const traceId = crypto.randomUUID().replaceAll("-", "");
    const spanContext = () => ({ traceId, spanId: traceId.slice(16), traceFlags: 1 });
    return { spanContext, setAttribute() {}, recordException() {}, setStatus() {}, end() {} };
  },
};

export class Service {
  readonly clock: FakeClock = fakeClock(Date.UTC(2026, 0, 5));
  readonly tenant: AsyncLocalStorage<string> = new AsyncLocalStorage();
  readonly runs: Run[] = [];
  readonly aboveInfo: BabelQueueEvent[] = [];
  readonly crossed: string[] = [];
  readonly jobs: Map<BabelQueue, Jobs> = new Map();
  calls: Record<string, number> = {};
  /** The number of messages that went into the line of a fair queue. */
  moved = 0;
  #isBroken = false;
  readonly #traits: Traits;
  readonly #isFair: boolean;
  readonly #queues = new MemoryStore();
  readonly #timers = this.#counting("companion", new MemoryCompanionStore());
  readonly #marks = new Map<unknown, InMemoryStore>();
  readonly #deliveries = new Map<string, number>();

  constructor(traits: Traits, isFair: boolean = false) {
    this.#traits = traits;
    this.#isFair = isFair;
  }

  /** Makes one process of the service. */
  client(): BabelQueue {
    const { clock, tenant } = this;
    const bq = new BabelQueue(this.#transport(), {
      clock,
      companion: defineCompanion(this.#timers),
      deadLetter: true,
      maxAttempts: 8,
      retry: { baseMs: 2_000, multiplier: 2, maxMs: 30_000 },
      onUnknownUrn: "release",
      unknownUrnReleaseDelayMs: 30_000,
      handlerTimeoutMs: 25 * MINUTE,
      shutdownTimeoutMs: 25 * MINUTE,
      concurrency: this.#isFair ? { max: 10, key: ({ data }) => data.owner, fair: true } : 10,
      onEvent: (event) => void (event.level !== "info" && this.aboveInfo.push(event)),
    });
    bq.use({
      name: "tenant",
      publish: ({ headers }, next) => next({ headers: { ...headers, tenant: tenant.getStore()! } }),
      handle: (ctx, next) => tenant.run(ctx.headers.tenant!, next),
    });
    bq.use(otel({ tracer: TRACER }));
    bq.use(idempotent(this.#counting("idempotency", this.#marksOfTenant()), { clock }));
    bq.use(gdpr({ schemas: SCHEMAS, cipher: CIPHER }));
    bq.handle(WORK, (data, ctx) => this.work(data, ctx));
    const jobs = new Jobs(bq, { keepFailedMs: 7 * 86_400_000 });
    jobs.handle(JOB, async (data, ctx) => {
      if (this.#isBroken) throw new NonRetriableError("a bad release");
      ctx.progress("begun");
      await this.work(data, ctx);
      return this.tenant.getStore();
    });
    this.jobs.set(bq, jobs);
    return bq;
  }

  /** Lets a job of the present tenant fail on a running worker, and forgets the events of that. It takes no time. */
  async failedJob(bq: BabelQueue, name: string): Promise<void> {
    this.#isBroken = true;
    await this.jobs.get(bq)!.publish(JOB, this.data(name, 5), { messageId: name });
    await this.clock.advance(0);
    this.#isBroken = false;
    // Its retry has the same body, but is a new message for the broker.
    this.#deliveries.clear();
    assert.deepEqual(this.aboveInfo.splice(0).map(({ type }) => type), ["failed", "deadLettered"]);
  }

  /** Retries a job as an operator does, who is no tenant. */
  retry(bq: BabelQueue, id: string): Promise<void> {
    return this.tenant.run("operator", async () => {
      const plan = await planRetryJobs(bq, { id });
      assert.deepEqual(plan.warnings, []);
      assert.equal((await plan.apply()).done, 1);
    });
  }

  /** The payload of the present tenant. */
  data(name: string, workMs: number): object {
    const owner = this.tenant.getStore();
    return { name, workMs, owner, email: `owner@${owner}.example` };
  }

  async work(
    { name, workMs, email }: Record<string, unknown>,
    ctx: { attempt: number; maxAttempts?: number | undefined },
  ): Promise<void> {
    const { clock, tenant } = this;
    if (ctx.maxAttempts !== 8) throw new Error(`the limit of attempts is ${ctx.maxAttempts}`);
    this.runs.push({ name: String(name), attempt: ctx.attempt, atMs: clock.elapsed() });
    await clock.sleep(Number(workMs));
    if (email !== `owner@${tenant.getStore()}.example`) {
      this.crossed.push(`${name} of ${email} ran for ${tenant.getStore()}`);
    }
  }

  async close(): Promise<void> {
    let isClosed = false;
    const closing = Promise.all([...this.jobs.keys()].map((bq) => bq.close()))
      .finally(() => isClosed = true);
    while (!isClosed) await this.clock.advance(MINUTE);
    await closing;
  }

  /** Each tenant has a database of its own. A key that meets two of them has crossed. */
  #marksOfTenant(): ClaimingStore {
    const route = (method: keyof ClaimingStore) => (key: string, ...rest: unknown[]) => {
      const name = this.tenant.getStore();
      const store = this.#marks.get(name) ?? new InMemoryStore({ clock: this.clock });
      this.#marks.set(name, store);
      if (name === undefined || (this.#owners.get(key) ?? name) !== name) {
        this.crossed.push(`${method} of ${key} went to ${name}`);
      }
      this.#owners.set(key, name);
      return Reflect.apply(store[method], store, [key, ...rest]);
    };
    const methods = ["seen", "remember", "forget", "claim", "extend", "release"] as const;
    return Object.fromEntries(methods.map((one) => [one, route(one)])) as never;
  }
  readonly #owners = new Map<string, unknown>();

  /** Queues in memory, with the policy and the subscriptions of the real transport. */
  #transport(): Transport {
    const { policy, capabilities = memory().capabilities, subscription } = this.#traits;
    const inner = memory({ store: this.#queues, like: { policy, capabilities } as Transport });
    const subscribe: Transport["subscribe"] = async (queue, options) => {
      const source = await inner.subscribe(queue, options);
      const methods: Subscription = {
        maxConcurrentReceives: 1,
        ...subscription,
        receive: async (max, waitMs) => (await source.receive(max, waitMs)).map(this.#delivered),
        settle: (batch) =>
          source.settle(
            batch.map((one) =>
              one.settlement.kind === "leave" ? { ...one, settlement: { kind: "return" } } : one
            ),
          ),
        extend: (delivery) => source.extend!(delivery),
        close: (options) => source.close(options),
      };
      return this.#counting("broker", methods);
    };
    return this.#counting("broker", { ...inner, policy, subscribe });
  }

  /** Counts a delivery, where the broker does. */
  readonly #delivered = (delivery: Delivery): Delivery => {
    const { maxDeliveries } = this.#traits;
    if (maxDeliveries === undefined) return delivery;
    const floor = this.#deliveries.get(text(delivery.body)) ?? 0;
    this.#deliveries.set(text(delivery.body), floor + 1);
    return Object.assign(delivery, {
      counting: { floor },
      deliveriesLeft: maxDeliveries - 1 - floor,
    });
  };

  #countMoves(written: unknown): void {
    this.moved += (written as (StoredTimer | { timers: StoredTimer[] })[])
      .flatMap((one) => "timers" in one ? one.timers : one)
      .filter(({ queue }) => queue.startsWith("line ")).length;
  }

  #counting<T extends object>(part: string, target: T): T {
    return new Proxy(target, {
      get: (_, name) => {
        const member = Reflect.get(target, name);
        if (typeof member !== "function") return member;
        return (...given: unknown[]) => {
          const call = `${part}.${String(name)}`;
          this.calls[call] = (this.calls[call] ?? 0) + 1;
          if (call === "companion.put" || call === "companion.swap") this.#countMoves(given[0]);
          return Reflect.apply(member, target, given);
        };
      },
    });
  }
}
