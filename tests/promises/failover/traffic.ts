/**
 * Publishes the messages of a failover trial, and records which of them must run.
 *
 * Each kind of message has a _lane_, which publishes one message after another. Like a service
 * behind a load balancer, a lane has two instances, and repeats a failed request on the other one.
 *
 * @module
 */

import { systemClock } from "@bq/core/codec";
import type { Ledger } from "../ledger.ts";
import { bookingOf, traceIdOf } from "../plan.ts";
import { type Client, clientOf, type FailoverPlan, FAIR_QUEUE, URN } from "./plan.ts";

const KINDS = [
  "plain",
  "retried",
  "delayed",
  "cancelable",
  "cancelled",
  "job",
  "parent",
  "fair",
] as const;
export type Kind = typeof KINDS[number];

const PARTS_PER_PARENT = 3;
const PAUSE_MS = 40;
/** Long enough for a delayed message to be waiting still when the master dies. */
export const DELAY_MS = 2_000;
/** Short, so that a request is soon repeated. A call to the companion has its own timeout of 5 s. */
const PUBLISH_TIMEOUT_MS = 1_000;
/** A lane ends this many messages after the failover, so that a trial with a stall ends too. */
const MAX_MESSAGES_AFTER_FAILOVER = 600;

/** A confirmed message. */
export interface Sent {
  readonly kind: Kind;
  readonly id: string;
  readonly n: number;
  /** The serials of a parent's parts. */
  readonly parts: readonly number[];
  /** True if the request that was confirmed began after the failover. */
  readonly isAfterFailover: boolean;
}

export class Traffic {
  /** True while the trial promises that a request which begins now holds once it is confirmed. */
  isPromised = true;
  hasFailedOver = false;
  /** The promised messages. Those that must run are in `ledger.confirmed` too. */
  readonly promised: Sent[] = [];
  /** Called just before each request is sent, including a repeat of a failed request. */
  beforeRequest: ((kind: Kind, isRepeat: boolean) => void) | undefined;
  readonly #plan: FailoverPlan;
  readonly #ledger: Ledger;
  readonly #instances: ReadonlyMap<Kind, readonly Client[]>;
  readonly #stop: AbortController = new AbortController();
  #lanes: Promise<void>[] = [];

  constructor(plan: FailoverPlan, ledger: Ledger) {
    this.#plan = plan;
    this.#ledger = ledger;
    this.#instances = new Map(KINDS.map((kind) => [kind, [clientOf(plan), clientOf(plan)]]));
  }

  /** Publishes `count` messages of one kind, a hundred at a time. */
  async publishBacklog(kind: Kind, count: number): Promise<void> {
    for (let sent = 0; sent < count; sent += 100) {
      const length = Math.min(100, count - sent);
      await Promise.all(Array.from({ length }, () => this.#publishUntilConfirmed(kind, 0)));
    }
  }

  start(): void {
    const { signal } = this.#stop;
    this.#lanes = KINDS.map(async (kind) => {
      for (let turn = 0, left = MAX_MESSAGES_AFTER_FAILOVER; left > 0 && !signal.aborted; turn++) {
        if (this.hasFailedOver) left--;
        await this.#publishUntilConfirmed(kind, turn);
        await systemClock.sleep(PAUSE_MS, signal);
      }
    });
  }

  /** Returns the number of confirmed requests since the failover, in the lane that has fewest. */
  countSinceFailover(): number {
    const recent = this.promised.filter(({ isAfterFailover }) => isAfterFailover);
    return Math.min(...KINDS.map((kind) => recent.filter((sent) => sent.kind === kind).length));
  }

  async stop(): Promise<void> {
    this.#stop.abort();
    await Promise.all(this.#lanes);
  }

  async close(): Promise<void> {
    await this.stop();
    await Promise.all([...this.#instances.values()].flat().map(({ bq }) => bq.close()));
  }

  async #publishUntilConfirmed(kind: Kind, firstTurn: number): Promise<void> {
    const ledger = this.#ledger;
    const n = ledger.published++;
    const id = `${kind}-${n}`;
    const length = kind === "parent" ? PARTS_PER_PARENT : 0;
    const parts = Array.from({ length }, () => ledger.published++);
    for (let turn = firstTurn; !this.#stop.signal.aborted; turn++) {
      const { isPromised, hasFailedOver } = this;
      const sent = { kind, id, n, parts, isAfterFailover: hasFailedOver };
      const instance = this.#instances.get(kind)![turn % 2]!;
      this.beforeRequest?.(kind, turn > firstTurn);
      if (await this.#request(instance, sent).catch(() => false)) {
        if (isPromised) this.#promise(sent);
        return;
      }
      await systemClock.sleep(PAUSE_MS);
    }
  }

  #promise(sent: Sent): void {
    this.promised.push(sent);
    if (sent.kind === "cancelled") return;
    this.#ledger.confirmed.set(sent.id, sent.n);
    for (const n of sent.parts) this.#ledger.confirmed.set(`part-${n}`, n);
  }

  /** Returns true if the request is confirmed. */
  async #request({ bq, jobs }: Client, { kind, id, n, parts }: Sent): Promise<boolean> {
    const dataOf = (n: number) => bookingOf(n, this.#plan.trial);
    const data = dataOf(n);
    const options = { messageId: id, traceId: traceIdOf(n), timeoutMs: PUBLISH_TIMEOUT_MS };
    switch (kind) {
      case "plain":
      case "retried":
        await bq.publish(URN[kind], data, options);
        return true;
      case "delayed":
      case "cancelable": {
        const cancelable = kind === "cancelable";
        await bq.publish(URN.plain, data, { ...options, delayMs: DELAY_MS, cancelable });
        return true;
      }
      case "cancelled":
        await bq.publish(URN.plain, data, { ...options, delayMs: 3_600_000, cancelable: true });
        return await bq.cancel(id);
      case "job":
        await jobs.publish(URN.job, data, options);
        return true;
      case "parent": {
        const after = parts.map((n) => ({
          message: URN.job,
          data: dataOf(n),
          traceId: traceIdOf(n),
        }));
        await jobs.publish(URN.parent, data, { ...options, after });
        return true;
      }
      case "fair":
        await bq.publish(URN.plain, data, { ...options, queue: FAIR_QUEUE });
        return true;
    }
  }
}
