/**
 * Rule 8: while the companion store is up and every worker has the option `fair`, a message of the
 * lightly loaded tenant "small" does not wait for another tenant's backlog. Fair workers _sweep_ a
 * backlog from the broker into the _line_, a list in the companion where the tenants take turns.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { DeliveryRecord } from "../broker.ts";
import type { Client } from "../client.ts";
import { MAX_DUPLICATES } from "../features.ts";
import type { Tenant, Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/** The time that the workers get to find a backlog and move it to the line. */
const SWEEP_MS = 3_000;
/** Within this time, the workers notice that an outage is over. */
const OUTAGE_GRACE_MS = 8_000;
/** How many messages of one key may wait in a worker with `perKey`. */
const MAX_WAITING_PER_KEY = 20;

/** The wait of one message of the small tenant. */
interface Wait {
  readonly sinceMs: number;
  /** How many messages of each other tenant may overtake this one, and how many already have. */
  readonly mayPass: number;
  readonly passed: Map<Tenant, number>;
}

/** Counts the first runs that overtake a small tenant's message, once it has waited `SWEEP_MS`. */
export class Turns implements Rule {
  readonly #world: World;
  /** The messages that have started, or that are exempt from the rule. */
  readonly #hadTurn: Set<Work> = new Set();
  /** When each message first came back from the line. That is its turn, even if swept again. */
  readonly #releasedAtMs: Map<Work, number> = new Map();
  #waits: Map<Work, Wait> = new Map();
  /** True once the line was full, which lets messages run in the broker's order. */
  #wasLineFull = false;

  constructor(world: World) {
    this.#world = world;
  }

  event(_client: Client, event: BabelQueueEvent): void {
    this.#wasLineFull ||= event.type === "warning" && event.code === "fairQueueFull";
    // During an outage, messages reach a rate limit in the broker's order. A deferred message then
    // waits for the turn that the limit gave it, so it is exempt from this rule.
    if (event.type !== "deferred" || !this.#world.stores.hasFailed("companion")) return;
    const work = this.#world.byId.get(event.messageId)!;
    if (work.tenant === "small") this.#hadTurn.add(work);
  }

  delivered({ work }: DeliveryRecord): void {
    if (work.movedAtMs === undefined || this.#releasedAtMs.has(work)) return;
    this.#releasedAtMs.set(work, this.#world.time.nowMs);
  }

  checkPeriodically(): void {
    const { works, workers, time: { nowMs } } = this.#world;
    // Prefetched messages wait for their own worker's slots, with or without a line.
    const prefetched = new Set(
      workers.flatMap(({ held }) => [...held.values()])
        .filter(({ isInIntake }) => !isInIntake).map(({ work }) => work),
    );
    const waiting = !this.#isRuleInForce()
      ? []
      : works.filter((work) =>
        work.tenant === "small" && work.hasArrived && !work.hasEnded && !work.isCancelled &&
        !work.isUnknown && !work.mayBeSkipped && !prefetched.has(work) && !this.#hadTurn.has(work)
      );
    const newWait = (): Wait => ({
      sinceMs: nowMs,
      mayPass: this.#allowedOvertakes(),
      passed: new Map(),
    });
    this.#waits = new Map(waiting.map((work) => [work, this.#waits.get(work) ?? newWait()]));
  }

  handlerBegins({ work, item, passedOnAtMs = 0 }: DeliveryRecord): void {
    const world = this.#world;
    const isFirstRun = !this.#hadTurn.has(work) && item.deliveries === 1;
    this.#hadTurn.add(work);
    if (this.#waits.delete(work) || work.tenant === "small" || !isFirstRun) return;
    for (const [smallWork, wait] of this.#waits) {
      // Between queues, `priority` decides the order.
      if (smallWork.queue !== work.queue) continue;
      // A message that was never in the line got its turn when it left the worker's receive buffer.
      const turnAtMs = this.#releasedAtMs.get(work) ?? passedOnAtMs;
      if (turnAtMs < wait.sinceMs + SWEEP_MS) continue;
      const overtakes = (wait.passed.get(work.tenant) ?? 0) + 1;
      wait.passed.set(work.tenant, overtakes);
      if (overtakes > wait.mayPass) {
        world.reportViolation("8 the keys take turns", `${smallWork} is passed by ${work}`);
      }
    }
  }

  /** Returns the limit per tenant: what the workers may hold, plus a turn per "small" message. */
  #allowedOvertakes(): number {
    const { settings: { concurrency, batchSize, perKey, options }, workers, works } = this.#world;
    const window = Math.max(2 * concurrency * batchSize, options.prefetch ?? 0);
    const turns = works.filter(({ tenant, hasEnded }) => tenant === "small" && !hasEnded).length;
    const duplicates = this.#world.has("duplicates") ? turns + MAX_DUPLICATES : 0;
    const perWorker = window + turns + duplicates + (perKey ? MAX_WAITING_PER_KEY : 0);
    const working = workers.filter(({ isWorking }) => isWorking).map(({ name }) => name);
    // Each worker numbers its own rounds, and its entries keep those turns after it has gone.
    const movers = new Set(works.filter(({ isInLine }) => isInLine).map(({ movedBy }) => movedBy));
    return perWorker * working.length + turns * movers.difference(new Set(working)).size;
  }

  #isRuleInForce(): boolean {
    const {
      workers,
      stores,
      broker,
      time: { nowMs },
      excusedUntilMs: troubledUntilMs,
      keyPausedUntilMs,
    } = this.#world;
    if (this.#wasLineFull || broker.hasSuspect) return false;
    if (nowMs < Math.max(troubledUntilMs, keyPausedUntilMs.small)) return false;
    if (
      stores.hasFailedSince("companion", nowMs - OUTAGE_GRACE_MS) ||
      this.#world.isDuring(broker.full)
    ) {
      return false;
    }
    // Between the workers of a deploy, there may be none to sweep the backlog.
    const living = workers.filter(({ isAlive }) => isAlive);
    return living.length > 0 &&
      living.every(({ isFair, isWorking, isPaused }) => isFair && isWorking && !isPaused);
  }
}
