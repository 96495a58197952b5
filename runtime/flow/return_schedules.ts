/**
 * Chooses the delays of the messages that leave the worker to wait for a rate limit. It spaces
 * their returns at the pace of the limit, so that each message is sent away only about once.
 *
 * Each counter's name has a _schedule_, which starts over when the worker meets a cancelled job. It
 * outlives a backlog whose timers were dropped, because the worker never sees those messages again.
 * A limit without a key has one schedule for each `concurrency.key`.
 *
 * @module
 */

import { projectionOf } from "../../core/projection.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Refusal } from "../limits/counters.ts";

/** Maximum number of names whose schedule is remembered. The oldest are forgotten. */
const MAX_RETURN_SCHEDULES = 10_000;

/** When a refused delivery could start, if it waited in the worker. */
export interface Outlook {
  /** By `Clock.elapsed`. */
  readonly nowMs: number;
  /** The starts that the deliveries in the worker need first. */
  readonly waitingAhead: number;
  readonly untilStartMs: number;
}

interface Schedule {
  /** When the last message that left is due back, by `Clock.elapsed`. Unset after `startOver`. */
  readonly last?: {
    /** Its due time at the limit's steady pace. Before `returnMs` if the limit has capacity. */
    readonly pacedMs: number;
    readonly returnMs: number;
  };
  /** The Unix time of the last `startOver`, if any. */
  readonly resetAtMs: number | undefined;
}

export class ReturnSchedules {
  readonly #env: DeliveryEnvironment;
  readonly #byName: Map<string, Schedule> = new BoundedMap(MAX_RETURN_SCHEDULES);

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  /** Books a delivery's return, and returns its delay. */
  book(active: ActiveDelivery, refusal: Refusal, outlook: Outlook): number {
    const { name, unused = 0, cost = 1, limit } = refusal;
    const { nowMs, waitingAhead, untilStartMs } = outlook;
    const scheduleName = limit.key ? name : this.#tenantScheduleOf(active, name);
    const previous = this.#byName.get(scheduleName);
    const stepMs = limit.perMs / limit.max;
    const startMs = nowMs + untilStartMs;
    // After a pause, the limit may have `unused` capacity. Backdating the schedule by that many
    // steps lets as many messages return together.
    const earliestPacedMs = startMs - Math.max(0, unused - waitingAhead - cost) * stepMs;
    const pacedMs = previous?.last && previous.last.returnMs > nowMs
      ? Math.max(earliestPacedMs, previous.last.pacedMs + cost * stepMs)
      : earliestPacedMs;
    const returnMs = Math.max(pacedMs, startMs);
    this.#byName.set(scheduleName, { last: { pacedMs, returnMs }, resetAtMs: previous?.resetAtMs });
    return returnMs - nowMs;
  }

  /**
   * Lets the schedules of a cancelled job's counters start over, because the booked turns probably
   * belong to its cancelled siblings. Those keep returning for hours, and must not send a new
   * backlog away again and again. So only a job that was created after the last reset counts.
   */
  startOver(active: ActiveDelivery, counterNames: readonly string[]): void {
    const tenantSchedules = counterNames.map((name) => this.#tenantScheduleOf(active, name));
    for (const name of new Set([...counterNames, ...tenantSchedules])) {
      const schedule = this.#byName.get(name);
      if (schedule === undefined) continue;
      const createdAtMs = projectionOf(active.delivery.body)?.createdAtMs ?? 0;
      if (schedule.resetAtMs !== undefined && createdAtMs <= schedule.resetAtMs) continue;
      this.#byName.set(name, { resetAtMs: this.#env.clock.now() });
    }
  }

  /**
   * If a queue is fair or caps its keys, each tenant has its own schedule under a limit without a
   * key, so that none returns behind another's backlog. Such a limit stops the worker's receiving,
   * which bounds the extra trips. A limit with a key does not.
   */
  #tenantScheduleOf({ placement: { key = "" } }: ActiveDelivery, counterName: string): string {
    return this.#env.flow.byKey ? `${counterName}\n${key}` : counterName;
  }
}
