/**
 * A multi-tenant service for `healthy_day_test.ts`, with production settings and the recommended
 * plugins, on a fake clock.
 *
 * It counts every call to the broker and the stores. It also records each _tenant leak_: a payload
 * or an idempotency key that is used in the context of the wrong tenant.
 *
 * @module
 */

import {
  BabelQueue,
  type BabelQueueEvent,
  type BabelQueueOptions,
  memory,
  MemoryStore,
  NonRetriableError,
} from "@bq/core";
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
import type { RateLimitStore } from "@bq/core/rate-limit";
import { bookOf, withBook } from "../../../runtime/api/booking.ts";
import type { StoredTimer } from "../../../features/companion/store/store.ts";
import { bytes, text } from "../../fixtures/bytes.ts";
import type { Traits } from "../traits/simulated_broker.ts";

export const WORK = "urn:babel:shop:work";
export const JOB = "urn:babel:shop:job";
export const SECOND = 1_000;
export const MINUTE = 60_000;

export type Variant = "plain" | "fair" | "shared" | "priority" | "costs";

/** The options that limit the workers. The service's load reaches none of these limits. */
const LIMITS: Record<Variant, BabelQueueOptions> = {
  plain: { concurrency: 10 },
  priority: { concurrency: 10 },
  fair: { concurrency: { max: 10, key: ({ data }) => data.owner, fair: true } },
  costs: {
    concurrency: 10,
    rateLimit: { max: 100_000, perMs: SECOND, shared: true, cost: () => 100 },
  },
  shared: {
    concurrency: {
      max: 10,
      key: ({ data }) => data.owner,
      fair: false,
      shared: { max: 20, perKey: 10 },
    },
    rateLimit: { max: 100, perMs: SECOND, shared: true },
    // A worker shifts its reads of the caps by a random time, which can change their number.
    random: () => 0,
  },
};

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

/** The broker, stores and measurements that all instances of the service share. */
export class Service {
  readonly clock: FakeClock = fakeClock(Date.UTC(2026, 0, 5));
  readonly tenant: AsyncLocalStorage<string> = new AsyncLocalStorage();
  readonly runs: Run[] = [];
  readonly eventsAboveInfo: BabelQueueEvent[] = [];
  readonly tenantLeaks: string[] = [];
  readonly jobs: Map<BabelQueue, Jobs> = new Map();
  /** Call counts by component and method, such as `broker.publish`. A test may reset them. */
  calls: Record<string, number> = {};
  /** The number of messages that were moved to the fair backlog. */
  movedToBacklog = 0;
  #shouldJobsFail = false;
  readonly #traits: Traits;
  readonly #variant: Variant;
  readonly #queues = new MemoryStore();
  readonly #timers = this.#countCalls("companion", new MemoryCompanionStore());
  readonly #idempotencyStores = new Map<unknown, InMemoryStore>();
  readonly #tenantByKey = new Map<string, unknown>();
  readonly #deliveryCounts = new Map<string, number>();

  constructor(traits: Traits, variant: Variant = "plain") {
    this.#traits = traits;
    this.#variant = variant;
  }

