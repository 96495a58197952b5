/**
 * A simulated process: one real `BabelQueue` client with its own connection and clock. `script.ts`
 * starts, stops and kills processes. Calls such as `run` and `close` are tracked in `calls`, so
 * that the simulation can check their deadlines. A _step_ is one event in virtual time.
 *
 * @module
 */

import { BabelQueue } from "../../runtime/babel_queue.ts";
import type { BabelQueueEvent } from "../../runtime/api/events.ts";
import type { BabelQueueOptions } from "../../runtime/api/options.ts";
import { checkCleanClose, checkConsumeCounts, checkRunEnded } from "./audit.ts";
import { Calls, type OpenCall } from "./calls.ts";
import { FlowControl } from "./flow/control.ts";
import { Handlers } from "./flow/handlers.ts";
import { handle } from "./handler.ts";
import { CountedAbort } from "../fixtures/counted_abort.ts";
import { KNOWN_URNS } from "./message.ts";
import { Publisher } from "./publisher.ts";
import type { Sender } from "./subscription.ts";
import { ProcessClock } from "./time.ts";
import { SimTransport } from "./transport.ts";
import type { Host, Simulation } from "./simulated_broker.ts";

/** A pending call of `run`, `consume` or `consumeFrom`. The last handles _pushed work_. */
export interface Run {
  readonly call: OpenCall;
  readonly queues: readonly string[];
  readonly sinceMs: number;
  readonly sinceStep: number;
  readonly maxMessages: number;
  /** True if the call was given a `forceSignal`. */
  readonly forcible: boolean;
  /** For pushed work, a unique token that its subscriptions also carry. */
  readonly pushed?: Sender;
}

/** A process that publishes, runs a worker, or both. */
export class Process implements Host {
  readonly name: string;
  readonly bornAtMs: number;
  readonly simulated: Simulation;
  readonly options: BabelQueueOptions;
  readonly concurrency: number;
  readonly flow: FlowControl | undefined;
  readonly clock: ProcessClock;
  readonly transport: SimTransport;
  readonly client: BabelQueue;
  readonly calls: Calls;
  readonly publisher: Publisher;
  /** The pending `run` and `consume` calls. Pushed work is in `pushes`. */
  readonly runs: Set<Run> = new Set();
  readonly pushes: Set<Run> = new Set();
  /** The signals given to the client. Each run adds its stop signal, and then its force signal. */
  readonly signals: CountedAbort[] = [];
  /** The number of events emitted, by type. */
  readonly events: Map<string, number> = new Map();
  /** The time that the client is allowed for a graceful stop. */
  readonly stopBoundMs: number;
  /** The deadline set by the first graceful stop signal. It also applies to a later `close()`. */
  #stopDeadlineMs = Infinity;
  /** The total number of messages that `shutdownTimedOut` events reported as unfinished. */
  unfinished = 0;
  /** The total number of messages that `publishFailed` events reported. */
  failedPublishes = 0;
  /** The latest failure of a delivery, and the next random number, which determines its wait. */
  lastFailure: { readonly error?: unknown; random?: number } = {};
  alive = true;
  closed = false;
  /** True until the process is signalled, closed or killed. Until then, finished runs restart. */
  wanted = true;
  /** Schedules a new process to replace this one. `script.ts` sets it. */
  replace: () => void = () => {};

  constructor(
    simulated: Simulation,
    name: string,
    options: BabelQueueOptions,
    urns: readonly string[],
    controlsFlow: boolean,
  ) {
    this.name = name;
    this.simulated = simulated;
    this.bornAtMs = simulated.time.nowMs;
    this.options = options;
    this.concurrency = options.concurrency as number;
    this.flow = controlsFlow ? new FlowControl(this) : undefined;
    const { time, chance, plan } = simulated;
    this.clock = new ProcessClock(
      time,
      // The process's wall clock is off by up to 5 s, and its timers may fire late.
      chance.between(-5_000, 5_000),
      () => plan.lagMs === 0 ? 0 : chance.between(0, plan.lagMs),
    );
    this.transport = new SimTransport(this);
    this.calls = new Calls(simulated, name);
    this.publisher = new Publisher(this);
    this.stopBoundMs = Math.max(1_000, options.shutdownTimeoutMs ?? 30_000);
    this.client = new BabelQueue(this.transport, {
      ...options,
      ...this.flow?.options,
      clock: this.clock,
      random: () => {
        const random = chance.next();
        this.lastFailure.random ??= random;
        return random;
      },
      onEvent: (event) => this.#recordEvent(event),
    });
    const { handlerTimeoutMs = 1_800_000 } = options;
    const flowHandlers = this.flow && new Handlers(this);
    for (const urn of urns) {
      // `urn:sim:patient` has its own timeout.
      const timeoutMs = urn === KNOWN_URNS[1] ? plan.handlerTimeoutMs : handlerTimeoutMs;
      if (flowHandlers) flowHandlers.add(urn, timeoutMs);
      else {this.client.handle(urn, (data, ctx) => handle(this, data, ctx, timeoutMs), {
          timeoutMs,
        });}
    }
  }

