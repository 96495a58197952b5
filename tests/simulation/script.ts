/**
 * Schedules the starts, stops, kills and publishes of a history.
 *
 * @module
 */

import type { Fault } from "./faults.ts";
import { KNOWN_URNS, type MessageKind, UNKNOWN_URN } from "./message.ts";
import { Process } from "./process.ts";
import type { SimulatedBroker } from "./simulated_broker.ts";

const KINDS: readonly MessageKind[] = ["foreign", "bare", "unknown", "poison", "gated"];

/** The jumps of a wall clock, in milliseconds. */
const JUMPS_MS: readonly number[] = [-3_600_000, -5_000, -100, 100, 5_000, 3_600_000];

/** The processes of a history and their schedule. */
export class Script {
  readonly #simulated: SimulatedBroker;
  readonly #processes: Process[] = [];
  #closing = false;

  constructor(simulated: SimulatedBroker) {
    this.#simulated = simulated;
  }

  /** Every process that there ever was. */
  get processes(): readonly Process[] {
    return this.#processes;
  }

  /** Those that live and were not asked to stop. */
  get working(): readonly Process[] {
    return this.#processes.filter((process) =>
      process.alive && process.wanted && process.runs.size > 0
    );
  }

  /** Draws what happens until the horizon. */
  write(): void {
    const { plan, time, chance } = this.#simulated;
    const source = new Process(this.#simulated, "pub", plan.options, [], false);
    this.#processes.push(source);
    for (let i = 0; i < plan.messages; i++) {
      time.at(chance.next() * plan.horizonMs * 0.8, () => {
        if (source.closed) return;
        // Limits, keys and batches only matter where several messages wait.
        for (let more = plan.flow ? chance.between(0, 2) : 0; more > 0; more--) {
          source.publisher.many(plan.queues);
        }
        if (chance.hits(0.1)) source.publisher.many(plan.queues);
        else source.publisher.one(this.#kind(), chance.pick(plan.queues));
      });
    }
    for (let i = 0; i < plan.workers; i++) {
      time.at(chance.hits(0.5) ? 0 : chance.next() * plan.horizonMs * 0.3, () => this.start());
    }
    this.#often("connection drops", 4, () => this.#drop());
    this.#often("lock lost", 6, () => this.#someone()?.transport.subscriptions.at(-1)?.loseOne());
    this.#often("clock jumps", 3, () => this.#jump(chance.pick(JUMPS_MS)));
    this.#often("process killed", 2, () => {
      this.#someone()?.kill();
      this.#later(() => this.start());
    });
    this.#often("asked to stop", 2, () => {
      this.#ask();
      this.#later(() => this.start());
    });
    this.#often("operator pauses", 8, () => this.#someone()?.flow?.pauseAWhile());
    this.#often("operator resumes", 4, () => this.#someone()?.flow?.set("resume"));
    this.#often("work is pushed", 8, () => this.#someone()?.push());
  }

  /** Another worker begins. */
  start(): void {
    // A handler that blocks can move the time past the moment when this was due.
    if (this.#closing) return;
    const { plan, log } = this.#simulated;
    const worker = new Process(
      this.#simulated,
      `w${this.#processes.length}`,
      plan.options,
      KNOWN_URNS,
      plan.flow !== undefined,
    );
    this.#processes.push(worker);
    worker.replace = () => this.#later(() => this.start());
    log.step(worker.name, "begins");
    worker.begin();
    worker.work();
  }

  /** A worker that can settle everything, and to whom nothing happens. */
  startLast(): Process {
    const { plan } = this.#simulated;
    const { retry: _, ...options } = plan.options;
    const worker = new Process(
      this.#simulated,
      "last",
      {
        ...options,
        onUnknownUrn: "fail",
        deadLetter: "buried",
        concurrency: 4,
        prefetch: 4,
        pollTimeoutMs: 5_000,
        shutdownTimeoutMs: 5_000,
      },
      [...KNOWN_URNS, UNKNOWN_URN],
      false,
    );
    this.#processes.push(worker);
    worker.work(true);
    return worker;
  }

  /** Everybody who still lives closes. */
  closeAll(): void {
    this.#closing = true;
    const { chance } = this.#simulated;
    for (const process of this.#processes) {
      if (!process.alive || process.closed) continue;
      if (chance.hits(0.2)) process.signal(false);
      process.close().catch(() => {});
    }
  }

  #kind(): MessageKind {
    const { chance, plan } = this.#simulated;
    if (chance.hits(0.7)) return "good";
    const kind = chance.pick(KINDS);
    // Without retries it would hold up its ordering unit forever.
    if (kind === "unknown" && plan.flow?.units && plan.policy.retry === "impossible") return "good";
    return kind === "gated" && !plan.broker.gate ? "poison" : kind;
  }

  #someone(): Process | undefined {
    const alive = this.#processes.filter((process) => process.alive && process.runs.size > 0);
    return alive.length === 0 ? undefined : this.#simulated.chance.pick(alive);
  }

  /** Up to `most` times before the horizon, if this history knows the fault. */
  #often(fault: Fault, most: number, run: () => void): void {
    const { chance, time, plan, faults } = this.#simulated;
    if (!faults.knows(fault)) return;
    for (let i = chance.between(1, most); i > 0; i--) {
      time.at(chance.next() * plan.horizonMs, () => {
        if (faults.healed) return;
        faults.struck(fault);
        run();
      });
    }
  }

  #later(run: () => void): void {
    const { chance, time, faults } = this.#simulated;
    time.at(chance.pick([0, 20, 800]), () => {
      if (!faults.healed) run();
    });
  }

  #drop(): void {
    const { chance } = this.#simulated;
    const alive = this.#processes.filter((process) => process.alive && !process.closed);
    if (alive.length === 0) return;
    const process = chance.pick(alive);
    this.#simulated.log.step(process.name, "loses its connection");
    process.transport.drop(chance.pick([0, 30, 2_000]));
  }

  #jump(ms: number): void {
    const process = this.#someone();
    if (process === undefined) return;
    this.#simulated.log.step(process.name, `has its clock set by ${ms} ms`);
    process.clock.jump(ms);
    for (const { delivered } of process.transport.subscriptions) {
      for (const one of delivered) {
        // The worker has not looked at it yet, and will read its lease by the new time.
        if (one.deliveredInStep === this.#simulated.time.steps) one.untilMs -= ms;
      }
    }
  }

  #ask(): void {
    const process = this.#someone();
    if (process === undefined) return;
    const { chance } = this.#simulated;
    switch (chance.between(0, 4)) {
      case 0:
        return void process.stop().catch(() => {});
      case 1:
        return process.signal(false);
      case 2:
        return process.signal(true);
      case 3:
        process.signal(false);
        this.#later(() => process.signal(true));
        return;
      default:
        return void process.close().catch(() => {});
    }
  }
}
