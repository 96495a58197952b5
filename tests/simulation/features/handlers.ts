/**
 * The application code of a simulated worker: handlers, a middleware and an `onFinalFailure` hook.
 * They wait, fail or crash as each message's `Work` prescribes, and report to the rules. The
 * _partner_ is the external service that they pretend to call. A `DeliveryRecord` is one delivery.
 *
 * @module
 */

import { DependencyError, type HandlerContext, RateLimitError } from "@bq/core";
import { idempotent } from "@bq/core/idempotency";
import type { JobContext } from "@bq/core/jobs";
import type { DeliveryRecord } from "./broker.ts";
import type { Client } from "./client.ts";
import { crash } from "./fair.ts";
import { urnOf, type Work } from "./work.ts";
import { CLAIM_DEFER_MS, CLAIM_LEASE_MS, type World } from "./world.ts";

const HOOK_DURATION_MS = 50;
/** How often a long job of the big tenant reports progress. */
const PROGRESS_INTERVAL_MS = 4_000;

/** A failure of the partner. Only this error opens the circuit breaker. */
export class PartnerError extends Error {}

export function addHandlers(world: World, client: Client): void {
  const { bq, jobs, clock } = client;
  const { middleware, batchSize } = world.settings;
  const userCode = new UserCode(world, client);
  const userMiddleware = (ctx: HandlerContext, next: () => Promise<void>): Promise<void> =>
    userCode.middleware(ctx, next);
  if (middleware === "outside") bq.use(userMiddleware);
  if (world.has("idempotent")) {
    bq.use(idempotent(world.stores.claimsOf(client), {
      clock,
      leaseMs: CLAIM_LEASE_MS,
      deferMs: CLAIM_DEFER_MS,
      onStoreError(): void {},
    }));
  }
  if (middleware === "inside") bq.use(userMiddleware);
  const options = world.has("onFinalFailure") ? { onFinalFailure: () => userCode.hook() } : {};
  for (const kind of ["plain", "tick"] as const) {
    bq.handle(urnOf(kind), (_, ctx) => userCode.handle(ctx), options);
  }
  for (const kind of ["job", "parent"] as const) {
    // The rules expect every parent's handler to run, whatever has become of its parts.
    const jobOptions = { ...options, allowFailedParts: kind === "parent" };
    jobs?.handle(urnOf(kind), (_, ctx) => userCode.job(ctx), jobOptions);
  }
  if (batchSize === 1) return;
  bq.handleBatch(
    urnOf("batch"),
    (items, { signal }) => userCode.run(items, signal),
    { ...options, maxSize: batchSize },
  );
}

/** One message in a handler call. For a single message, `fail` throws. */
interface CallItem {
  readonly ctx: HandlerContext;
  fail(error: unknown): void;
}

class UserCode {
  readonly #world: World;
  readonly #client: Client;

  constructor(world: World, client: Client) {
    this.#world = world;
    this.#client = client;
  }

  /** Acts like a transaction around the handler, whose commit may fail afterwards. */
  async middleware(ctx: HandlerContext, next: () => Promise<void>): Promise<void> {
    const taken = this.#client.held.get(ctx.headers);
    if (taken) this.#world.notifyRules((rule) => rule.middlewareBegins?.(taken));
    await next();
    if (taken === undefined || taken.work.failedCommits === 0) return;
    taken.work.failedCommits--;
    taken.work.hasFailedCommit = true;
    this.#world.notifyRules((rule) => rule.commitFailed?.(taken));
    throw new Error("the commit failed");
  }

  async hook(): Promise<void> {
    this.#world.log.seen.add("hook");
    this.#client.busy++;
    await this.#client.clock.sleep(HOOK_DURATION_MS);
    this.#client.busy--;
  }

  handle(ctx: HandlerContext): Promise<void> {
    const fail = (error: unknown): never => {
      throw error;
    };
    return this.run([{ ctx, fail }], ctx.signal);
  }

  async job(ctx: JobContext): Promise<number> {
    const { n, tenant, durationMs } = this.#world.byId.get(ctx.messageId)!;
    if (this.#world.has("progress")) {
      ctx.progress({ attempt: ctx.attempt });
      if (tenant === "big" && durationMs > PROGRESS_INTERVAL_MS) {
        void this.#keepReportingProgress(ctx);
      }
    }
    await this.handle(ctx);
    return n;
  }

