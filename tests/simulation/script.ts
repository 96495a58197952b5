/**
 * Schedules the outside events of a _history_ (one simulated run): publishes, worker starts, and
 * faults such as kills and dropped connections. Their times are drawn from 0 to `plan.horizonMs`,
 * the _horizon_. `history.ts` runs the schedule, and then _heals_ the faults, which turns them off.
 *
 * @module
 */

import type { Fault } from "./faults.ts";
import { KNOWN_URNS, type MessageKind, UNKNOWN_URN } from "./message.ts";
import { Process } from "./process.ts";
import type { Simulation } from "./simulated_broker.ts";

/** The message kinds other than `good`. `message.ts` describes them. */
const UNUSUAL_KINDS: readonly MessageKind[] = ["foreign", "bare", "unknown", "poison", "gated"];

const CLOCK_JUMPS_MS: readonly number[] = [-3_600_000, -5_000, -100, 100, 5_000, 3_600_000];

/** Creates the processes of a history, and decides what happens to them. */
export class Script {
  readonly #simulated: Simulation;
  readonly #processes: Process[] = [];
  #isClosing = false;

  constructor(simulated: Simulation) {
    this.#simulated = simulated;
  }

  /** Every process created so far, including those that were killed or have closed. */
  get processes(): readonly Process[] {
    return this.#processes;
  }

