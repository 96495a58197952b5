/**
 * The part of a plan that says where it acts, whom it reaches, and what looks wrong about that.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { ReaderGroups } from "../../../transports/kit/tool_support.ts";
import { removesInPlace } from "../../redrive/source.ts";
import { aside, locate, locationOf } from "../model/location.ts";
import { hiddenText } from "../reading/look.ts";
import type { Examined } from "../model/message.ts";
import { type Plan, tally } from "../model/plan.ts";
import { fanOutWarnings } from "./fan_out_warning.ts";
import { statuses } from "../status/status.ts";
import { MAX_SURVEYED, Survey, whyEmpty } from "../status/survey.ts";

/** The members of a plan that a review gives. */
export type Reviewed = Pick<
  Plan,
  "location" | "warnings" | "noWorkerWarnings" | "consumers" | "statuses" | "groups"
>;

/** What a review needs to know of a message on a queue. */
interface Placed extends Pick<Examined, "homeQueue"> {
  readonly stored: { readonly copyFor?: string | undefined; readonly id?: string | undefined };
}

/** The plan that is reviewed. */
export interface ReviewOptions {
  /** The queue that it reads; an import has none. */
  readonly source?: string;
  /** The target, when the user has named one. */
  readonly toQueue?: string | undefined;
  readonly everyGroup?: boolean | undefined;
  readonly signal: AbortSignal | undefined;
}

/** Collects the messages of a plan, and then asks the broker about their way. */
export class Review {
  readonly #bq: BabelQueue;
  readonly #options: ReviewOptions;
  readonly #groups: ReaderGroups | undefined;
  readonly #noWorkerWarnings: string[] = [];
  /** For each target, the groups that will read it; undefined stands for all. */
  readonly #targets: Map<string, Set<string | undefined>> = new Map();
  /** The queues that the messages came from. */
  readonly #homes: Set<string> = new Set();
  /** The targets that are the dead-letter queues of their messages. Nobody needs to consume them. */
  readonly #resting: Set<string> = new Set();
  readonly #byGroup: Map<string, number> = new Map();
  /** The messages that another group has failed on, and those of them that it has read past. */
  readonly #foreign: Map<string, number> = new Map();
  readonly #passed: Map<string, number> = new Map();
  readonly #passTests: Map<string, ((id: string) => boolean) | undefined> = new Map();
  #unnamed = 0;
  /** The dead letters of other groups that stay, and whether one lies before a message of the plan. */
  #foreignStaying = 0;
  #rewritesForeign = false;
  /** The workers on the source whose messages the broker hides. */
  #hiddenWorkers = 0;

  constructor(bq: BabelQueue, options: ReviewOptions) {
    this.#bq = bq;
    this.#options = options;
    this.#groups = bq.transport.forTools?.groups;
  }