  async #keepReportingProgress(ctx: JobContext): Promise<void> {
    const taken = this.#client.held.get(ctx.headers);
    for (let step = 1;; step++) {
      await this.#client.clock.sleep(PROGRESS_INTERVAL_MS, ctx.signal);
      if (!taken?.isRunning || ctx.signal.aborted) return;
      ctx.progress({ attempt: ctx.attempt, step });
      this.#world.notifyRules((rule) => rule.progressed?.(taken));
    }
  }

  /** Runs one handler call, for a message or a batch. Throws early if the signal aborts. */
  async run(items: readonly CallItem[], signal: AbortSignal): Promise<void> {
    const world = this.#world;
    const client = this.#client;
    const { log, time, partner } = world;
    const heldItems = items.flatMap(({ ctx, fail }) => {
      const taken = client.held.get(ctx.headers);
      return taken ? [{ taken, fail, ctx }] : [];
    });
    for (const { taken, ctx } of heldItems) {
      if (log.traced) log.step(client.name, `begins ${taken.work}`);
      if (ctx.maxAttempts !== world.settings.options.maxAttempts) {
        world.reportViolation("a handler knows its limit of attempts", String(taken.work));
      }
      world.notifyRules((rule) => rule.attemptBegins?.(taken, ctx.attempt));
      world.notifyRules((rule) => rule.handlerBegins?.(taken));
      setRunning(taken, true);
    }
    const tenants = new Set(heldItems.map(({ taken }) => taken.work.tenant));
    const call = { tenants, beganAtMs: time.nowMs };
    client.calls.add(call);
    world.notifyRules((rule) => rule.callBegins?.(client, call));
    if (heldItems.some(({ taken }) => taken.work.crashesWorker)) {
      crash(world, client);
      // The process is dead, so the handler never finishes.
      await new Promise(() => {});
    }
    const partnerWaitMs = world.isDuring(partner.slow) ? partner.slow!.untilMs - time.nowMs : 0;
    const remainingHangsMs = heldItems.map(({ taken }) => taken.work.hangsUntilMs - time.nowMs);
    const sleepMs = Math.max(
      partnerWaitMs,
      ...remainingHangsMs,
      ...heldItems.map(({ taken }) => taken.work.durationMs),
    );
    client.busy++;
    if (sleepMs > 0) await client.clock.sleep(sleepMs, signal);
    client.busy--;
    for (const { taken } of heldItems) setRunning(taken, false);
    const overrunMs = Math.max(0, ...heldItems.map(({ taken }) => taken.work.overrunMs));
    if (signal.aborted && overrunMs > 0) {
      log.seen.add("handler outlives its abort");
      client.busy++;
      await client.clock.sleep(overrunMs);
      client.busy--;
    }
    if (client.calls.delete(call)) world.notifyRules((rule) => rule.callEnds?.(call));
    signal.throwIfAborted();
    for (const { taken, fail } of heldItems) {
      const error = this.#takeNextError(taken.work);
      if (log.traced) log.step(client.name, `ends ${taken.work}: ${error?.message ?? "well"}`);
      if (error) fail(error);
      else {
        taken.work.hasReturned = true;
        world.notifyRules((rule) => rule.handlerReturned?.(taken));
      }
    }
  }

  /** Returns this run's error, if any. Uses up one of the work's planned 429s or failures. */
  #takeNextError(work: Work): Error | undefined {
    const world = this.#world;
    if (world.isDuring(world.partner.down)) return new DependencyError("the database is down");
    if (world.isDuring(world.partner.failing)) return new PartnerError("the partner is down");
    if (work.tooManyRequests && work.tooManyRequests.times-- > 0) {
      const { forMs, keyOnly } = work.tooManyRequests;
      // Record the pause now. Other workers may learn of it through the store, without an event.
      if (keyOnly) world.keyPausedUntilMs[work.tenant] = world.time.nowMs + forMs;
      else world.excuseWaitsUntil(world.time.nowMs + forMs);
      return new RateLimitError(forMs, { keyOnly });
    }
    return work.failures-- > 0 ? new Error("the handler failed") : undefined;
  }
}

function setRunning(taken: DeliveryRecord, isRunning: boolean): void {
  taken.isRunning = isRunning;
  taken.work.running += isRunning ? 1 : -1;
}
