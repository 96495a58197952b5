/**
 * Manages the kafkajs admin clients on which `client.ts` queries topics and groups.
 *
 * @module
 */

import { type Clock, closedError, raceAbort, systemClock, withTimeout } from "@bq/core/transport";
import type { PartitionCommit } from "../../client.ts";
import type { KafkajsAdmin, KafkajsLike } from "./types.ts";
import { isUnknownTopic, NotYetError } from "../../errors.ts";

/**
 * The retry options of an admin client: under a second in total. They are short because a client
 * keeps failing once a topic that it has seen is deleted, whereas a new client succeeds.
 */
export const ADMIN_RETRY = { initialRetryTime: 100, retries: 3 };
/** Maximum time that `close` waits for requests in flight. */
const CLOSE_TIMEOUT_MS = 1_000;

/**
 * Gives each request an admin client of its own. Concurrent requests cannot share a client, because
 * one would read the metadata that the other has just loaded for a different topic.
 *
 * At most one idle client is kept for reuse. A client whose request failed is discarded, because
 * its metadata may be the cause and stays cached for minutes.
 */
export class AdminPool {
  #kafka: KafkajsLike;
  #retry: Record<string, unknown> = ADMIN_RETRY;
  readonly #clock: Clock;
  /**
   * The clients with a request in flight, each with a promise that resolves after the request's
   * cleanup. If a client is removed during its request, `close` has given up waiting for it.
   */
  readonly #busy: Map<KafkajsAdmin, Promise<void>> = new Map();
  readonly #disconnects: Set<Promise<void>> = new Set();
  #idleClient: KafkajsAdmin | undefined;
  #isClosed = false;

  constructor(kafka: KafkajsLike, clock: Clock = systemClock) {
    this.#kafka = kafka;
    this.#clock = clock;
  }

  /** Sends a request on an idle admin client, or on a new one. */
  run<T>(request: (admin: KafkajsAdmin) => Promise<T>): Promise<T> {
    const idleClient = this.#idleClient;
    this.#idleClient = undefined;
    return this.#runRequest(idleClient, request);
  }

  /**
   * Like `run`, but always on a new client. Some requests reload the metadata of every topic that
   * their client has ever seen, and fail if one of those topics has been deleted.
   */
  runOnNewClient<T>(request: (admin: KafkajsAdmin) => Promise<T>): Promise<T> {
    return this.#runRequest(undefined, request);
  }

  /** Accepts requests again after `close`. The arguments apply to clients created from now on. */
  open(kafka: KafkajsLike = this.#kafka, retry: Record<string, unknown> = this.#retry): void {
    this.#isClosed = false;
    this.#kafka = kafka;
    this.#retry = retry;
  }

  /**
   * Refuses further requests, waits up to a second for those in flight, and disconnects. It waits
   * because a client that is disconnected during a request keeps reconnecting for that request, and
   * its retries outlive the close.
   *
   * @param signal Cuts the wait short.
   */
  async close(signal?: AbortSignal): Promise<void> {
    this.#isClosed = true;
    const idleClient = this.#idleClient;
    this.#idleClient = undefined;
    if (idleClient !== undefined) this.#disconnect(idleClient);
    const inFlight = new Map(this.#busy);
    const allFinished = Promise.all(inFlight.values());
    const waitForRequests = (timeout: AbortSignal) => raceAbort(allFinished, timeout, () => {});
    await withTimeout(CLOSE_TIMEOUT_MS, this.#clock, signal, waitForRequests);
    for (const admin of inFlight.keys()) {
      const wasBusy = this.#busy.delete(admin);
      if (wasBusy) this.#disconnect(admin);
    }
    await Promise.all(this.#disconnects);
  }

  async #runRequest<T>(
    idleClient: KafkajsAdmin | undefined,
    request: (admin: KafkajsAdmin) => Promise<T>,
  ): Promise<T> {
    const poolClosedError = closedError("ask Kafka", "the client is closed");
    if (this.#isClosed) throw poolClosedError;
    const admin = idleClient ?? this.#kafka.admin({ retry: this.#retry });
    const cleanedUp = Promise.withResolvers<void>();
    this.#busy.set(admin, cleanedUp.promise);
    let hasSucceeded = false;
    try {
      await admin.connect();
      if (!this.#busy.has(admin)) throw poolClosedError;
      const response = await request(admin);
      hasSucceeded = true;
      return response;
    } catch (error) {
      throw this.#busy.has(admin) ? error : poolClosedError;
    } finally {
      // If `close` has already disconnected this client, the request may have reconnected it, so it
      // is disconnected again.
      const wasBusy = this.#busy.delete(admin);
      const isReusable = wasBusy && hasSucceeded && !this.#isClosed;
      if (isReusable && this.#idleClient === undefined) this.#idleClient = admin;
      else this.#disconnect(admin);
      cleanedUp.resolve();
    }
  }

  #disconnect(admin: KafkajsAdmin): void {
    const done = admin.disconnect().catch(() => {}).finally(() => this.#disconnects.delete(done));
    this.#disconnects.add(done);
  }
}

/**
 * Counts the partitions of one topic. A single metadata request could cover all topics, but it
 * would fail if any topic in the cluster had no leader.
 *
 * @returns Undefined if the topic does not exist.
 * @throws {NotYetError} when no broker answers.
 */
export async function fetchPartitionCount(
  admin: KafkajsAdmin,
  topic: string,
): Promise<number | undefined> {
  try {
    const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
    // A topic that was just created has no partitions yet, and counts as missing.
    return topics.find(({ name }) => name === topic)?.partitions.length || undefined;
  } catch (error) {
    if (isUnknownTopic(error)) return undefined;
    // When every broker fails, kafkajs swallows their errors and then throws a `TypeError` on the
    // missing response.
    if (!(error instanceof TypeError)) throw error;
    // The `TypeError` is not attached as the cause, because it would count as a programming error.
    throw new NotYetError(`Cannot look up the topic '${topic}': no broker responded`);
  }
}

/** Fetches a group's commits on a topic. Partitions without a commit (offset -1) are left out. */
export async function fetchCommits(
  admin: KafkajsAdmin,
  groupId: string,
  topic: string,
): Promise<PartitionCommit[]> {
  const [topicOffsets] = await admin.fetchOffsets({ groupId, topics: [topic] });
  return (topicOffsets?.partitions ?? [])
    .map((row) => ({ ...row, topic, offset: BigInt(row.offset), metadata: row.metadata ?? "" }))
    .filter(({ offset }) => offset >= 0n);
}
