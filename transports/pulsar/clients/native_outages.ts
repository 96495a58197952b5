/**
 * Detects outages of a consumer of the native Pulsar client. That client reconnects by itself and
 * reports nothing, so this file polls the consumer's `isConnected()`.
 *
 * `isConnected()` is false as soon as one partition is unreachable, even if the others still
 * deliver. Replacing the consumer would then be worse, because a new consumer cannot subscribe
 * until that partition is back. So if a topic has several partitions, the watch only warns, for as
 * long as the cluster still answers lookups.
 *
 * After an outage is reported, the worker emits `disconnected`, aborts its running handlers and
 * resubscribes, and `health().ok` is false until that succeeds. A shorter interruption causes no
 * event: handlers keep running, and their messages are redelivered. A client that only publishes is
 * not watched, so its publishes just wait for the broker until they time out.
 *
 * @module
 */

import type { TransportContext } from "@bq/core/transport";
import type { Topic } from "../connecting/topics.ts";

const CHECK_INTERVAL_MS = 5_000;
/**
 * This many consecutive failed checks count as an outage. A topic that moves to another broker also
 * disconnects its consumers, but only briefly.
 */
const FAILED_CHECKS_FOR_OUTAGE = 3;

export interface OutageSetup {
  readonly topic: Topic;
  readonly context: Pick<TransportContext, "clock" | "emit">;
  /** Aborted when the consumer closes. */
  readonly closed: AbortSignal;
  isConnected(): boolean;
  /** Looks up the topic's number of partitions in the cluster. */
  partitions(): Promise<number>;
}

/** Polls the connection state of one consumer. */
export class OutageWatch {
  readonly #setup: OutageSetup;
  /** Consecutive checks that found the consumer disconnected. Decides when to warn. */
  #failedChecks = 0;
  /** Like `#failedChecks`, but reset when a lookup shows several partitions. Makes `run` reject. */
  #failedChecksSinceLookup = 0;
  #hasWarned = false;

  constructor(setup: OutageSetup) {
    this.#setup = setup;
  }

  /** Rejects when it detects an outage, and resolves when the consumer closes. */
  async run(): Promise<void> {
    const { context: { clock }, closed, isConnected } = this.#setup;
    for (;;) {
      await clock.sleep(CHECK_INTERVAL_MS, closed);
      if (closed.aborted) return;
      if (isConnected()) this.#reset();
      else this.#onFailedCheck();
    }
  }

  #reset(): void {
    this.#failedChecks = 0;
    this.#failedChecksSinceLookup = 0;
    this.#hasWarned = false;
  }

  #onFailedCheck(): void {
    this.#failedChecks++;
    this.#failedChecksSinceLookup++;
    if (this.#failedChecksSinceLookup >= FAILED_CHECKS_FOR_OUTAGE) {
      throw new Error("the client has lost its connection to the broker");
    }
    // If the broker is down, the lookup hangs until the client's timeout. Awaiting it would delay
    // the report of the outage.
    void this.#checkForPartialOutage();
  }

  /** If the cluster answers and the topic has several partitions, warns instead of failing. */
  async #checkForPartialOutage(): Promise<void> {
    const { topic, context, closed, partitions } = this.#setup;
    const partitionCount = await partitions().catch(() => 0);
    if (partitionCount <= 1 || closed.aborted) return;
    this.#failedChecksSinceLookup = 0;
    if (this.#failedChecks < FAILED_CHECKS_FOR_OUTAGE || this.#hasWarned) return;
    this.#hasWarned = true;
    const message =
      `the client lost its connection to some or all partitions of '${topic.name}' and is ` +
      "reconnecting; the worker continues to consume from any reachable partitions";
    context.emit({ type: "warning", code: "transport", message });
  }
}
