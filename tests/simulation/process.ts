/**
 * A simulated process with one client.
 *
 * @module
 */

import { BabelQueue } from "../../runtime/babel_queue.ts";
import type { BabelQueueEvent } from "../../runtime/api/events.ts";
import type { BabelQueueOptions } from "../../runtime/api/options.ts";
import { closedClean, countsMatchEvents, ended } from "./audit.ts";
import { Calls, type OpenCall } from "./calls.ts";
import { FlowControl } from "./flow/control.ts";
import { Handlers } from "./flow/handlers.ts";
import { handle } from "./handler.ts";
import { CountedAbort } from "../fixtures/counted_abort.ts";
import { KNOWN_URNS } from "./message.ts";
import { Publisher } from "./publisher.ts";
import { ProcessClock } from "./time.ts";
import { SimTransport } from "./transport.ts";
import type { Host, SimulatedBroker } from "./simulated_broker.ts";

/** A `run`, a `consume` or pushed work that goes on. */
export interface Run {
  readonly call: OpenCall;
  readonly queues: readonly string[];
  readonly sinceMs: number;
  readonly sinceStep: number;
  readonly maxMessages: number;
  /** True if it has a signal to force it. */
  readonly forcible: boolean;
  /** Marks the subscriptions of pushed work. */
  readonly pushed?: object;
}

/** One process: a client over its own connection, under its own clock. It can be killed. */
export class Process implements Host {
  readonly name: string;
  readonly bornAtMs: number;
  readonly simulated: SimulatedBroker;
  readonly options: BabelQueueOptions;
  readonly concurrency: number;
  readonly flow: FlowControl | undefined;
  readonly clock: ProcessClock;
  readonly transport: SimTransport;
  readonly client: BabelQueue;
  readonly calls: Calls;
  readonly publisher: Publisher;
  readonly runs: Set<Run> = new Set();
  readonly pushes: Set<Run> = new Set();
  readonly signals: CountedAbort[] = [];
  readonly events: Map<string, number> = new Map();
  readonly stopBoundMs: number;
  /** When the first request to stop its runs has to be done with everything, a close included. */
  #stopByMs = Infinity;
  /** Messages that shutdowns reported as unfinished. */
  unfinished = 0;
  /** Messages that the events `publishFailed` have counted. */
  failedPublishes = 0;
  alive = true;
  closed = false;
  /** True until it is asked to stop. */
  wanted = true;
  /** Begins another one in its place. */
  replace: () => void = () => {};

