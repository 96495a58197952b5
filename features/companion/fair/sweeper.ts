/**
 * Finds a backlog at the broker for a fair worker's `Intake`, and receives it.
 *
 * A periodic _probe_ asks the broker whether it has a backlog. If so, a _sweep_ receives that
 * backlog into the `HeldBuffer`, while the `Mover` stores it in the line.
 *
 * @module
 */

import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Delivery, Subscription } from "../../../transports/kit/transport.ts";
import { BacklogProbe } from "./backlog_probe.ts";
import { AHEAD_MS, type Demand } from "./demand.ts";
import type { Feeder } from "./feeder.ts";
import { type HeldBuffer, MAX_HELD } from "./held.ts";
import { type Line, MAX_BATCH_BYTES, MAX_BATCH_SIZE } from "./line.ts";
import type { Mover } from "./mover.ts";
import type { PrefetchLimit } from "./prefetch_limit.ts";

/** The minimum time between two probes for a backlog. */
const PROBE_INTERVAL_MS = 500;

/** The broker counts as empty when a receive has returned nothing for this long. */
const EMPTY_AFTER_MS = 100;

/**
 * The time limit of a sweep, during which this worker releases nothing. If other workers take most
 * of the probed backlog, the sweep would otherwise go on collecting new traffic.
 */
const MAX_SWEEP_MS = 2_000;

/** A _blind_ sweep, whose backlog the broker cannot count, starts no batch after this time. */
const BLIND_SWEEP_MS = 1_000;

/** The size of the first batch of a blind sweep. */
const INITIAL_BLIND_BATCH = 8;

/** A sweep's receive waits this many broker round trips for a higher prefetch limit to apply. */
const RESIZE_ROUND_TRIPS = 4;

/**
 * If a sweep's receive returns nothing, releases were paused needlessly. The next probe then waits
 * for this multiple of the wasted time.
 */
const PROBE_BACKOFF_FACTOR = 4;

/** The time to allow for the broker to deliver a message that was just released. */
export const ARRIVAL_TIMEOUT_MS = 1_000;

interface SweeperParts {
  readonly host: CompanionHost;
  readonly source: Subscription;
  readonly line: Line;
  readonly held: HeldBuffer;
  readonly demand: Demand;
  readonly feeder: Feeder;
  readonly mover: Mover;
  readonly prefetch: PrefetchLimit;
  /** Aborts when the worker stops receiving. */
  readonly receiving: AbortSignal;
}

interface SweeperOwner {
  /** False while the buffer must be empty: the worker is stopping, or isolating a crash suspect. */
  mayHold(): boolean;
  /** Returns how many more concurrent receives the transport allows. */
  freeReceives(): number;
  /** Makes one receive, and returns how many messages arrived. */
  receiveIntoBuffer(max: number, waitMs: number): Promise<number>;
  /** Starts any move or release that has become possible. */
  advance(): void;
  /** Resolves at the next `advance`, when the buffer may have changed. */
  nextAdvance(): Promise<void>;
}

/** A probe leads from `none` to `pending`. The next probe drops a sweep that is still pending. */
type Sweep =
  | { readonly phase: "none" }
  | { readonly phase: "pending"; readonly size: number | "unknown" }
  | { readonly phase: "running"; readonly finished: Promise<void> };

const NO_SWEEP: Sweep = { phase: "none" };

export class Sweeper {
  readonly #parts: SweeperParts;
  readonly #owner: SweeperOwner;
  readonly #probe: BacklogProbe;
  #nextProbeAtMs: number;
  #isProbing = false;
  #sweep: Sweep = NO_SWEEP;
  /** The size of the largest recent body. It decays by 1 % with each smaller message. */
  #peakBodyBytes = 1;

  constructor(parts: SweeperParts, owner: SweeperOwner, firstProbeAtMs: number) {
    this.#parts = parts;
    this.#owner = owner;
    this.#probe = new BacklogProbe(parts.host, parts.line.queue);
    this.#nextProbeAtMs = firstProbeAtMs;
  }

  get isSweeping(): boolean {
    return this.#sweep.phase === "running";
  }

  /** Resolves when the running sweep has finished. Undefined if there is none. */
  get running(): Promise<void> | undefined {
    return this.#sweep.phase === "running" ? this.#sweep.finished : undefined;
  }

  /** Called with all that the broker delivers, so that a sweep can limit its receives in bytes. */
  recordSizes(deliveries: readonly Delivery[]): void {
    for (const { body } of deliveries) {
      this.#peakBodyBytes = Math.max(body.length, this.#peakBodyBytes * 0.99);
    }
  }

