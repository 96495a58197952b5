/**
 * Collects the metrics that need a query during a Prometheus scrape. Queue depths come from the
 * broker. Overdue _timers_ (delayed messages) and late schedules come from the _companion_, the
 * store that a client uses alongside its broker.
 *
 * @module
 */

import { Once } from "../../core/once.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import type { InspectionLink } from "../../runtime/delivery/companion_link.ts";
import { REUSED_COUNT_NOTE } from "../../internal/util/reused_count.ts";
import { sleep } from "../../internal/util/timeouts.ts";
import type { QueueSize } from "../../transports/kit/transport.ts";
import type { BacklogAge } from "./backlog_age.ts";
import type { Sample } from "./prometheus.ts";

/** How long a finished round of queries is reused for later scrapes. */
const CACHE_TTL_MS = 5_000;
/** How long a scrape waits for the queries. Prometheus allows the whole scrape ten seconds. */
const SCRAPE_WAIT_MS = 3_000;

/** One round of queries, with an array of samples per metric. Each fills up as responses arrive. */
interface Round {
  readonly samples: Sample[]; // bq_queue_depth
  readonly ages: Sample[]; // bq_backlog_age_seconds
  readonly overdue: Sample[]; // bq_timer_overdue_seconds
  readonly late: Sample[]; // bq_schedule_late_seconds
  readonly done: Promise<unknown>;
  /** Undefined while the round is in progress. */
  endedAtMs?: number;
}

/**
 * Queries queue depths, one round at a time. A count that the broker cannot provide gets no sample,
 * so that it is never mistaken for an empty queue.
 */
export class Depths {
  readonly #bq: BabelQueue;
  readonly #getBacklogAge: (queue: string) => BacklogAge;
  readonly #warnedLimitations: Once = new Once();
  #lastRound: Round | undefined;

  constructor(bq: BabelQueue, getBacklogAge: (queue: string) => BacklogAge) {
    this.#bq = bq;
    this.#getBacklogAge = getBacklogAge;
  }

  /** Returns the samples of the current round, which may be incomplete if the broker is slow. */
  async samples(
    queues: readonly string[],
  ): Promise<Pick<Round, "samples" | "ages" | "overdue" | "late">> {
    const { clock } = this.#bq.internals;
    if (queues.length === 0) return { samples: [], ages: [], overdue: [], late: [] };
    // With no round yet (`-Infinity`), start one. With a round in progress (`Infinity`), share it.
    const { endedAtMs = Infinity } = this.#lastRound ?? { endedAtMs: -Infinity };
    if (clock.elapsed() - endedAtMs >= CACHE_TTL_MS) this.#lastRound = this.#startRound(queues);
    const round = this.#lastRound!;
    await sleep(clock, SCRAPE_WAIT_MS, round.done);
    return round;
  }

  async #querySize(queue: string): Promise<QueueSize> {
    const { limitation: notes, ...size } = await this.#bq.size(queue, { gaps: true, cheap: true });
    // A SQL companion may reuse its count if there are many timers. That is normal, so do not warn.
    const limitation = notes?.split("; ").filter((note) => note !== REUSED_COUNT_NOTE).join("; ");
    if (!limitation) return size;
    if (this.#warnedLimitations.first(limitation)) {
      const message = `bq_queue_depth is not exact: ${limitation}`;
      this.#bq.internals.emit({ level: "warn", type: "warning", code: "depthLimited", message });
    }
    return { ...size, limitation };
  }

  /**
   * Returns the age of the backlog that a fair queue keeps in the companion. A fair queue can start
   * new messages before old ones, so `BacklogAge` cannot estimate its age.
   */
  async #fairBacklogAgeMs(queue: string, { ready, timers }: QueueSize): Promise<number> {
    if (ready === 0 || typeof timers !== "number") return 0;
    const link = await this.#bq.internals.companion as InspectionLink;
    return await link.overdueMs(queue, true).catch(() => 0);
  }

  #startRound(queues: readonly string[]): Round {
    const bq = this.#bq;
    const samples: Sample[] = [];
    const ages: Sample[] = [];
    const overdue: Sample[] = [];
    const timerQueries = queues.map(async (queue) => {
      const ms = await (await bq.internals.companion as InspectionLink | undefined)
        ?.overdueMs(
          queue,
        );
      if (ms !== undefined) overdue.push([{ queue }, ms / 1_000]);
    });
    const late: Sample[] = [];
    const scheduleQueries = queues.map(async (queue) => {
      const link = await bq.internals.companion as InspectionLink | undefined;
      const worstFirst = await link?.lateSchedules(queue);
      if (worstFirst) late.push([{ queue }, (worstFirst[0]?.lateMs ?? 0) / 1_000]);
    });
    const depthQueries = (bq.transport.capabilities.size ? queues : []).flatMap((queue) => [
      this.#querySize(queue).then(async (size) => {
        for (const state of ["ready", "delayed", "inFlight"] as const) {
          // While the companion is down, the number of delayed messages is unknown.
          if (state === "delayed" && size.timers === null) continue;
          // The companion's timers are a lower bound, even if the broker's delays are not counted.
          const isLowerBound = state === "delayed" && size.limitation && size.timers !== undefined;
          if (isLowerBound || !size.unknown?.includes(state)) {
            samples.push([{ queue, state }, size[state]]);
          }
        }
        if (size.unknown?.includes("ready")) return;
        const estimatedAgeMs = this.#getBacklogAge(queue).recordDepth(size.ready);
        ages.push([
          { queue },
          Math.max(estimatedAgeMs, await this.#fairBacklogAgeMs(queue, size)) / 1_000,
        ]);
      }),
      this.#querySize(bq.internals.deadLetterQueueOf(queue)).then(({ ready, unknown, timers }) => {
        // A companion outage also marks `ready` as unknown, in case the queue has a fair backlog.
        // A dead-letter queue has none, so the broker's count is still complete.
        if (unknown?.includes("ready") && timers !== null) return;
        samples.push([{ queue, state: "deadLettered" }, ready]);
      }),
    ]);
    const done = Promise.allSettled([...depthQueries, ...timerQueries, ...scheduleQueries]).then(
      () => {
        round.endedAtMs = bq.internals.clock.elapsed();
      },
    );
    const round: Round = { samples, ages, overdue, late, done };
    return round;
  }
}
