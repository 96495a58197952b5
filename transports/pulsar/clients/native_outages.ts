/**
 * Notices the outages of a native consumer, which reconnects by itself and does not report that.
 *
 * Its `isConnected()` is false as soon as one partition is away, although the others still deliver.
 * A new consumer could not subscribe until that partition is back. So the consumer of a topic with
 * several partitions is kept for as long as the cluster answers lookups.
 *
 * @module
 */

import type { TransportContext } from "@bq/core/transport";
import type { Topic } from "../connecting/topics.ts";

/** Interval at which a consumer is asked whether it is connected, in milliseconds. */
const CHECK_INTERVAL_MS = 5_000;
/** So many failed checks in a row are reported. A topic that moves disconnects its consumers too, but briefly. */
const OUTAGE_CHECKS = 3;

/** The arguments of an {@linkcode OutageWatch}. */
export interface OutageSetup {
  readonly topic: Topic;
  readonly context: Pick<TransportContext, "clock" | "emit">;
  /** Aborted when the consumer closes. */
  readonly closed: AbortSignal;
  isConnected(): boolean;
  /** Asks the cluster for the number of partitions. */
  partitions(): Promise<number>;
}

/** Watches one consumer. */
export class OutageWatch {
  readonly #setup: OutageSetup;
  /** Number of failed checks in a row. */
  #failedChecks = 0;
  /** Number of those since a lookup last showed several partitions. */
  #checksSinceAnswer = 0;
  #hasWarned = false;

  constructor(setup: OutageSetup) {
    this.#setup = setup;
  }

  /** Rejects at an outage, and resolves when the consumer closes. */
  async run(): Promise<void> {
    const { context: { clock }, closed, isConnected } = this.#setup;
    for (;;) {
      await clock.sleep(CHECK_INTERVAL_MS, closed);
      if (closed.aborted) return;
      if (isConnected()) this.#reset();
      else this.#countFailure();
    }
  }

  #reset(): void {
    this.#failedChecks = 0;
    this.#checksSinceAnswer = 0;
    this.#hasWarned = false;
  }

  #countFailure(): void {
    this.#failedChecks++;
    this.#checksSinceAnswer++;
    if (this.#checksSinceAnswer >= OUTAGE_CHECKS) {
      throw new Error("the client has lost its connection to the broker");
    }
    // With a dead broker, a lookup stays open until the client's timeout. Waiting for it would
    // delay the report of the outage.
    void this.#lookUp();
  }

  async #lookUp(): Promise<void> {
    const { topic, context, closed, partitions } = this.#setup;
    const count = await partitions().catch(() => 0);
    if (count <= 1 || closed.aborted) return;
    this.#checksSinceAnswer = 0;
    if (this.#failedChecks < OUTAGE_CHECKS || this.#hasWarned) return;
    this.#hasWarned = true;
    const message = `the client has lost its connection to some or all partitions of ` +
      `'${topic.name}'; it keeps reconnecting, and the worker goes on with those that it can reach`;
    context.emit({ type: "warning", code: "transport", message });
  }
}
