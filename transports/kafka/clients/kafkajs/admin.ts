/**
 * Requests to the brokers about topics and groups, on admin clients of `kafkajs`.
 *
 * @module
 */

import { type Clock, closedError, firstOf, systemClock, withTimeout } from "@bq/core/transport";
import type { PartitionCommit } from "../../client.ts";
import type { KafkajsAdmin, KafkajsLike } from "./types.ts";
import { isUnknownTopic, NotYetError } from "../../errors.ts";

/**
 * Retries of the client itself, under a second in all: it cannot recover from a topic that is gone; a new
 * client can.
 */
export const RETRY = { initialRetryTime: 100, retries: 3 };
/** Longest time that closing waits for the questions under way, in milliseconds. */
const TIMEOUT_MS = 1_000;

/**
 * Admin clients of `kafkajs`, each for one question at a time: a second question at the same time would
 * read what the first one has just loaded for another topic. One is kept for the next question, unless
 * it met an error: its metadata may be the cause, and it keeps that for minutes.
 */
export class AdminPool {
  #kafka: KafkajsLike;
  #retry: Record<string, unknown> = RETRY;
  readonly #clock: Clock;
  /** Those with a question, and when its end is dealt with. */
  readonly #busy: Map<KafkajsAdmin, Promise<void>> = new Map();
  readonly #ending: Set<Promise<void>> = new Set();
  #idle: KafkajsAdmin | undefined;
  #closed = false;

  constructor(kafka: KafkajsLike, clock: Clock = systemClock) {
    this.#kafka = kafka;
    this.#clock = clock;
  }

  /** Sends a request on an idle admin client, or on a new one. */
  ask<T>(question: (admin: KafkajsAdmin) => Promise<T>): Promise<T> {
    const idle = this.#idle;
    this.#idle = undefined;
    return this.#ask(idle, question);
  }

  /**
   * The same on a client that was asked nothing before: some questions look again at every topic that
   * their client ever knew of, and fail with one that is gone.
   */
  askFresh<T>(question: (admin: KafkajsAdmin) => Promise<T>): Promise<T> {
    return this.#ask(undefined, question);
  }

  /**
   * Accepts requests again.
   *
   * @param kafka The `Kafka` for new clients.
   * @param retry Their retry options.
   */
  open(kafka: KafkajsLike = this.#kafka, retry: Record<string, unknown> = this.#retry): void {
    this.#closed = false;
    this.#kafka = kafka;
    this.#retry = retry;
  }

  /**
   * Disconnects once the questions under way have ended, for which it waits at most a second; a later
   * question is refused. A client that is disconnected during a question connects again for it,
   * repeatedly, and its retries outlive the closing.
   *
   * @param signal Ends that wait.
   */
  async close(signal?: AbortSignal): Promise<void> {
    this.#closed = true;
    const idle = this.#idle;
    this.#idle = undefined;
    if (idle !== undefined) this.#end(idle);
    const underWay = new Map(this.#busy);
    const ended = Promise.all(underWay.values());
    const wait = (over: AbortSignal) => firstOf(ended, over, () => {});
    await withTimeout(TIMEOUT_MS, this.#clock, signal, wait);
    for (const admin of underWay.keys()) if (this.#busy.delete(admin)) this.#end(admin);
    await Promise.all(this.#ending);
  }

  async #ask<T>(
    idle: KafkajsAdmin | undefined,
    question: (admin: KafkajsAdmin) => Promise<T>,
  ): Promise<T> {
    const closed = closedError("ask Kafka", "the client is closed");
    if (this.#closed) throw closed;
    const admin = idle ?? this.#kafka.admin({ retry: this.#retry });
    const over = Promise.withResolvers<void>();
    this.#busy.set(admin, over.promise);
    let answered = false;
    try {
      await admin.connect();
      if (!this.#busy.has(admin)) throw closed;
      const answer = await question(admin);
      answered = true;
      return answer;
    } catch (error) {
      throw this.#busy.has(admin) ? error : closed;
    } finally {
      // One that was disconnected meanwhile may have connected again behind that.
      const free = this.#busy.delete(admin) && answered && !this.#closed;
      if (free && this.#idle === undefined) this.#idle = admin;
      else this.#end(admin);
      over.resolve();
    }
  }

  #end(admin: KafkajsAdmin): void {
    const ended = admin.disconnect().catch(() => {}).finally(() => this.#ending.delete(ended));
    this.#ending.add(ended);
  }
}

/**
 * Counts the partitions of a topic. All topics at once would be one request, but that fails with any
 * one of the cluster that has no leader.
 *
 * @returns Undefined when it does not exist.
 * @throws {NotYetError} when no broker has an answer.
 */
export async function partitionsOf(
  admin: KafkajsAdmin,
  topic: string,
): Promise<number | undefined> {
  try {
    const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
    // One that is quite new has none yet.
    return topics.find(({ name }) => name === topic)?.partitions.length || undefined;
  } catch (error) {
    if (isUnknownTopic(error)) return undefined;
    // The client swallows what every broker said, and stumbles over the answer that it does not have.
    if (!(error instanceof TypeError)) throw error;
    // As a cause, the TypeError would count as an error of the program.
    throw new NotYetError(`Cannot look for the topic '${topic}': no broker answers`);
  }
}

/** Reads the commits of a group on a topic. */
export async function commitsOf(
  admin: KafkajsAdmin,
  groupId: string,
  topic: string,
): Promise<PartitionCommit[]> {
  const [found] = await admin.fetchOffsets({ groupId, topics: [topic] });
  return (found?.partitions ?? [])
    .map((one) => ({ ...one, topic, offset: BigInt(one.offset), metadata: one.metadata ?? "" }))
    .filter(({ offset }) => offset >= 0n);
}