  /** Notes a message that the plan imports. */
  addLine({ queue, homeQueue, stored: { copyFor } }: Examined): void {
    const group = this.#groupOf(copyFor, queue);
    this.#addTarget(queue, group);
    if (group !== undefined) tally(this.#byGroup, group);
    if (homeQueue !== "" && this.#bq.internals.deadLetterQueueOf(homeQueue) === queue) {
      this.#resting.add(queue);
    }
  }

  /** Notes a message that the plan leaves on its queue. */
  addStaying({ stored: { copyFor }, homeQueue }: Placed): void {
    if (copyFor === undefined || homeQueue === "") return;
    const group = this.#groupOf(copyFor, homeQueue);
    if (group !== undefined && group !== this.#groups!.own) this.#foreignStaying++;
  }

  /** Notes that workers may hold messages that the plan has not seen. */
  addUnsure(workers: number): void {
    this.#hiddenWorkers = workers;
  }

  /** Notes that the plan takes a message off its queue. */
  addTaken(): void {
    this.#rewritesForeign = this.#foreignStaying > 0 && !removesInPlace(this.#bq.transport);
  }

  /** Notes a message that the plan moves. */
  async addMove({ stored: { copyFor, id }, homeQueue }: Placed, target: string): Promise<void> {
    if (homeQueue !== "" && this.#homes.size < MAX_SURVEYED) this.#homes.add(homeQueue);
    const failedIn = this.#groupOf(copyFor, target);
    const group = this.#options.everyGroup ? undefined : failedIn;
    this.#addTarget(target, group);
    const goesHome = target === homeQueue || this.#options.toQueue === undefined;
    if (group !== undefined) tally(this.#byGroup, group);
    else if (goesHome && !this.#options.everyGroup) this.#unnamed++;
    if (failedIn === undefined || failedIn === this.#groups!.own) return;
    tally(this.#foreign, failedIn);
    if (id !== undefined && (await this.#passTestOf(failedIn))?.(id)) tally(this.#passed, failedIn);
  }

  /**
   * Asks the broker.
   *
   * @param examined The number of messages that the plan has looked at.
   * @throws {BabelQueueError} `invalid_option` when the settings are certainly not those of the workers.
   */
  async result(examined: number): Promise<Reviewed> {
    const bq = this.#bq;
    const { source, signal } = this.#options;
    const warnings = this.#groupWarnings();
    if (this.#hiddenWorkers > 0) {
      warnings.push(`This plan may be incomplete: ${hiddenText(source!, this.#hiddenWorkers)}.`);
    }
    const consumers = new Map<string, number | null>();
    if (source !== undefined && examined === 0) {
      warnings.push(...await whyEmpty(bq, [source], signal && { signal }));
    }
    // A name that is only written in a message proves nothing, unless the source is its dead-letter queue.
    const known = [...this.#homes].filter((home) =>
      bq.internals.deadLetterQueueOf(home) === source
    );
    const survey = new Survey(bq, signal, known);
    const targets = [...this.#targets.keys()];
    if (source === undefined && targets.length > 0) {
      await aside(bq, signal, (signal) => bq.connect({ signal }));
    }
    for (const [at, target] of targets.entries()) {
      if (this.#resting.has(target)) {
        const standing = at < MAX_SURVEYED ? await survey.standingOf(target) : undefined;
        if (standing?.isMissing) warnings.push(standing.absence!);
        else if (standing?.absence) warnings.push(...await survey.elsewhere([target]));
        continue;
      }
      consumers.set(target, null);
      if (at >= MAX_SURVEYED) continue;
      await this.#refuseOtherLayout(target);
      consumers.set(target, await this.#check(survey, target, warnings));
    }
    const queues = [...consumers.keys()].slice(0, MAX_SURVEYED);
    if (source !== undefined && this.#options.toQueue === undefined) {
      warnings.push(...await fanOutWarnings(bq, source, queues, signal));
    }
    const ask = (signal: AbortSignal) => statuses(bq, { queues, signal, cheap: true });
    const rows = queues.length === 0 ? [] : await aside(bq, signal, ask) ?? [];
    for (const { queue } of rows.filter(({ status }) => status.state === "paused")) {
      warnings.push(`'${queue}' is paused, so the messages will wait there until it is resumed.`);
    }
    const first = source ?? targets[0];
    return {
      location: first === undefined ? locationOf(bq) : await locate(bq, first),
      warnings: [...new Set(warnings)],
      noWorkerWarnings: this.#noWorkerWarnings,
      consumers: Object.fromEntries(consumers),
      statuses: Object.fromEntries(rows.map(({ queue, status }) => [queue, status])),
      groups: Object.fromEntries(this.#byGroup),
    };
  }

  #addTarget(target: string, group: string | undefined): void {
    this.#targets.set(target, (this.#targets.get(target) ?? new Set()).add(group));
  }

  /** Adds the warnings of a target, and returns the number of its consumers. */
  async #check(survey: Survey, target: string, warnings: string[]): Promise<number | null> {
    let sum: number | null = 0;
    for (const group of [...this.#targets.get(target)!].slice(0, MAX_SURVEYED)) {
      const { absence, isMissing, consumers } = await survey.standingOf(target, group);
      if (absence !== undefined) {
        warnings.push(absence, ...isMissing ? [] : await survey.elsewhere([target]));
        return consumers;
      }
      sum = sum === null || consumers === null ? null : sum + consumers;
      if (consumers !== 0) continue;
      const { noun, own } = this.#groups ?? {};
      const within = noun === undefined ? "" : ` in the ${noun} '${group ?? own}'`;
      const fate = group === undefined
        ? await survey.hintFor(target)
        : ` If that ${noun} is gone, no other will handle its messages: send them to every group instead.`;
      warnings.push(`No worker is seen on '${target}'${within} now.${fate}`);
      this.#noWorkerWarnings.push(warnings.at(-1)!);
    }
    return sum;
  }

  /** Under the name of its key, a dead-letter queue of another layout can be read, but its target is not that one's. */
  async #refuseOtherLayout(target: string): Promise<void> {
    const { source = "", toQueue, signal } = this.#options;
    const { transport: { forTools }, internals } = this.#bq;
    if (toQueue !== undefined || !forTools?.settingsBehind) return;
    const own = internals.deadLetterQueueOf(target);
    if (source === own || !source.endsWith(own)) return;
    const settings = await aside(this.#bq, signal, () => forTools.settingsBehind!(source, own));
    if (settings === undefined) return;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot send '${source}' to '${target}': its workers have another layout or prefix, and would never ` +
        `see the messages; use ${settings} in the URL, and the name '${own}'`,
    );
  }

  #groupWarnings(): string[] {
    if (this.#groups === undefined) return [];
    const { noun, own, isAssumed } = this.#groups;
    const { source } = this.#options;
    for (const [group, count] of isAssumed ? this.#passed : []) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot send '${source}' again as the default ${noun} '${own}': the ${noun} '${group}' has already taken ` +
          `${count} of these messages off it, and they would run twice; use ${noun}=${group} in the URL`,
      );
    }
    const warnings = [...this.#foreign].map(([group, count]) => {
      const passed = this.#passed.get(group);
      const risk = passed === undefined
        ? `They stay on '${source}' for '${group}', so a redrive there would run them twice`
        : `'${group}' has already taken ${passed} of them off '${source}', so they may run twice`;
      return `${count} of the plan failed in the ${noun} '${group}', but this client reads as '${own}'. ${risk}: ` +
        `use ${noun}=${group} in the URL.`;
    });
    if (this.#rewritesForeign) {
      warnings.push(
        `Dead letters of another ${noun} come before those of the plan, and are republished to the end of ` +
          `'${source}'. That ${noun} then finds each twice, and its redrive would run them twice.`,
      );
    }
    if (this.#unnamed === 0) return warnings;
    const unnamed =
      `${this.#unnamed} of the plan do not record which ${noun} failed, so every ${noun} ` +
      "on their topic will run them.";
    return [...warnings, unnamed];
  }

  #groupOf(mark: string | undefined, target: string): string | undefined {
    if (mark === undefined || this.#groups === undefined) return undefined;
    const start = this.#groups.markStartOf(target);
    return mark.startsWith(start) ? mark.slice(start.length) : undefined;
  }

  async #passTestOf(group: string): Promise<((id: string) => boolean) | undefined> {
    const { source, signal } = this.#options;
    if (!this.#passTests.has(group) && this.#passTests.size < MAX_SURVEYED) {
      const ask = async () => await this.#groups!.passedBy?.(group, source!);
      this.#passTests.set(group, await aside(this.#bq, signal, ask));
    }
    return this.#passTests.get(group);
  }
}