  constructor(
    simulated: SimulatedBroker,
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
      random: () => chance.next(),
      onEvent: (event) => this.#note(event),
    });
    const { handlerTimeoutMs = 1_800_000 } = options;
    const handlers = this.flow && new Handlers(this);
    for (const urn of urns) {
      const timeoutMs = urn === KNOWN_URNS[1] ? plan.handlerTimeoutMs : handlerTimeoutMs;
      if (handlers) handlers.add(urn, timeoutMs);
      else {this.client.handle(urn, (data, ctx) => handle(this, data, ctx, timeoutMs), {
          timeoutMs,
        });}
    }
  }

  get wallMs(): number {
    return this.clock.now();
  }

  /** Opens the connection early, and reads the events to their end. */
  begin(): void {
    const { chance } = this.simulated;
    if (chance.hits(0.2)) this.calls.follow("connect()", this.client.connect(), 30_000);
    if (!chance.hits(0.2)) return;
    const read = async (): Promise<void> => {
      for await (const _ of this.client.events());
    };
    this.calls.follow("events()", read(), null);
  }

  /** Works on the queues, by `run` or, at times, by `consume`. */
  work(drain = false): void {
    if (!this.alive || !this.wanted) return;
    const { chance, plan, time, faults } = this.simulated;
    const stop = new CountedAbort();
    const force = new CountedAbort();
    this.signals.push(stop, force);
    const once = !drain && plan.queues.length === 1 && chance.hits(0.25);
    const maxMessages = once && chance.hits(0.5) ? chance.between(1, 6) : Infinity;
    const first = this.signals.length === 2;
    if (!drain && chance.hits(0.02)) stop.abort();
    const flow = plan.flow?.repeatsOptions ? this.flow?.options : {};
    const promise: Promise<unknown> = once
      ? this.client.consume({
        ...flow,
        waitMs: chance.pick([1, 200, 2_000]),
        signal: stop.signal,
        ...(maxMessages < Infinity ? { maxMessages } : {}),
      }).then((counts) => {
        // Later ones follow others, whose last events may come among their own.
        if (first && this.alive && !faults.knows("work is pushed")) countsMatchEvents(this, counts);
      })
      : this.client.run({
        ...flow,
        queues: plan.queues,
        signal: stop.signal,
        forceSignal: force.signal,
      });
    const label = once ? `consume(${maxMessages})` : "run()";
    const call = this.calls.follow(label, promise, null, () => {
      this.runs.delete(run);
      ended(this, run);
      if (this.wanted && !drain) time.at(chance.pick([0, 100, 2_000]), () => this.work());
    });
    const run: Run = {
      call,
      queues: plan.queues,
      sinceMs: time.nowMs,
      sinceStep: time.steps,
      maxMessages,
      forcible: !once,
    };
    this.runs.add(run);
  }

  /** Works on a few messages as a webhook does, beside its other work. */
  push(): void {
    const { chance, plan, time } = this.simulated;
    if (!this.wanted || !this.transport.line.up) return;
    const [queue, maxMessages, pushed] = [chance.pick(plan.queues), chance.between(1, 4), {}];
    const promise = this.client.internals.consumeFrom({
      policy: plan.policy,
      subscribe: (name, options) => this.transport.subscribe(name, options, pushed),
    }, { queue, maxMessages });
    const call = this.calls.follow(`consumeFrom(${maxMessages})`, promise, null, () => {
      this.pushes.delete(run);
      ended(this, run);
    });
    const since = { sinceMs: time.nowMs, sinceStep: time.steps };
    const run: Run = { call, queues: [queue], ...since, maxMessages, forcible: false, pushed };
    this.pushes.add(run);
  }

  /** A fatal error: the run that met it ends gracefully. */
  fatal(step: number, pushed: object | undefined): void {
    for (const run of this.pushes) if (run.pushed === pushed) this.calls.limit(run.call, 1_000);
    if (pushed) return;
    for (const { call, sinceStep } of this.runs) {
      if (sinceStep <= step) this.calls.limit(call, this.stopBoundMs);
    }
  }

  /** `stop()`, and its bound on every run. */
  async stop(): Promise<void> {
    this.#limitRuns();
    const promise = this.client.stop();
    this.calls.follow("stop()", promise, this.stopBoundMs);
    await promise;
  }

  /** Aborts the signals of the runs: the first asks, the second forces. */
  signal(forced: boolean): void {
    this.wanted = false;
    if (!forced && this.runs.size > 0 && this.pushes.size === 0) {
      this.#stopByMs = Math.min(this.#stopByMs, this.simulated.time.nowMs + this.stopBoundMs);
    }
    for (const { call, forcible } of this.runs) {
      if (!forced) this.calls.limit(call, this.stopBoundMs);
      else if (forcible) this.calls.limit(call, 1_000);
    }
    this.simulated.log.step(this.name, forced ? "is forced to stop" : "is asked to stop");
    this.signals.forEach((signal, i) => {
      if ((i % 2 === 1) === forced) signal.abort();
    });
  }

  async close(): Promise<void> {
    this.wanted = false;
    this.#limitRuns();
    const promise = this.client.close();
    const leftMs = this.#stopByMs - this.simulated.time.nowMs;
    // A stop that is over by now was another one.
    const boundMs = leftMs > 0 ? Math.min(this.stopBoundMs, leftMs) : this.stopBoundMs;
    this.calls.follow("close()", promise, boundMs, () => {
      if (this.closed) return;
      this.closed = true;
      this.simulated.time.at(0, () => closedClean(this));
      // The process ends, and the connection with it.
      this.simulated.time.at(100, () => this.transport.end(new Error("the process ended")));
    });
    await promise;
  }

  /** The process dies: no call is answered, no timer fires, the broker finds out by itself. */
  kill(): void {
    if (!this.alive || this.closed) return;
    const { time, chance, log } = this.simulated;
    log.step(this.name, "is killed");
    this.alive = false;
    this.wanted = false;
    this.clock.freeze();
    this.calls.forget();
    this.transport.line.cut(new Error("killed"));
    time.at(chance.pick([0, 50, 3_000]), () => this.transport.end(new Error("killed")));
  }

  /** A wait of the user's own code. */
  wait(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const end = (): void => {
        if (this.alive) resolve();
      };
      this.simulated.time.at(ms, end);
      signal?.addEventListener("abort", end, { once: true });
    });
  }

  #limitRuns(): void {
    for (const { call } of [...this.runs, ...this.pushes]) this.calls.limit(call, this.stopBoundMs);
  }

  #note(event: BabelQueueEvent): void {
    if (!this.alive) return;
    this.simulated.log.seen.add(`event ${event.type}`);
    this.events.set(event.type, (this.events.get(event.type) ?? 0) + 1);
    if (event.type === "shutdownTimedOut") this.unfinished += event.unfinished;
    if (event.type === "publishFailed") this.failedPublishes += event.count;
    const about = "messageId" in event ? ` attempt ${event.attempt}` : "";
    this.simulated.log.step(this.name, `event ${event.type}${about}`);
    this.flow?.note(event);
  }
}
