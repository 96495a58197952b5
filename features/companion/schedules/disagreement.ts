/**
 * Tracks whether a schedule's stored record differs from this instance's declaration. That is
 * normal during a deploy, so only a lasting or unrelated difference causes a warning.
 *
 * @module
 */

import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { ScheduleRecord } from "../ticks/record.ts";

/** Declarations that differ for longer than this are a conflict, and not a deploy in progress. */
const MAX_DEPLOY_MS = 900_000;

type Identity = Pick<ScheduleRecord, "name" | "urn" | "queue">;

export class Disagreement {
  /** True once the record has differed, even if it agrees again. */
  hasOccurred = false;
  readonly #host: CompanionHost;
  readonly #own: Identity;
  /** Since when the record has differed. Undefined while it agrees. */
  #sinceMs: number | undefined;
  #hasWarned = false;

  constructor(host: CompanionHost, own: Identity) {
    this.#host = host;
    this.#own = own;
  }

  end(): void {
    this.#sinceMs = undefined;
  }

  /** Warns once if the disagreement outlasts a deploy, or if both the queue and the URN differ. */
  observe({ queue, urn }: ScheduleRecord, nowMs: number): void {
    this.#sinceMs = Math.min(this.#sinceMs ?? nowMs, nowMs);
    this.hasOccurred = true;
    const isUnrelated = urn !== this.#own.urn && queue !== this.#own.queue;
    if (this.#hasWarned || (!isUnrelated && nowMs - this.#sinceMs < MAX_DEPLOY_MS)) return;
    this.#hasWarned = true;
    const message = `another instance declares the schedule '${this.#own.name}' differently (URN ` +
      `'${urn}', queue '${queue}'), and only the latest declaration runs. If these are separate ` +
      "schedules, give each a unique name. If the declarations are identical, check that the " +
      "rule's `nextRun` depends only on its argument: a result that varies looks like a " +
      "different declaration, and causes skipped runs";
    this.#host.emit({ level: "warn", type: "warning", code: "scheduleConflict", message });
  }
}
