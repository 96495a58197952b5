/**
 * The user code of a process in the flow-control simulation: a plugin, handlers and batch handlers.
 * They inject faults, and report each start and outcome to the checks.
 *
 * @module
 */

import { DeferError, DependencyError, NonRetriableError } from "../../../core/errors.ts";
import type { BatchItem } from "../../../runtime/api/batch_handler.ts";
import type { HandlerContext } from "../../../runtime/api/context.ts";
import { RateLimitError } from "../../../runtime/api/rate_limit_error.ts";
import type { HandlerCall } from "../delivered.ts";
import { act } from "../handler.ts";
import type { Process } from "../process.ts";
import { Outage } from "./pauses.ts";
import { checkCall } from "./rules.ts";

/**
 * Registers the handlers, and a plugin around them. The plugin sees each message separately, even
 * in a batch, so it records each run's start and end, and checks that it sees the right outcome.
 */
export class Handlers {
  readonly #process: Process;
  readonly #timeoutsMs: Map<string, number> = new Map();
  /** The outcome that the handler chose. A run without an entry must throw. */
  readonly #expectedOutcomes: WeakMap<HandlerCall, "returned" | "threw"> = new WeakMap();
  /** In its `serial` mode the plugin runs one message at a time. Resolves when the next may run. */
  #serialTail: Promise<unknown> = Promise.resolve();

  constructor(process: Process) {
    this.#process = process;
    process.client.use({ name: "simulated", handle: (ctx, next) => this.#trackRun(ctx, next) });
  }

  add(urn: string, timeoutMs: number): void {
    const { client, simulated: { plan }, transport: { rules } } = this.#process;
    const batch = plan.flow!.batches[urn];
    this.#timeoutsMs.set(urn, timeoutMs);
    if (batch === undefined) {
      client.handle(urn, (data, ctx) => this.#runHandler([{ data, ctx }]), { timeoutMs });
      return;
    }
    client.handleBatch(urn, (items) => {
      if (items.length > batch.maxSize || items.some(({ ctx }) => ctx.urn !== urn)) {
        rules.reportViolation(
          "a batch has up to maxSize of its URN",
          `${items.length} of ${batch.maxSize}`,
        );
      }
      return this.#runHandler(items);
    }, { timeoutMs, ...batch });
  }

  async #trackRun(ctx: HandlerContext, next: () => Promise<void>): Promise<void> {
    const { name, transport, simulated: { time, log, limits }, flow } = this.#process;
    const [subscription, delivered] = transport.find(ctx.headers);
    const timeoutMs = this.#timeoutsMs.get(ctx.urn)!;
    const call = transport.rules.handlerStarts(subscription, delivered, ctx.attempt, timeoutMs);
    const pauses = flow!.pausesOf(ctx.queue);
    pauses.checkStart(delivered);
    limits.starts(this.#process, delivered.item.message.serial);
    try {
      await this.#runPlugin(ctx, next);
      call.state = "returned";
    } catch (error) {
      call.state = "threw";
      call.isNonRetriable = error instanceof NonRetriableError;
      call.held = error instanceof DependencyError;
      call.deferred = error instanceof DeferError;
      call.met429 = error instanceof RateLimitError;
      if (call.met429 && !call.wasProbe) delivered.turnedAway++;
      pauses.threw(error);
      throw error;
    } finally {
      call.endedAtMs = time.nowMs;
      call.endedInStep = time.steps;
      log.step(name, `work on ${delivered} ${call.held ? "is held" : call.state}`);
      if (call.state !== (this.#expectedOutcomes.get(call) ?? "threw")) {
        transport.rules.reportViolation("an item ends as its handler says", String(delivered));
      }
    }
  }

  /** Calls `next` after the plugin's simulated delays, unless a fault makes the plugin throw. */
  async #runPlugin(ctx: HandlerContext, next: () => Promise<void>): Promise<void> {
    const { plan, faults, chance } = this.#process.simulated;
    const pluginMode = faults.healed ? "prompt" : plan.flow!.plugin;
    const finished = Promise.withResolvers<void>();
    try {
      if (pluginMode === "slow") await this.#process.wait(chance.pick([0, 0, 5, 30, 1_500]));
      if (pluginMode === "serial") {
        const previous = this.#serialTail;
        this.#serialTail = previous.then(() => finished.promise);
        ctx.signal.addEventListener("abort", () => finished.resolve(), { once: true });
        await previous;
        await this.#process.wait(0);
      }
      if (faults.strikes("plugin throws")) throw new Error("the plugin failed");
      if (faults.strikes("plugin lacks a dependency")) throw new DependencyError("no store");
      await next();
    } finally {
      finished.resolve();
    }
  }

  /** Runs the handler for a batch or a single message. Only batch items have a `fail` method. */
  async #runHandler(
    items: readonly (Omit<BatchItem, "fail"> & Partial<BatchItem>)[],
  ): Promise<void> {
    const process = this.#process;
    const { transport, simulated: { faults, log, time } } = process;
    const deliveryLookups = items.map(({ ctx }) => transport.find(ctx.headers));
    const members = deliveryLookups.map(([, delivered]) => delivered);
    const calls = members.map(({ handler }) => handler!);
    log.step(process.name, `call with [${members.join(", ")}]`);
    for (const [index, call] of calls.entries()) {
      const isRerunAlone = call.batchThrew === true && items.length === 1;
      call.batchThrew = false;
      // After a batch throws, the worker may rerun its messages singly, each with a full timeout.
      if (isRerunAlone) {
        call.timeoutMs = this.#timeoutsMs.get(items[index]!.ctx.urn)! + time.nowMs -
          call.startedAtMs;
      } else if (call.inCall) {
        transport.rules.reportViolation("one handler a delivery", String(members[index]));
      }
      if (items[index]!.data.serial !== members[index]!.item.message.serial) {
        transport.rules.reportViolation(
          "a handler gets the data of its message",
          String(members[index]),
        );
      }
      // All messages of a batch get the same `inCall`, so that the checks count one handler call.
      call.inCall ??= calls[0]!;
    }
    checkCall(process, deliveryLookups[0]![0], members, items[0]!.fail !== undefined);
    if (faults.strikes("handler pauses")) process.flow!.pauseAWhile();
    try {
      await act(process, items[0]!.ctx, members[0]!, () => {});
      const error = this.#drawFailure();
      if (error) throw error;
    } catch (error) {
      for (const call of calls) call.batchThrew = calls.length > 1;
      throw error;
    }
    for (const [index, { fail }] of items.entries()) {
      if (fail && faults.strikes("item fails")) fail(this.#drawFailure() ?? new Error("a bad row"));
      else {
        this.#expectedOutcomes.set(calls[index]!, "returned");
        members[index]!.item.message.handled++;
      }
    }
  }

  #drawFailure(): Error | undefined {
    const { faults, chance, plan, time: { nowMs } } = this.#process.simulated;
    const { outage } = plan.flow!;
    if (outage && !faults.healed && nowMs >= outage.fromMs && nowMs < outage.untilMs) {
      return new Outage("the dependency is down");
    }
    if (faults.strikes("handler lacks a dependency")) return new DependencyError("no database");
    if (faults.strikes("handler defers")) return new DeferError(chance.pick([0, 300]), "not yet");
    if (!faults.strikes("handler meets a 429")) return undefined;
    return new RateLimitError(chance.pick([0, 300, 5_000]));
  }
}
