/**
 * Asks whether queues exist and who consumes them: for the targets of a plan, and for an empty answer.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { abortSignal, checkOptions } from "../../../internal/util/option_checks.ts";
import type { SignalOptions } from "../../../transports/kit/transport.ts";
import { companionAdmin } from "../../companion/mod.ts";
import { aside } from "../model/location.ts";
import { clientOf } from "../model/client_of.ts";
import { nearest } from "../../../internal/util/nearest.ts";
import { queueList, queuesOf } from "../reading/queues.ts";
import { hasCompanion } from "../reading/timers.ts";
import { type FoundWorker, workersIn } from "../reading/workers.ts";

/** Maximum number of queues that one operation asks about. */
export const MAX_SURVEYED = 20;

/** What is known of one queue. */
export interface Standing {
  /** A sentence that says that the broker does not have it, with the nearest name. */
  readonly absence: string | undefined;
  /** True when the broker says so, and not only fails to list it. */
  readonly isMissing?: true;
  /** The number of its consumers; null when neither the broker nor a companion tells. */
  readonly consumers: number | null;
}

/** The questions of one operation. It lists the queues and the workers once at most. */
export class Survey {
  readonly #bq: BabelQueue;
  readonly #signal: AbortSignal | undefined;
  readonly #known: readonly string[];
  #listed: Promise<readonly string[] | undefined> | undefined;
  #workers: Promise<readonly FoundWorker[]> | undefined;

  /** @param known Names that are in use, for a broker that does not list them all. */
  constructor(bq: BabelQueue, signal: AbortSignal | undefined, known: readonly string[] = []) {
    this.#bq = bq;
    this.#signal = signal;
    this.#known = known;
  }

  /** Asks for a queue, as read by a group where the broker has groups. */
  async standingOf(queue: string, group?: string): Promise<Standing> {
    const { forTools } = this.#bq.transport;
    const use = forTools?.useOf && await this.#ask(() => forTools.useOf!(queue, group));
    const consumers = use?.consumers ?? await this.#workersOf(queue);
    const exists = use?.exists ?? (consumers ? true : await this.#exists(queue));
    if (exists === false) {
      const absence = `'${queue}' does not exist.${await this.hintFor(queue)}`;
      return { absence, isMissing: true, consumers: 0 };
    }
    // An empty queue of Redis has no key, so only a name that nothing else uses is a sign.
    const isUnlisted = exists === undefined && !this.#known.includes(queue) &&
      (await this.#list())?.includes(queue) === false;
    if (!isUnlisted) return { absence: undefined, consumers };
    const absence = `The broker lists no queue '${queue}': it is empty, or its name is wrong.`;
    return { absence: absence + await this.hintFor(queue), consumers };
  }

  /** Returns a sentence with the nearest name, behind a space; nothing when none is near. */
  async hintFor(queue: string): Promise<string> {
    const near = nearest(queue, [...this.#known, ...await this.#list() ?? []]);
    return near === undefined ? "" : ` The nearest name is '${near}'.`;
  }

  /** Returns the places in which other settings would find messages. */
  async elsewhere(queues: readonly string[]): Promise<readonly string[]> {
    const { forTools } = this.#bq.transport;
    if (forTools?.elsewhere === undefined) return [];
    return await this.#ask((signal) => forTools.elsewhere!(queues, signal)) ??
      ["The broker did not report whether other settings would find messages; 'bq doctor' checks more."];
  }

  async #exists(queue: string): Promise<boolean | undefined> {
    const { transport } = this.#bq;
    const { size: counts, peek, peekReceives } = transport.capabilities;
    // Service Bus counts by reading the whole queue, and one message is proof enough.
    const first = () => Array.fromAsync(transport.peek!(queue, { max: 1 }));
    if (peek && !peekReceives && (await this.#ask(first))?.length) return true;
    if (!counts) return undefined;
    const size = await this.#ask(() => transport.size!(queue, { gaps: true }));
    if (size?.missing) return false;
    return size && size.ready + size.delayed + size.inFlight > 0 || undefined;
  }

  async #workersOf(queue: string): Promise<number | null> {
    if (!hasCompanion(this.#bq)) return null;
    return await this.#ask(async () => {
      const admin = await companionAdmin(this.#bq);
      const name = admin.fullNameOf(queue);
      const all = await (this.#workers ??= admin.workers().then(workersIn));
      return all.filter(({ fullName }) => fullName === name).length;
    }) ?? null;
  }

  #list(): Promise<readonly string[] | undefined> {
    return this.#listed ??= this.#ask(async (signal) => {
      const { pairs } = await queuesOf(this.#bq, undefined, signal, true);
      return pairs.flatMap(({ queue, deadLetterQueue }) => [queue, deadLetterQueue]);
    });
  }

  #ask<T>(ask: (signal: AbortSignal) => Promise<T>): Promise<T | undefined> {
    return aside(this.#bq, this.#signal, ask);
  }
}

/**
 * Checks the likely causes of an empty answer: another layout, prefix, database, group or subscription, and a
 * wrong name. It never receives a message.
 *
 * @param bq The client.
 * @param queues The queues that seem empty; none when the broker lists none.
 * @param options A signal.
 * @returns A sentence for each cause that it has found. Without one, the queues are most likely just empty.
 */
export async function whyEmpty(
  bq: BabelQueue,
  queues: readonly string[],
  options: SignalOptions = {},
): Promise<readonly string[]> {
  const { signal } = checkOptions(options, { signal: abortSignal });
  queueList("queues", queues);
  await clientOf(bq).connect(signal && { signal });
  const survey = new Survey(bq, signal);
  const asked = queues.slice(0, MAX_SURVEYED);
  const causes = [...await survey.elsewhere(asked)];
  if (causes.length > 0) return causes;
  for (const queue of asked) {
    const { absence, isMissing } = await survey.standingOf(queue);
    if (absence === undefined) continue;
    // That an empty queue is not listed says nothing, unless a name is near.
    if (isMissing || await survey.hintFor(queue) !== "") causes.push(absence);
  }
  return causes;
}