  get wallMs(): number {
    return this.clock.now();
  }

  /** Sometimes calls `connect()` up front, and sometimes iterates over `events()` to its end. */
  begin(): void {
    const { chance } = this.simulated;
    if (chance.hits(0.2)) this.calls.follow("connect()", this.client.connect(), 30_000);
    if (!chance.hits(0.2)) return;
    const readAllEvents = async (): Promise<void> => {
      for await (const _ of this.client.events());
    };
    this.calls.follow("events()", readAllEvents(), null);
  }

  /** Calls `run` or `consume`, and again whenever it finishes. With `drain`, calls `run` once. */
  work(drain = false): void {
    if (!this.alive || !this.wanted) return;
    const { chance, plan, time, faults } = this.simulated;
    const stopController = new CountedAbort();
    const forceController = new CountedAbort();
    this.signals.push(stopController, forceController);
    const usesConsume = !drain && plan.queues.length === 1 && chance.hits(0.25);
    const maxMessages = usesConsume && chance.hits(0.5) ? chance.between(1, 6) : Infinity;
    const isFirstRun = this.signals.length === 2;
    if (!drain && chance.hits(0.02)) stopController.abort();
    const repeatedFlowOptions = plan.flow?.repeatsOptions ? this.flow?.options : {};
    const promise: Promise<unknown> = usesConsume
      ? this.client.consume({
        ...repeatedFlowOptions,
        waitMs: chance.pick([1, 200, 2_000]),
        signal: stopController.signal,
        ...(maxMessages < Infinity ? { maxMessages } : {}),
      }).then((counts) => {
        // `events` counts for the whole process, so only a first run without pushed work matches.
        if (isFirstRun && this.alive && !faults.isEnabled("work is pushed")) {
          checkConsumeCounts(this, counts);
        }
      })
      : this.client.run({
        ...repeatedFlowOptions,
        queues: plan.queues,
        signal: stopController.signal,
        forceSignal: forceController.signal,
      });
    const label = usesConsume ? `consume(${maxMessages})` : "run()";
    const call = this.calls.follow(label, promise, null, () => {
      this.runs.delete(run);
      checkRunEnded(this, run);
      if (this.wanted && !drain) time.schedule(chance.pick([0, 100, 2_000]), () => this.work());
    });
    const run: Run = {
      call,
      queues: plan.queues,
      sinceMs: time.nowMs,
      sinceStep: time.steps,
      maxMessages,
      forcible: !usesConsume,
    };
    this.runs.add(run);
  }

  /** Handles a few messages through `consumeFrom`, as a webhook does, alongside any other run. */
  push(): void {
    const { chance, plan, time } = this.simulated;
    if (!this.wanted || !this.transport.line.up) return;
    const queue = chance.pick(plan.queues);
    const maxMessages = chance.between(1, 4);
    const pushed: Sender = { isLambda: maxMessages % 2 === 0 };
    const promise = this.client.internals.consumeFrom({
      // As in `features/webhook/messages.ts`, the sender delays a retry.
      policy: {
        ...plan.policy,
        retryDelay: { kind: "native" },
        defaultBackoff: pushed.isLambda ? "none" : undefined,
      },
      subscribe: (name, options) => this.transport.subscribe(name, options, pushed),
    }, { queue, maxMessages });
    const call = this.calls.follow(`consumeFrom(${maxMessages})`, promise, null, () => {
      this.pushes.delete(run);
      checkRunEnded(this, run);
    });
    const startPoint = { sinceMs: time.nowMs, sinceStep: time.steps };
    const run: Run = { call, queues: [queue], ...startPoint, maxMessages, forcible: false, pushed };
    this.pushes.add(run);
  }