  /** The processes that are alive, have a worker running and have not been asked to stop. */
  get working(): readonly Process[] {
    return this.#processes.filter((process) =>
      process.alive && process.wanted && process.runs.size > 0
    );
  }

  /** Schedules random events up to the horizon. */
  scheduleEvents(): void {
    const { plan, time, chance } = this.#simulated;
    const producer = new Process(this.#simulated, "pub", plan.options, [], false);
    this.#processes.push(producer);
    for (let i = 0; i < plan.messages; i++) {
      time.schedule(chance.next() * plan.horizonMs * 0.8, () => {
        if (producer.closed) return;
        // Rate limits, keys and batches matter only if several messages wait, so publish more.
        for (let extra = plan.flow ? chance.between(0, 2) : 0; extra > 0; extra--) {
          producer.publisher.publishMany(plan.queues);
        }
        if (chance.hits(0.1)) producer.publisher.publishMany(plan.queues);
        else producer.publisher.publishOne(this.#pickMessageKind(), chance.pick(plan.queues));
      });
    }
    for (let i = 0; i < plan.workers; i++) {
      time.schedule(
        chance.hits(0.5) ? 0 : chance.next() * plan.horizonMs * 0.3,
        () => this.start(),
      );
    }
    this.#scheduleFault("connection drops", 4, () => this.#dropConnection());
    this.#scheduleFault(
      "lock lost",
      6,
      () => this.#pickWorker()?.transport.subscriptions.at(-1)?.loseOne(),
    );
    this.#scheduleFault("clock jumps", 3, () => this.#jumpClock(chance.pick(CLOCK_JUMPS_MS)));
    this.#scheduleFault("process killed", 2, () => {
      this.#pickWorker()?.kill();
      this.#scheduleSoonUnlessHealed(() => this.start());
    });
    this.#scheduleFault("asked to stop", 2, () => {
      this.#requestStop();
      this.#scheduleSoonUnlessHealed(() => this.start());
    });
    this.#scheduleFault("operator pauses", 8, () => this.#pickWorker()?.flow?.pauseAWhile());
    this.#scheduleFault(
      "operator resumes",
      4,
      () => this.#pickWorker()?.flow?.pauseOrResume("resume"),
    );
    this.#scheduleFault("work is pushed", 8, () => this.#pickWorker()?.push());
  }

  /** Starts a new worker process. */
  start(): void {
    // A blocking handler advances the clock, so a scheduled start may come after `closeAll`.
    if (this.#isClosing) return;
    const { plan, log } = this.#simulated;
    const worker = new Process(
      this.#simulated,
      `w${this.#processes.length}`,
      plan.options,
      KNOWN_URNS,
      plan.flow !== undefined,
    );
    this.#processes.push(worker);
    worker.replace = () => this.#scheduleSoonUnlessHealed(() => this.start());
    log.step(worker.name, "begins");
    worker.begin();
    worker.work();
  }

  /** Starts the worker that drains the queues after the faults. It also handles `UNKNOWN_URN`. */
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
      false, // No flow control.
    );
    this.#processes.push(worker);
    worker.work(true); // Drain: always use `run`, and never restart it.
    return worker;
  }

  /** Closes every live process. Some are first asked to stop gracefully, through their signal. */
  closeAll(): void {
    this.#isClosing = true;
    const { chance } = this.#simulated;
    for (const process of this.#processes) {
      if (!process.alive || process.closed) continue;
      if (chance.hits(0.2)) process.signal(false);
      process.close().catch(() => {});
    }
  }

  #pickMessageKind(): MessageKind {
    const { chance, plan } = this.#simulated;
    if (chance.hits(0.7)) return "good";
    const kind = chance.pick(UNUSUAL_KINDS);
    // If the broker cannot retry, a message with no handler would block its ordering unit forever.
    if (kind === "unknown" && plan.flow?.units && plan.policy.retry === "impossible") return "good";
    // A `gated` message has an unsupported schema version, which only some brokers can carry.
    return kind === "gated" && !plan.broker.gate ? "poison" : kind;
  }

  #pickWorker(): Process | undefined {
    const liveWorkers = this.#processes.filter((process) => process.alive && process.runs.size > 0);
    return liveWorkers.length === 0 ? undefined : this.#simulated.chance.pick(liveWorkers);
  }

  /** Schedules 1 to `maxTimes` occurrences of a fault, if it is enabled in this history. */
  #scheduleFault(fault: Fault, maxTimes: number, injectFault: () => void): void {
    const { chance, time, plan, faults } = this.#simulated;
    if (!faults.isEnabled(fault)) return;
    for (let i = chance.between(1, maxTimes); i > 0; i--) {
      time.schedule(chance.next() * plan.horizonMs, () => {
        if (faults.healed) return;
        faults.recordInjected(fault);
        injectFault();
      });
    }
  }

  #scheduleSoonUnlessHealed(action: () => void): void {
    const { chance, time, faults } = this.#simulated;
    time.schedule(chance.pick([0, 20, 800]), () => {
      if (!faults.healed) action();
    });
  }

  #dropConnection(): void {
    const { chance } = this.#simulated;
    const openProcesses = this.#processes.filter((process) => process.alive && !process.closed);
    if (openProcesses.length === 0) return;
    const process = chance.pick(openProcesses);
    this.#simulated.log.step(process.name, "loses its connection");
    process.transport.drop(chance.pick([0, 30, 2_000]));
  }

  #jumpClock(jumpMs: number): void {
    const process = this.#pickWorker();
    if (process === undefined) return;
    this.#simulated.log.step(process.name, `has its clock set by ${jumpMs} ms`);
    process.clock.jump(jumpMs);
    for (const { delivered } of process.transport.subscriptions) {
      for (const record of delivered) {
        // The worker has not seen this delivery yet. It will compare the lease's expiry with the
        // changed clock, so the lease that it perceives shifts by the jump.
        if (record.deliveredInStep === this.#simulated.time.steps) record.leaseEndMs -= jumpMs;
      }
    }
  }

  /**
   * Stops a random worker in one of five ways: `stop()`, a graceful signal (`signal(false)`), a
   * forced signal (`signal(true)`), the first signal followed by the second, or `close()`.
   */
  #requestStop(): void {
    const process = this.#pickWorker();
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
        this.#scheduleSoonUnlessHealed(() => process.signal(true));
        return;
      default:
        return void process.close().catch(() => {});
    }
  }
}