  probeIfDue(): void {
    const { host, demand, mover, prefetch } = this.#parts;
    const nowMs = host.clock.elapsed();
    if (this.#isProbing || this.isSweeping || nowMs < this.#nextProbeAtMs) return;
    this.#sweep = NO_SWEEP;
    const isBrokerEmpty = demand.unservedMs >= EMPTY_AFTER_MS && !prefetch.isReached;
    if (isBrokerEmpty) return mover.forgetRequeued();
    if (!this.#maySweep) return;
    this.#nextProbeAtMs = nowMs + PROBE_INTERVAL_MS;
    this.#isProbing = true;
    void this.#probeNow().then(() => this.#isProbing = false);
  }

  get #maySweep(): boolean {
    const { mover, held } = this.#parts;
    // A sweep would only fetch again what the mover has requeued because it could not store it.
    return this.#owner.mayHold() && mover.mayMove && !mover.hasRequeued && !held.isFull;
  }

  /** Checks the broker for a backlog, and starts a sweep if it has one. */
  async #probeNow(): Promise<void> {
    const { line, demand, feeder, mover, prefetch, receiving } = this.#parts;
    const readyCount = await this.#probe.ready(receiving);
    // Workers keep up to `AHEAD_MS` of work ready on the broker on purpose (`pace` is messages per
    // millisecond), so only more than twice that is a backlog. If the broker cannot count, assume a
    // backlog when the worker is saturated.
    const expectedReady = AHEAD_MS * Math.max(demand.pace, line.isActive ? line.totals.pace : 0);
    const hasBacklog = readyCount === undefined
      ? (demand.wasFilled && demand.wanted === 0) || prefetch.isReached
      : readyCount > Math.max(1, 2 * expectedReady);
    if (!hasBacklog) {
      // More is ready than expected, so newly published messages are using some of the workers'
      // capacity. Overstate the feeder's lead, to pause releases for less than a probe interval.
      if (line.isActive && readyCount !== undefined && readyCount > expectedReady) {
        feeder.assumeAhead(Math.ceil(1.5 * demand.ahead));
      }
      return;
    }
    if (!this.#maySweep || !await mover.hasRoom()) return;
    this.#sweep = { phase: "pending", size: readyCount ?? "unknown" };
    this.startIfPending();
  }

  /**
   * Starts the sweep that a probe has asked for. If the transport allows no further concurrent
   * receive, the worker's next receive tries again.
   */
  startIfPending(): void {
    if (this.#sweep.phase === "pending" && this.#owner.freeReceives() > 0) {
      this.#start(this.#sweep.size);
    }
  }

  #start(size: number | "unknown"): void {
    const { host, feeder, prefetch } = this.#parts;
    const deadlineMs = host.clock.elapsed() + MAX_SWEEP_MS;
    const sweep = (): Promise<unknown> =>
      size === "unknown" ? this.#sweepBlindly(deadlineMs) : this.#sweepCount(size, deadlineMs);
    // Ignore a failure of the broker here, because the worker's own receive reports it.
    const finished = Promise.resolve().then(sweep).catch(() => {}).then(() => {
      this.#sweep = NO_SWEEP;
      feeder.assumeAhead(0);
      this.#owner.advance();
    });
    this.#sweep = { phase: "running", finished };
    prefetch.adjust(this.isSweeping);
  }

  /**
   * Sweeps a backlog of unknown size, in batches that double while the broker fills them. It starts
   * small, because a push-based broker keeps sending up to the requested number, and counts a
   * delivery attempt for each message that is then requeued.
   */
  async #sweepBlindly(deadlineMs: number): Promise<void> {
    const { clock } = this.#parts.host;
    const lastBatchAtMs = clock.elapsed() + BLIND_SWEEP_MS;
    for (let batchSize = INITIAL_BLIND_BATCH; clock.elapsed() < lastBatchAtMs; batchSize *= 2) {
      if (!await this.#sweepCount(Math.min(batchSize, MAX_BATCH_SIZE), deadlineMs)) return;
    }
  }

  /** Receives `remaining` messages while the mover stores them. Returns true if all arrived. */
  async #sweepCount(remaining: number, deadlineMs: number): Promise<boolean> {
    const { host: { clock }, held, mover } = this.#parts;
    while (
      remaining > 0 && this.#owner.mayHold() && mover.mayMove && clock.elapsed() < deadlineMs
    ) {
      if (held.isFull) {
        if (!mover.isMoving) break;
        await this.#owner.nextAdvance();
        continue;
      }
      const maxByBytes = Math.ceil(MAX_BATCH_BYTES / this.#peakBodyBytes);
      const startedAtMs = clock.elapsed();
      const count = await this.#receive(
        Math.min(remaining, maxByBytes, MAX_BATCH_SIZE, MAX_HELD - held.size),
      );
      if (count === 0) {
        const backoffMs = PROBE_BACKOFF_FACTOR *
          Math.min(clock.elapsed() - startedAtMs, ARRIVAL_TIMEOUT_MS);
        this.#nextProbeAtMs = Math.max(this.#nextProbeAtMs, clock.elapsed() + backoffMs);
        break;
      }
      remaining -= count;
    }
    return remaining <= 0;
  }

  /** Receives up to `max` messages, in concurrent receives if needed. Returns how many arrived. */
  async #receive(max: number): Promise<number> {
    const { receiveBatchSize: size = max } = this.#parts.source;
    const calls = Math.min(Math.ceil(max / size), this.#owner.freeReceives());
    const resizeMs = Math.ceil(RESIZE_ROUND_TRIPS * this.#probe.roundTripMs);
    const waitMs = Math.max(EMPTY_AFTER_MS, Math.min(resizeMs, ARRIVAL_TIMEOUT_MS));
    const results = await Promise.allSettled(Array.from(
      { length: calls },
      (_, i) => this.#owner.receiveIntoBuffer(Math.min(size, max - i * size), waitMs),
    ));
    return results.reduce(
      (total, result) => total + (result.status === "fulfilled" ? result.value : 0),
      0,
    );
  }
}