  /** Creates the client of one instance of the service. */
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
      ...LIMITS[this.#variant],
      onEvent: (event) => {
        if (event.level !== "info") this.eventsAboveInfo.push(event);
      },
    });
    bq.use({
      name: "tenant",
      publish: ({ headers }, next) => next({ headers: { ...headers, tenant: tenant.getStore()! } }),
      handle: (ctx, next) => tenant.run(ctx.headers.tenant!, next),
    });
    bq.use(otel({ tracer: TRACER }));
    bq.use(idempotent(this.#countCalls("idempotency", this.#createIdempotencyRouter()), { clock }));
    bq.use(gdpr({ schemas: SCHEMAS, cipher: CIPHER }));
    bq.handle(WORK, (data, ctx) => this.work(data, ctx));
    const jobs = new Jobs(bq);
    jobs.handle(JOB, async (data, ctx) => {
      if (this.#shouldJobsFail) throw new NonRetriableError("a bad release");
      ctx.progress("begun");
      await this.work(data, ctx);
      return this.tenant.getStore();
    });
    this.jobs.set(bq, jobs);
    return bq;
  }

  /** Starts an instance's worker. With `priority`, an idle queue is ahead of the service's own. */
  async run(bq: BabelQueue): Promise<void> {
    if (this.#variant !== "priority") return void bq.run();
    void bq.run({ priority: ["urgent", "default"] });
    // The worker first has to learn that the higher queue is empty.
    await this.clock.advance(100);
  }

  /** Makes a job of the current tenant fail, and discards its events. Needs a running worker. */
  async publishFailingJob(bq: BabelQueue, name: string): Promise<void> {
    this.#shouldJobsFail = true;
    await this.jobs.get(bq)!.publish(JOB, this.data(name, 5), { messageId: name });
    await this.clock.advance(0);
    this.#shouldJobsFail = false;
    // The job's retry has the same body, but is a new message for the broker.
    this.#deliveryCounts.clear();
    assert.deepEqual(this.eventsAboveInfo.splice(0).map(({ type }) => type), [
      "failed",
      "deadLettered",
    ]);
  }

  /** Retries a job as an operator would, outside the context of the job's tenant. */
  retry(bq: BabelQueue, id: string): Promise<void> {
    return this.tenant.run("operator", async () => {
      const plan = await planRetryJobs(bq, { id });
      assert.deepEqual(plan.warnings, []);
      assert.equal((await plan.apply()).done, 1);
    });
  }

  /** Returns a payload for the current tenant, whose handler takes `workMs`. */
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
      this.tenantLeaks.push(`${name} of ${email} ran for ${tenant.getStore()}`);
    }
  }

  async close(): Promise<void> {
    let isClosed = false;
    const closing = Promise.all([...this.jobs.keys()].map((bq) => bq.close()))
      .finally(() => isClosed = true);
    while (!isClosed) await this.clock.advance(MINUTE);
    await closing;
  }

  /** Routes each call to the current tenant's store. A key that reaches two stores is a leak. */
  #createIdempotencyRouter(): ClaimingStore {
    const route = (method: keyof ClaimingStore) => (key: string, ...rest: unknown[]) => {
      const name = this.tenant.getStore();
      const store = this.#idempotencyStores.get(name) ?? new InMemoryStore({ clock: this.clock });
      this.#idempotencyStores.set(name, store);
      if (name === undefined || (this.#tenantByKey.get(key) ?? name) !== name) {
        this.tenantLeaks.push(`${method} of ${key} went to ${name}`);
      }
      this.#tenantByKey.set(key, name);
      return Reflect.apply(store[method], store, [key, ...rest]);
    };
    const methods = ["seen", "remember", "forget", "claim", "extend", "release"] as const;
    return Object.fromEntries(methods.map((method) => [method, route(method)])) as never;
  }

  /** Creates a memory transport with the policy and subscription settings of the real transport. */
  #transport(): Transport {
    const { policy, capabilities = memory().capabilities, subscription } = this.#traits;
    const inner = memory({ store: this.#queues, like: { policy, capabilities } as Transport });
    const subscribe: Transport["subscribe"] = async (queue, options) => {
      const source = await inner.subscribe(queue, options);
      const methods: Subscription = {
        maxConcurrentReceives: 1,
        ...subscription,
        receive: async (max, waitMs) =>
          (await source.receive(max, waitMs)).map(this.#addDeliveryCount),
        settle: (batch) =>
          source.settle(
            batch.map((entry) =>
              entry.settlement.kind === "leave"
                ? { ...entry, settlement: { kind: "return" } }
                : entry
            ),
          ),
        extend: (delivery) => source.extend!(delivery),
        close: (options) => source.close(options),
      };
      return this.#countCalls("broker", methods);
    };
    return this.#countCalls("broker", { ...inner, policy, subscribe });
  }

  /** Adds the delivery count to a delivery, if the broker has a delivery limit. */
  readonly #addDeliveryCount = (delivery: Delivery): Delivery => {
    const { maxDeliveries } = this.#traits;
    if (maxDeliveries === undefined) return delivery;
    const floor = this.#deliveryCounts.get(text(delivery.body)) ?? 0;
    this.#deliveryCounts.set(text(delivery.body), floor + 1);
    return Object.assign(delivery, {
      counting: { floor },
      deliveriesLeft: maxDeliveries - 1 - floor,
    });
  };

  /** Counts the writes to the fair backlog, which is stored as timers of a queue named `line …`. */
  #countMoves(written: unknown): void {
    this.movedToBacklog += (written as (StoredTimer | { timers: StoredTimer[] })[])
      .flatMap((entry) => "timers" in entry ? entry.timers : entry)
      .filter(({ queue }) => queue.startsWith("line ")).length;
  }

  /** Counts the calls of a built-in rate limit store, and keeps its ability to book. */
  #countRateCalls(store: RateLimitStore): RateLimitStore {
    const { take, pause, book } = this.#countCalls("rates", { ...store, book: bookOf(store)! });
    return { take: withBook(take, book), pause: pause! };
  }

  /** Wraps `target` so that its method calls are counted in `calls`. */
  #countCalls<T extends object>(component: string, target: T): T {
    return new Proxy(target, {
      get: (_, name) => {
        const member = Reflect.get(target, name);
        if (typeof member !== "function") return member;
        return (...args: unknown[]) => {
          if (name === "rateLimits") {
            return this.#countRateCalls(Reflect.apply(member, target, args));
          }
          const call = `${isAboutCaps(args[0]) ? "caps" : component}.${String(name)}`;
          this.calls[call] = (this.calls[call] ?? 0) + 1;
          if (call === "companion.put" || call === "companion.swap") this.#countMoves(args[0]);
          return Reflect.apply(member, target, args);
        };
      },
    });
  }
}

/** Returns true if the first argument of a companion call names the records of shared caps. */
function isAboutCaps(argument: unknown): boolean {
  const [first] = [argument].flat();
  const name: unknown = Object(first).timers?.[0]?.id ?? Object(first).id ?? first;
  return typeof name === "string" && /^(cap|limits) /.test(name);
}
