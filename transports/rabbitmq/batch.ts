/**
 * The publishes of one call to RabbitMQ, and the outcome of each.
 *
 * @module
 */

import {
  ConnectionError,
  failedOutcome,
  type PublishOutcome,
  type TraceScope,
  traceScope,
  uncertainOutcome,
} from "@bq/core/transport";
import type { Place } from "./admin.ts";
import type { RabbitProperties } from "./client.ts";

/** A message on its way to the broker. */
export interface PendingPublish {
  /** Its queue; it is sent there, unless it is delayed first. */
  readonly place: Place;
  readonly exchange: string;
  readonly routingKey: string;
  readonly body: Uint8Array;
  readonly properties: RabbitProperties;
  /** True when its headers came with a delivery, so that it is published without them rather than not at all. */
  readonly continues?: boolean;
}

/** One publish: it waits in line, then it is sent, then it ends. */
export class Entry {
  readonly pending: PendingPublish;
  readonly batch: Batch;
  state: "waiting" | "sent" | "ended" = "waiting";
  /** The routing key that it is sent with: that of a spare queue, where one stands in. */
  routingKey: string;
  /** Why the broker returned it, when no queue took it. */
  returned: string | undefined;
  /** Failed preparations of its queue. */
  tries = 0;
  /** True when it was sent a second time. */
  again = false;
  /** True when a queue that may be starting has refused it. */
  refused = false;
  readonly #index: number;

  constructor(pending: PendingPublish, batch: Batch, index: number) {
    this.pending = pending;
    this.routingKey = pending.routingKey;
    this.batch = batch;
    this.#index = index;
  }

  /** The first outcome counts. */
  end(outcome: PublishOutcome): void {
    if (this.state === "ended") return;
    this.state = "ended";
    this.batch.set(this.#index, outcome);
  }
}

/** The publishes of one call, in order; resolves with the outcome of each. */
export class Batch {
  readonly entries: readonly Entry[];
  readonly outcomes: Promise<readonly PublishOutcome[]>;
  readonly #queue: string;
  readonly #outcomes: PublishOutcome[];
  readonly #resolve: (outcomes: readonly PublishOutcome[]) => void;
  #open: number;
  /** The first error. */
  failure: Error | undefined;
  /** Time until which each has to be sent, by `Clock.elapsed`. */
  sentUntilMs: number = Infinity;
  /** Set when OpenTelemetry is in use. */
  readonly traceScope: TraceScope | undefined = traceScope();

  /**
   * @param queue Name of the queue, for error texts.
   * @param pendingPublishes Messages to publish, in order.
   */
  constructor(queue: string, pendingPublishes: readonly PendingPublish[]) {
    this.#queue = queue;
    const { promise, resolve } = Promise.withResolvers<readonly PublishOutcome[]>();
    this.outcomes = promise;
    this.#resolve = resolve;
    this.#open = pendingPublishes.length;
    this.#outcomes = new Array(pendingPublishes.length);
    this.entries = pendingPublishes.map((pending, index) => new Entry(pending, this, index));
    if (pendingPublishes.length === 0) resolve([]);
  }

  set(index: number, outcome: PublishOutcome): void {
    this.#outcomes[index] = outcome;
    if (outcome.status !== "confirmed") this.failure ??= outcome.error;
    if (--this.#open === 0) this.#resolve(this.#outcomes);
  }

  /** Ends unconfirmed publishes: those that were not sent have failed, the others are uncertain. */
  cancel(why: string): void {
    for (const entry of this.entries) {
      if (entry.state === "sent") entry.end(uncertain(this.#queue, new Error(why)));
      else entry.end(failed(this.#queue, new Error(why)));
    }
  }
}

/** The outcome of a publish that was sent and not confirmed. */
export function uncertain(queue: string, cause: Error): PublishOutcome {
  return uncertainOutcome(`publish to '${queue}'`, cause);
}

/** The outcome of a publish that was not sent, or was refused. */
export function failed(queue: string, cause: Error): PublishOutcome {
  if (cause instanceof ConnectionError && cause.fatal) return { status: "failed", error: cause };
  return failedOutcome(`publish to '${queue}'`, cause);
}