  /** Sets a deadline for the run that got a fatal error from a broker call issued in `step`. */
  fatal(step: number, pushed: Sender | undefined): void {
    for (const run of this.pushes) if (run.pushed === pushed) this.calls.limit(run.call, 1_000);
    if (pushed) return;
    for (const { call, sinceStep } of this.runs) {
      if (sinceStep <= step) this.calls.limit(call, this.stopBoundMs);
    }
  }

  /** Calls `stop()`. Both that call and every run must finish within `stopBoundMs`. */
  async stop(): Promise<void> {
    this.#setRunDeadlines();
    const promise = this.client.stop();
    this.calls.follow("stop()", promise, this.stopBoundMs);
    await promise;
  }

  /** Aborts each run's `signal` (or `forceSignal`, if `forced`), and sets the run's deadline. */
  signal(forced: boolean): void {
    this.wanted = false;
    if (!forced && this.runs.size > 0 && this.pushes.size === 0) {
      this.#stopDeadlineMs = Math.min(
        this.#stopDeadlineMs,
        this.simulated.time.nowMs + this.stopBoundMs,
      );
    }
    for (const { call, forcible } of this.runs) {
      if (!forced) this.calls.limit(call, this.stopBoundMs);
      else if (forcible) this.calls.limit(call, 1_000);
    }
    this.simulated.log.step(this.name, forced ? "is forced to stop" : "is asked to stop");
    this.signals.forEach((signal, i) => {
      // The force signals are at the odd indexes.
      if ((i % 2 === 1) === forced) signal.abort();
    });
  }

  async close(): Promise<void> {
    this.wanted = false;
    this.#setRunDeadlines();
    const promise = this.client.close();
    const remainingMs = this.#stopDeadlineMs - this.simulated.time.nowMs;
    // A deadline that has already passed belongs to an earlier stop, so it does not apply.
    const timeoutMs = remainingMs > 0 ? Math.min(this.stopBoundMs, remainingMs) : this.stopBoundMs;
    this.calls.follow("close()", promise, timeoutMs, () => {
      if (this.closed) return;
      this.closed = true;
      this.simulated.time.schedule(0, () => checkCleanClose(this));
      // The process exits soon afterwards, which closes its connection.
      this.simulated.time.schedule(100, () => this.transport.end(new Error("the process ended")));
    });
    await promise;
  }

  /** Kills the process. It gets no more replies or timers, and the broker may notice only later. */
  kill(): void {
    if (!this.alive || this.closed) return;
    const { time, chance, log } = this.simulated;
    log.step(this.name, "is killed");
    this.alive = false;
    this.wanted = false;
    this.clock.freeze();
    this.calls.forget();
    this.transport.line.cut(new Error("killed"));
    time.schedule(chance.pick([0, 50, 3_000]), () => this.transport.end(new Error("killed")));
  }

  /** A sleep in user code. It resolves early on abort, and never if the process is killed. */
  wait(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        if (this.alive) resolve();
      };
      this.simulated.time.schedule(ms, wake);
      signal?.addEventListener("abort", wake, { once: true });
    });
  }

  #setRunDeadlines(): void {
    for (const { call } of [...this.runs, ...this.pushes]) this.calls.limit(call, this.stopBoundMs);
  }

  #recordEvent(event: BabelQueueEvent): void {
    if (!this.alive) return;
    this.simulated.log.seen.add(`event ${event.type}`);
    this.events.set(event.type, (this.events.get(event.type) ?? 0) + 1);
    if (event.type === "shutdownTimedOut") this.unfinished += event.unfinished;
    if (event.type === "publishFailed") this.failedPublishes += event.count;
    const attemptLabel = "messageId" in event ? ` attempt ${event.attempt}` : "";
    this.simulated.log.step(this.name, `event ${event.type}${attemptLabel}`);
    this.flow?.note(event);
    // This comes last, because `note` may stop the worker, whose requeues also draw random numbers.
    if (event.type === "failed") this.lastFailure = { error: event.error };
    if (event.type === "poison" || event.type === "unknown_urn") this.lastFailure = {};
  }
}
