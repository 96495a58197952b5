/**
 * Plays the user who controls the flow of one simulated process: sets the client's concurrency,
 * rate limits and circuit breaker, and pauses and resumes it at random.
 *
 * @module
 */

import type { BabelQueueEvent } from "../../../runtime/api/events.ts";
import type { FlowOptions, KeyedMessage } from "../../../runtime/api/flow_options.ts";
import type { Process } from "../process.ts";
import type { SimSubscription } from "../subscription.ts";
import { Pauses } from "./pauses.ts";
import { keyOf } from "./plan.ts";
import { checkReceive } from "./rules.ts";

/** Limits how often the event listener pauses or resumes. Both emit events, so it could loop. */
const MAX_REACTIONS = 20;

/** Pauses and resumes a client, and updates `Pauses`, the model of each queue's expected state. */
export class FlowControl {
  readonly options: FlowOptions;
  readonly #process: Process;
  readonly #pauses: Map<string, Pauses>;
  #reactionCount = 0;

  constructor(process: Process) {
    const { plan, limits } = process.simulated;
    const flow = plan.flow!;
    const key = ({ data }: KeyedMessage): unknown => keyOf(flow, data.serial as number);
    const store = limits.storeOf(process);
    this.#process = process;
    this.#pauses = new Map(plan.queues.map((queue) => [queue, new Pauses(process)]));
    this.options = {
      ...(flow.byKey && {
        concurrency: { max: process.concurrency, ...flow.byKey, ...(flow.takesKey && { key }) },
      }),
      rateLimit: flow.limits.map(({ byKey, shared, ...limit }) => ({
        ...limit,
        ...(byKey && { key }),
        ...(shared && { store }),
      })),
      circuitBreaker: flow.breaker ?? false,
    };
  }

  pausesOf(queue: string): Pauses {
    return this.#pauses.get(queue)!;
  }

  /** Checks a receive. `requested` is the sum of `max` over this and all other pending receives. */
  checkReceive(subscription: SimSubscription, requested: number): void {
    checkReceive(this.#process, subscription, requested);
  }

  /** Pauses one queue or all queues, and resumes either synchronously or later. */
  pauseAWhile(): void {
    const { chance, plan, time } = this.#process.simulated;
    const queue = chance.pick([undefined, ...plan.queues]);
    this.pauseOrResume("pause", queue);
    if (chance.hits(0.15)) this.pauseOrResume("resume", queue);
    else {time.schedule(chance.pick([0, 1, 20, 400, 6_000]), () =>
        this.pauseOrResume("resume", queue));}
  }

  /** Calls the client's `pause` or `resume`, for all queues if `queue` is undefined. */
  pauseOrResume(action: "pause" | "resume", queue?: string): void {
    const { client, name, alive, simulated: { log } } = this.#process;
    if (!alive) return;
    log.step(name, `${action}(${queue ?? ""})`);
    for (const [queueName, pauses] of this.#pauses) {
      if (queue !== undefined && queue !== queueName) continue;
      if (action === "pause") pauses.isPausedManually = true;
      else pauses.resume();
    }
    client[action](queue);
  }

  /** The user's event listener. Updates the model, and may pause, resume or stop the client. */
  note(event: BabelQueueEvent): void {
    const { faults } = this.#process.simulated;
    if ("queue" in event) this.#pauses.get(event.queue)?.onEvent(event);
    // These events can fire while a message or batch is starting, too late for a pause to stop it.
    if (event.type === "warning" || event.type === "leaseLost") return;
    if (this.#reactionCount >= MAX_REACTIONS) return;
    const shouldPause = faults.strikes("listener pauses");
    const shouldResume = faults.strikes("listener resumes");
    if (shouldPause || shouldResume) this.#reactionCount++;
    if (shouldPause) this.pauseAWhile();
    if (shouldResume) this.pauseOrResume("resume");
    if (faults.strikes("listener stops")) this.#process.stop().catch(() => {});
  }
}
