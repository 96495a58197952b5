/**
 * Asks the broker for the depth of queues, and the companion for overdue timers and late schedules, on behalf of a scrape.
 *
 * @module
 */

import { Once } from "../../core/once.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import type { CompanionLink } from "../../runtime/delivery/companion_link.ts";
import { REUSED_COUNT } from "../../internal/util/reused_count.ts";
import { sleep } from "../../internal/util/time_outs.ts";
import type { QueueSize } from "../../transports/kit/transport.ts";
import type { BacklogAge } from "./backlog_age.ts";
import type { Sample } from "./prometheus.ts";

/** Time for which one count serves every scrape, in milliseconds. */
const MAX_AGE_MS = 5_000;
/** Wait of a scrape for the counts, in milliseconds. Prometheus gives it ten seconds. */
const TIMEOUT_MS = 3_000;

/** The counts of one moment; those that the broker has not answered yet are missing. */
interface Counting {
  readonly samples: Sample[];
  readonly ages: Sample[];
  readonly overdue: Sample[];
  readonly late: Sample[];
  readonly done: Promise<unknown>;
  endedAtMs?: number;
}

/** Counts queues, one round at a time. A count that the broker cannot tell has no sample, so that it never reads as empty. */
export class Depths {
  readonly #bq: BabelQueue;
  readonly #ageOf: (queue: string) => BacklogAge;
  readonly #warned: Once = new Once();
  #last: Counting | undefined;

  constructor(bq: BabelQueue, ageOf: (queue: string) => BacklogAge) {
    this.#bq = bq;
    this.#ageOf = ageOf;
  }

  async samples(
    queues: readonly string[],
  ): Promise<Pick<Counting, "samples" | "ages" | "overdue" | "late">> {
    const { clock } = this.#bq.internals;
    if (queues.length === 0) return { samples: [], ages: [], overdue: [], late: [] };
    const { endedAtMs = Infinity } = this.#last ?? { endedAtMs: -Infinity };
    if (clock.elapsed() - endedAtMs >= MAX_AGE_MS) this.#last = this.#count(queues);
    const counting = this.#last!;
    await sleep(clock, TIMEOUT_MS, counting.done);
    return counting;
  }

  async #size(queue: string): Promise<QueueSize> {
    const { limitation: notes, ...size } = await this.#bq.size(queue, { gaps: true, cheap: true });
    // Many timers are no fault, and need no warning.
    const limitation = notes?.split("; ").filter((note) => note !== REUSED_COUNT).join("; ");
    if (!limitation) return size;
    if (this.#warned.first(limitation)) {
      const message = `bq_queue_depth is not exact: ${limitation}`;
      this.#bq.internals.emit({ level: "warn", type: "warning", code: "depthLimited", message });
    }
    return { ...size, limitation };
  }

  /** On a fair queue new messages start before old ones, so only its line can tell the age. */
  async #lineAgeMs(queue: string, { ready, timers }: QueueSize): Promise<number> {
    if (ready === 0 || typeof timers !== "number") return 0;
    const link = await this.#bq.internals.companion as CompanionLink;
    return await link.overdueMs(queue, true).catch(() => 0);
  }

  #count(queues: readonly string[]): Counting {
    const bq = this.#bq;
    const samples: Sample[] = [];
    const ages: Sample[] = [];
    const overdue: Sample[] = [];
    const timers = queues.map(async (queue) => {
      const ms = await (await bq.internals.companion as CompanionLink | undefined)?.overdueMs(
        queue,
      );
      if (ms !== undefined) overdue.push([{ queue }, ms / 1_000]);
    });
    const late: Sample[] = [];
    const schedules = queues.map(async (queue) => {
      const link = await bq.internals.companion as CompanionLink | undefined;
      const found = await link?.lateSchedules(queue);
      if (found) late.push([{ queue }, (found[0]?.lateMs ?? 0) / 1_000]);
    });
    const counts = (bq.transport.capabilities.size ? queues : []).flatMap((queue) => [
      this.#size(queue).then(async (size) => {
        for (const state of ["ready", "delayed", "inFlight"] as const) {
          // While the companion is down, the number of delayed messages is unknown.
          if (state === "delayed" && size.timers === null) continue;
          // Its timers are a lower bound where the broker's own delays are left out.
          const isBound = state === "delayed" && size.limitation && size.timers !== undefined;
          if (isBound || !size.unknown?.includes(state)) {
            samples.push([{ queue, state }, size[state]]);
          }
        }
        if (size.unknown?.includes("ready")) return;
        const countedMs = this.#ageOf(queue).counted(size.ready);
        ages.push([{ queue }, Math.max(countedMs, await this.#lineAgeMs(queue, size)) / 1_000]);
      }),
      this.#size(bq.internals.deadLetterQueueOf(queue)).then(({ ready }) => {
        samples.push([{ queue, state: "deadLettered" }, ready]);
      }),
    ]);
    const done = Promise.allSettled([...counts, ...timers, ...schedules]).then(() => {
      counting.endedAtMs = bq.internals.clock.elapsed();
    });
    const counting: Counting = { samples, ages, overdue, late, done };
    return counting;
  }
}
