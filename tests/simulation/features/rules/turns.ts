/**
 * Rule 8: while the companion is up and every worker has the option `fair`, a message of the small tenant waits for
 * no backlog of another one.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { Taken } from "../broker.ts";
import type { Client } from "../client.ts";
import { MAX_DUPLICATES } from "../features.ts";
import type { Tenant, Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/** The time in which the workers find a backlog and move it, in milliseconds. */
const SWEEP_MS = 3_000;
/** The workers have noticed the end of an outage after so many milliseconds. */
const BACK_MS = 8_000;
/** The messages of one key that wait in a worker with `perKey`. */
const KEY_BUFFER = 20;

/** The wait of one message of the small tenant. */
interface Wait {
  readonly sinceMs: number;
  /** The number of starts with which each other tenant may pass it, and with which each has. */
  readonly mayPass: number;
  readonly passed: Map<Tenant, number>;
}

/** After the time of a sweep, it counts the first starts of each other tenant that pass a message of the small one. */
export class Turns implements Rule {
  readonly #world: World;
  readonly #started: Set<Work> = new Set();
  /** The time at which each work first came back from the line. It has had its turn, even if it is moved again. */
  readonly #releasedAtMs: Map<Work, number> = new Map();
  #waits: Map<Work, Wait> = new Map();
  /** Beyond its bound, a line lets messages run in the broker's order. */
  #wasFull = false;

  constructor(world: World) {
    this.#world = world;
  }

  event(_client: Client, event: BabelQueueEvent): void {
    this.#wasFull ||= event.type === "warning" && event.code === "fairQueueFull";
    // During an outage messages meet a rate limit in the broker's order, and then wait for that turn.
    if (event.type !== "deferred" || !this.#world.stores.hasFailed("companion")) return;
    const work = this.#world.byId.get(event.messageId)!;
    if (work.tenant === "small") this.#started.add(work);
  }

  delivered({ work }: Taken): void {
    if (work.movedAtMs === undefined || this.#releasedAtMs.has(work)) return;
    this.#releasedAtMs.set(work, this.#world.time.nowMs);
  }

  look(): void {
    const { works, workers, time: { nowMs } } = this.#world;
    // What a worker has prefetched waits for that worker's slots, with or without a line.
    const prefetched = new Set(
      workers.flatMap(({ held }) => [...held.values()])
        .filter(({ isInIntake }) => !isInIntake).map(({ work }) => work),
    );
    const waiting = !this.#isCalm()
      ? []
      : works.filter((work) =>
        work.tenant === "small" && work.hasArrived && !work.hasEnded && !work.isCancelled &&
        !work.isUnknown && !work.mayBeSkipped && !prefetched.has(work) && !this.#started.has(work)
      );
    const newWait = (): Wait => ({ sinceMs: nowMs, mayPass: this.#mayPass(), passed: new Map() });
    this.#waits = new Map(waiting.map((work) => [work, this.#waits.get(work) ?? newWait()]));
  }

  handlerBegins({ work, item, passedOnAtMs = 0 }: Taken): void {
    const world = this.#world;
    const isFirst = !this.#started.has(work) && item.deliveries === 1;
    this.#started.add(work);
    if (this.#waits.delete(work) || work.tenant === "small" || !isFirst) return;
    for (const [small, wait] of this.#waits) {
      const turnAtMs = this.#releasedAtMs.get(work) ?? passedOnAtMs;
      if (turnAtMs < wait.sinceMs + SWEEP_MS) continue;
      const count = (wait.passed.get(work.tenant) ?? 0) + 1;
      wait.passed.set(work.tenant, count);
      if (count > wait.mayPass) {
        world.broken("8 the keys take turns", `${small} is passed by ${work}`);
      }
    }
  }

  /** What the workers have taken already, and a turn for each other message of the small tenant. */
  #mayPass(): number {
    const { settings: { concurrency, batchSize, perKey, options }, workers, works } = this.#world;
    const window = Math.max(2 * concurrency * batchSize, options.prefetch ?? 0);
    const turns = works.filter(({ tenant, hasEnded }) => tenant === "small" && !hasEnded).length;
    const twins = this.#world.has("duplicates") ? turns + MAX_DUPLICATES : 0;
    const each = window + turns + twins + (perKey ? KEY_BUFFER : 0);
    return each * workers.filter(({ isWorking }) => isWorking).length;
  }

  #isCalm(): boolean {
    const { workers, stores, broker, time: { nowMs }, troubledUntilMs, keyPausedUntilMs } =
      this.#world;
    if (this.#wasFull || broker.hasSuspect) return false;
    if (nowMs < Math.max(troubledUntilMs, keyPausedUntilMs.small)) return false;
    if (stores.hasFailedSince("companion", nowMs - BACK_MS) || this.#world.isIn(broker.full)) {
      return false;
    }
    return workers.every((one) => !one.isAlive || (one.isFair && one.isWorking && !one.isPaused));
  }
}
