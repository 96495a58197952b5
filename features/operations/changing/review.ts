/**
 * Checks a plan before the operator confirms it: which broker it acts on, who will consume its
 * messages, and what looks wrong. A planner adds each message to a `Review`, then calls `result`.
 *
 * Several checks concern Kafka and Pulsar, where each consumer _group_ reads the whole dead-letter
 * queue. A dead letter's `copyFor` tag names the group in which it failed. That group is _foreign_
 * if it is not this client's group, and both groups might then redrive the same message.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { ReaderGroups } from "../../../transports/kit/tool_support.ts";
import { removesInPlace } from "../../redrive/source.ts";
import { locate, locationOf, tryOptionalQuery } from "../model/location.ts";
import { describeHiddenMessages } from "../reading/look.ts";
import type { ParsedMessage } from "../model/message.ts";
import { type Plan, tally } from "../model/plan.ts";
import { fanOutWarnings } from "./fan_out_warning.ts";
import { statuses } from "../status/status.ts";
import { MAX_SURVEYED, Survey, whyEmpty } from "../status/survey.ts";

export type Reviewed = Pick<
  Plan,
  "location" | "warnings" | "consumers" | "statuses" | "groups"
>;

/** The queue that a message was published to (`homeQueue`), its group tag and its broker id. */
interface MessageOrigin extends Pick<ParsedMessage, "homeQueue"> {
  readonly stored: { readonly copyFor?: string | undefined; readonly id?: string | undefined };
}

export interface ReviewOptions {
  /** The queue that the plan reads. An import has none. */
  readonly source?: string;
  readonly toQueue?: string | undefined;
  /** True if the targets do not come from the messages, which may name the wrong queue. */
  readonly knowsTargets?: boolean;
  /** True to send the messages to every group, not only to the group in which they failed. */
  readonly everyGroup?: boolean | undefined;
  readonly signal: AbortSignal | undefined;
}

/** Collects facts about a plan's messages, and then queries the broker about their targets. */
export class Review {
  readonly #bq: BabelQueue;
  readonly #options: ReviewOptions;
  readonly #consumerGroups: ReaderGroups | undefined;
  /** For each target, the groups that will read the messages. `undefined` means every group. */
  readonly #groupsByTarget: Map<string, Set<string | undefined>> = new Map();
  /** The queues that the moved messages were originally published to. */
  readonly #homeQueues: Set<string> = new Set();
  /** Targets that are their messages' own dead-letter queues, and so need no consumer. */
  readonly #deadLetterTargets: Set<string> = new Set();
  readonly #countByGroup: Map<string, number> = new Map();
  /** The number of planned messages that failed in each foreign group. */
  readonly #foreignCounts: Map<string, number> = new Map();
  /** How many of those messages each group has already read past on the dead-letter queue. */
  readonly #readPastCounts: Map<string, number> = new Map();
  readonly #readPastTests: Map<string, ((id: string) => boolean) | undefined> = new Map();
  /** Messages that every group will run, because they do not record which group failed. */
  #ungroupedCount = 0;
  /** The number of foreign dead letters so far that the plan leaves on the queue. */
  #foreignStayingCount = 0;
  /** True if such a dead letter precedes a planned message, and `apply` must republish it. */
  #republishesForeign = false;
  /** The number of workers on the source whose in-flight messages the broker does not show. */
  #hiddenWorkers = 0;

  constructor(bq: BabelQueue, options: ReviewOptions) {
    this.#bq = bq;
    this.#options = options;
    this.#consumerGroups = bq.transport.forTools?.groups;
  }

