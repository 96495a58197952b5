/**
 * Checks whether queues exist and how many consumers they have. Operations that move messages use
 * this to warn about their target queues, and `whyEmpty` uses it to explain an empty result.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { abortSignal, checkOptions } from "../../../internal/util/option_checks.ts";
import type { SignalOptions } from "../../../transports/kit/transport.ts";
import { companionAdmin } from "../../companion/mod.ts";
import { tryOptionalQuery } from "../model/location.ts";
import { requireClient } from "../model/client_of.ts";
import { nearest } from "../../../internal/util/nearest.ts";
import { queueList, resolveQueues } from "../reading/queues.ts";
import { hasCompanion } from "../reading/timers.ts";
import { type FoundWorker, workersIn } from "../reading/workers.ts";

/** Maximum number of queues that one operation checks. */
export const MAX_SURVEYED = 20;

export interface QueueCheck {
  /** A sentence for the user, if the broker does not have or list the queue. May suggest a name. */
  readonly absenceText: string | undefined;
  /** True if the broker confirms that the queue does not exist, rather than just not listing it. */
  readonly isMissing?: true;
  /** The number of consumers. Null if the broker does not count them, and no worker reports. */
  readonly consumers: number | null;
}

/**
 * Runs the checks for one operation, and lists the queues and the workers at most once. A query
 * that fails or times out gives an unknown result instead of an error.
 */
export class Survey {
  readonly #bq: BabelQueue;
  readonly #signal: AbortSignal | undefined;
  readonly #knownNames: readonly string[];
  #listedNames: Promise<readonly string[] | undefined> | undefined;
  #workers: Promise<readonly FoundWorker[]> | undefined;

  /** @param knownNames Queues known to be in use, in case the broker does not list them all. */
  constructor(bq: BabelQueue, signal: AbortSignal | undefined, knownNames: readonly string[] = []) {
    this.#bq = bq;
    this.#signal = signal;
    this.#knownNames = knownNames;
  }

  /** Checks one queue. If the broker has consumer groups, `group` selects the one to count. */
  async checkQueue(queue: string, group?: string): Promise<QueueCheck> {
    const { forTools } = this.#bq.transport;
    const usage = forTools?.useOf && await this.#tryQuery(() => forTools.useOf!(queue, group));
    const consumers = usage?.consumers ?? await this.#countWorkers(queue);
    const exists = usage?.exists ?? (consumers ? true : await this.#checkExists(queue));
    if (exists === false) {
      const absenceText = `'${queue}' does not exist.${await this.hintFor(queue)}`;
      return { absenceText, isMissing: true, consumers: 0 };
    }
    // On Redis an empty queue has no key, so an unlisted name is suspect only if nothing uses it.
    const isUnlisted = exists === undefined && !this.#knownNames.includes(queue) &&
      (await this.#listQueues())?.includes(queue) === false;
    if (!isUnlisted) return { absenceText: undefined, consumers };
    const absence =
      `The broker does not list the queue '${queue}': the queue is empty, or its name is wrong.`;
    return { absenceText: absence + await this.hintFor(queue), consumers };
  }

  /** Returns a sentence that suggests a similar name, with a leading space, or "" if none. */
  async hintFor(queue: string): Promise<string> {
    const similarName = nearest(queue, [...this.#knownNames, ...await this.#listQueues() ?? []]);
    return similarName === undefined ? "" : ` The nearest name is '${similarName}'.`;
  }

  /** Describes where other settings, such as another prefix or group, would find messages. */
  async elsewhere(queues: readonly string[]): Promise<readonly string[]> {
    const { forTools } = this.#bq.transport;
    if (forTools?.elsewhere === undefined) return [];
    return await this.#tryQuery((signal) => forTools.elsewhere!(queues, signal)) ??
      [
        "Could not check whether the broker has messages under other connection settings, such " +
        "as another prefix or group. Run 'bq doctor' for more checks.",
      ];
  }

  /** Returns whether the queue exists, or undefined if it seems empty or cannot be checked. */
  async #checkExists(queue: string): Promise<boolean | undefined> {
    const { transport } = this.#bq;
    const { size: canCount, peek, peekReceives } = transport.capabilities;
    // Peek first: Service Bus counts by reading the whole queue, and one message is proof enough.
    const peekOne = () =>
      Array.fromAsync(transport.peek!(queue, { max: 1, "~skipThrottled": true }));
    if (peek && !peekReceives && (await this.#tryQuery(peekOne))?.length) return true;
    if (!canCount) return undefined;
    const size = await this.#tryQuery(() => transport.size!(queue, { gaps: true }));
    if (size?.missing) return false;
    return size && size.ready + size.delayed + size.inFlight > 0 || undefined;
  }

  /** Returns null instead of 0, because workers that do not use the companion are not listed. */
  async #countWorkers(queue: string): Promise<number | null> {
    if (!hasCompanion(this.#bq)) return null;
    return await this.#tryQuery(async () => {
      const admin = await companionAdmin(this.#bq);
      const wantedFullName = admin.fullNameOf(queue);
      this.#workers ??= admin.workers().then(workersIn);
      const workers = await this.#workers;
      return workers.filter(({ fullName }) => fullName === wantedFullName).length || null;
    }) ?? null;
  }

  #listQueues(): Promise<readonly string[] | undefined> {
    return this.#listedNames ??= this.#tryQuery(async (signal) => {
      const { pairs } = await resolveQueues(this.#bq, undefined, signal, true);
      return pairs.flatMap(({ queue, deadLetterQueue }) => [queue, deadLetterQueue]);
    });
  }

  #tryQuery<T>(query: (signal: AbortSignal) => Promise<T>): Promise<T | undefined> {
    return tryOptionalQuery(this.#bq, this.#signal, query);
  }
}

/**
 * Checks the likely causes of an empty result: a different layout, prefix, database, group or
 * subscription, or a misspelled queue name. It never receives a message.
 *
 * @param bq The client.
 * @param queues The queues that seem empty. Pass an empty list if the broker lists no queues.
 * @param options An abort signal.
 * @returns One sentence per cause found. If there are none, the queues are most likely just empty.
 */
export async function whyEmpty(
  bq: BabelQueue,
  queues: readonly string[],
  options: SignalOptions = {},
): Promise<readonly string[]> {
  const { signal } = checkOptions(options, { signal: abortSignal });
  queueList("queues", queues);
  await requireClient(bq).connect(signal && { signal });
  const survey = new Survey(bq, signal);
  const queuesToCheck = queues.slice(0, MAX_SURVEYED);
  const causes = [...await survey.elsewhere(queuesToCheck)];
  if (causes.length > 0) return causes;
  for (const queue of queuesToCheck) {
    const { absenceText, isMissing } = await survey.checkQueue(queue);
    if (absenceText === undefined) continue;
    // An unlisted queue may simply be empty, so mention it only if there is a similar name.
    if (isMissing || await survey.hintFor(queue) !== "") causes.push(absenceText);
  }
  return causes;
}