  addImport({ queue, homeQueue, stored: { copyFor } }: ParsedMessage): void {
    const group = this.#parseGroupTag(copyFor, queue);
    this.#addTarget(queue, group);
    if (group !== undefined) tally(this.#countByGroup, group);
    if (homeQueue !== "" && this.#bq.internals.deadLetterQueueOf(homeQueue) === queue) {
      this.#deadLetterTargets.add(queue);
    }
  }

  addStaying({ stored: { copyFor }, homeQueue }: MessageOrigin): void {
    if (copyFor === undefined || homeQueue === "") return;
    const group = this.#parseGroupTag(copyFor, homeQueue);
    if (group !== undefined && group !== this.#consumerGroups!.own) this.#foreignStayingCount++;
  }

  /** Records that this many workers may hold messages that the plan could not see. */
  setHiddenWorkers(workerCount: number): void {
    this.#hiddenWorkers = workerCount;
  }

  /** Records that the plan takes a message. Call this and `addStaying` in queue order. */
  addTaken(): void {
    this.#republishesForeign = this.#foreignStayingCount > 0 && !removesInPlace(this.#bq.transport);
  }

  async addMove(
    { stored: { copyFor, id }, homeQueue }: MessageOrigin,
    target: string,
  ): Promise<void> {
    if (homeQueue !== "" && this.#homeQueues.size < MAX_SURVEYED) this.#homeQueues.add(homeQueue);
    const failedGroup = this.#parseGroupTag(copyFor, target);
    const group = this.#options.everyGroup ? undefined : failedGroup;
    this.#addTarget(target, group);
    const returnsToOriginalQueue = target === homeQueue || this.#options.toQueue === undefined;
    if (group !== undefined) tally(this.#countByGroup, group);
    else if (returnsToOriginalQueue && !this.#options.everyGroup) this.#ungroupedCount++;
    if (failedGroup === undefined || failedGroup === this.#consumerGroups!.own) return;
    tally(this.#foreignCounts, failedGroup);
    if (id !== undefined && (await this.#loadReadPastTest(failedGroup))?.(id)) {
      tally(this.#readPastCounts, failedGroup);
    }
  }

  /**
   * Queries the broker about the targets, and returns the findings.
   *
   * @throws {BabelQueueError} `invalid_option` if this client's settings are certain to differ from
   *   the workers' settings.
   */
  async result(examinedCount: number): Promise<Reviewed> {
    const bq = this.#bq;
    const { source, signal } = this.#options;
    const warnings = this.#groupWarnings();
    if (this.#hiddenWorkers > 0) {
      warnings.push(
        `This plan may be incomplete: ${describeHiddenMessages(source!, this.#hiddenWorkers)}.`,
      );
    }
    const consumersByTarget = new Map<string, number | null>();
    if (source !== undefined && examinedCount === 0) {
      warnings.push(...await whyEmpty(bq, [source], signal && { signal }));
    }
    // A queue name in a message does not prove that the queue is in use. Trust the name only if the
    // source is that queue's dead-letter queue.
    const knownQueues = [...this.#homeQueues].filter((home) =>
      bq.internals.deadLetterQueueOf(home) === source
    );
    const survey = new Survey(bq, signal, knownQueues);
    const targets = [...this.#groupsByTarget.keys()];
    if (source === undefined && targets.length > 0) {
      await tryOptionalQuery(bq, signal, (signal) => bq.connect({ signal }));
    }
    for (const [index, target] of targets.entries()) {
      if (this.#deadLetterTargets.has(target)) {
        const existence = index < MAX_SURVEYED ? await survey.checkQueue(target) : undefined;
        if (existence?.isMissing) warnings.push(existence.absenceText!);
        else if (existence?.absenceText) warnings.push(...await survey.elsewhere([target]));
        continue;
      }
      consumersByTarget.set(target, null);
      if (index >= MAX_SURVEYED) continue;
      await this.#assertSameLayout(target);
      consumersByTarget.set(target, await this.#checkTarget(survey, target, warnings));
    }
    const queues = [...consumersByTarget.keys()].slice(0, MAX_SURVEYED);
    if (
      source !== undefined && this.#options.toQueue === undefined && !this.#options.knowsTargets
    ) {
      warnings.push(...await fanOutWarnings(bq, source, queues, signal));
    }
    const readStatuses = (signal: AbortSignal) => statuses(bq, { queues, signal, cheap: true });
    const queueStatuses = queues.length === 0
      ? []
      : await tryOptionalQuery(bq, signal, readStatuses) ?? [];
    for (const { queue } of queueStatuses.filter(({ status }) => status.state === "paused")) {
      warnings.push(`'${queue}' is paused, so the messages will wait there until it is resumed.`);
    }
    const firstQueue = source ?? targets[0];
    return {
      location: firstQueue === undefined ? locationOf(bq) : await locate(bq, firstQueue),
      warnings: [...new Set(warnings)],
      consumers: Object.fromEntries(consumersByTarget),
      statuses: Object.fromEntries(queueStatuses.map(({ queue, status }) => [queue, status])),
      groups: Object.fromEntries(this.#countByGroup),
    };
  }

  #addTarget(target: string, group: string | undefined): void {
    this.#groupsByTarget.set(target, (this.#groupsByTarget.get(target) ?? new Set()).add(group));
  }

  /** Appends a target's warnings, and returns its number of consumers, or null if unknown. */
  async #checkTarget(survey: Survey, target: string, warnings: string[]): Promise<number | null> {
    let total: number | null = 0;
    for (const group of [...this.#groupsByTarget.get(target)!].slice(0, MAX_SURVEYED)) {
      const { absenceText: absence, isMissing, consumers } = await survey.checkQueue(target, group);
      // `absenceText` is a warning that the broker does not have or list the queue. If that is not
      // certain, also report where other settings, such as another prefix, would find messages.
      if (absence !== undefined) {
        warnings.push(absence, ...isMissing ? [] : await survey.elsewhere([target]));
        return consumers;
      }
      total = total === null || consumers === null ? null : total + consumers;
      if (consumers !== 0) continue;
      const { noun, own: ownGroup } = this.#consumerGroups ?? {};
      const groupText = noun === undefined ? "" : ` in the ${noun} '${group ?? ownGroup}'`;
      const hint = group === undefined
        ? await survey.hintFor(target)
        : ` If that ${noun} no longer exists, these messages will never be handled, because they ` +
          `are addressed only to that ${noun}. In that case, send them to every group instead.`;
      warnings.push(`No running worker was found on '${target}'${groupText}.${hint}`);
    }
    return total;
  }

  /**
   * Throws if the target's workers use another Redis layout or prefix. Their dead-letter queue can
   * still be read under its full key, but its messages would go to a key that they never read.
   */
  async #assertSameLayout(target: string): Promise<void> {
    const { source = "", toQueue, signal } = this.#options;
    const { transport: { forTools }, internals } = this.#bq;
    if (toQueue !== undefined || !forTools?.settingsBehind) return;
    const expectedDlq = internals.deadLetterQueueOf(target);
    if (source === expectedDlq || !source.endsWith(expectedDlq)) return;
    const workerSettings = await tryOptionalQuery(
      this.#bq,
      signal,
      () => forTools.settingsBehind!(source, expectedDlq),
    );
    if (workerSettings === undefined) return;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot send messages from '${source}' to '${target}': the target's workers use a ` +
        "different layout or prefix than this client, and would never see the messages. To match " +
        `the workers, use ${workerSettings} in the URL, and specify '${expectedDlq}' as the ` +
        "dead-letter queue",
    );
  }

  /**
   * Returns the warnings about consumer groups. Throws instead if this client's group is only the
   * default, and a foreign group has already read past one of the planned messages.
   */
  #groupWarnings(): string[] {
    if (this.#consumerGroups === undefined) return [];
    const { noun, own: ownGroup, isAssumed: isDefaultGroup } = this.#consumerGroups;
    const { source } = this.#options;
    for (const [group, count] of isDefaultGroup ? this.#readPastCounts : []) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot resend messages from '${source}' as the default ${noun} '${ownGroup}': ` +
          `${count} of these messages would run twice, because the ${noun} '${group}' has ` +
          `already taken them. Each ${noun} has its own position in that queue, so this client ` +
          `still sees them. To see only the messages that '${group}' has not taken yet, use ` +
          `${noun}=${group} in the URL`,
      );
    }
    const warnings = [...this.#foreignCounts].map(([group, count]) => {
      const readPastCount = this.#readPastCounts.get(group);
      const risk = readPastCount === undefined
        ? `Each ${noun} has its own position in '${source}', so a later redrive as '${group}' ` +
          "would run these messages a second time"
        : `'${group}' has already taken ${readPastCount} of them off '${source}', so they may run twice`;
      return `${count} of the plan's messages failed in the ${noun} '${group}', but this client ` +
        `reads as '${ownGroup}'. ${risk}. To read as '${group}' instead, use ${noun}=${group} in ` +
        "the URL.";
    });
    if (this.#republishesForeign) {
      warnings.push(
        `To reach the plan's messages, this operation will republish another ${noun}'s dead ` +
          `letters to the end of '${source}'. That ${noun} has its own position in the queue, ` +
          `and will see both the originals and the copies, so a redrive as that ${noun} would ` +
          "run each message twice.",
      );
    }
    if (this.#ungroupedCount === 0) return warnings;
    const ungroupedWarning =
      `For ${this.#ungroupedCount} of the plan's messages, there is no record of which ${noun} ` +
      `they failed in, so every ${noun} on their topic will run them.`;
    return [...warnings, ungroupedWarning];
  }

  #parseGroupTag(tag: string | undefined, target: string): string | undefined {
    if (tag === undefined || this.#consumerGroups === undefined) return undefined;
    const prefix = this.#consumerGroups.markStartOf(target);
    return tag.startsWith(prefix) ? tag.slice(prefix.length) : undefined;
  }

  /** Returns a cached predicate: has `group` already read past this message on the source? */
  async #loadReadPastTest(group: string): Promise<((id: string) => boolean) | undefined> {
    const { source, signal } = this.#options;
    if (!this.#readPastTests.has(group) && this.#readPastTests.size < MAX_SURVEYED) {
      const query = async () => await this.#consumerGroups!.passedBy?.(group, source!);
      this.#readPastTests.set(group, await tryOptionalQuery(this.#bq, signal, query));
    }
    return this.#readPastTests.get(group);
  }
}
