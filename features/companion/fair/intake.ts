/**
 * Serves a worker's receives so that keys, such as tenants, take turns.
 *
 * A broker delivers in order, so one key's backlog delays all others. A worker with the option
 * `fair` therefore moves the backlog into the queue's _line_: a list in a shared database, ordered
 * round-robin by key. Messages go through a cycle:
 *
 * 1. A periodic _probe_ asks the broker whether it has a backlog.
 * 2. If so, a _sweep_ receives that backlog into `HeldBuffer`, a buffer of unacknowledged messages. The
 *    worker's receives are served from this buffer first.
 * 3. The `Mover` _moves_ the messages that the worker does not need soon: it stores them in the
 *    line, and acknowledges them.
 * 4. The `Feeder` _releases_ messages: it publishes them from the head of the line to the broker,
 *    at the rate that `Demand` measures. It stays a little _ahead_, so that the worker never idles.
 *
 * A worker without `fair` takes only step 4, so that a line empties even with no fair worker left.
 *
 * A key is _restricted_ when it has reached its limit `perKey`, or is slow and must yield handler
 * slots. While that can happen (`demand.filtersDeliveries`), ordinary receives pass through the buffer
 * too, and the messages of such keys go back into the line.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { combineSignals, raceAbort, sleep } from "../../../internal/util/timeouts.ts";
import { outsideTrace } from "../../../internal/util/trace_context.ts";
import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import type { Delivery, SettleEntry, Subscription } from "../../../transports/kit/transport.ts";
import { BacklogProbe } from "./backlog_probe.ts";
import { AHEAD_MS, Demand } from "./demand.ts";
import type { Durations } from "./durations.ts";
import { Feeder } from "./feeder.ts";
import { HeldBuffer, type HeldMessage } from "./held.ts";
import { type Line, type LineParts, MAX_BATCH_BYTES, MAX_BATCH_SIZE } from "./line.ts";
import type { Lines } from "./lines.ts";
import { Mover } from "./mover.ts";

/** The longest interval of the periodic work in `#tickWhileNeeded`. */
const TICK_MS = 100;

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
const ARRIVAL_TIMEOUT_MS = 1_000;
/** The number of empty receives after which `#drainLine` gives up. */
const MAX_DRAIN_RECEIVES = 10;

/** A sweep stops receiving while the buffer holds this many messages or bytes. */
const MAX_HELD = 2 * MAX_BATCH_SIZE;
const MAX_HELD_BYTES = 4 * MAX_BATCH_BYTES;

export interface IntakeSetup {
  readonly worker: CompanionWorker;
  readonly lines: Lines;
  readonly line: Line;
  /** The run times of handlers, by key. Absent without the option `fair`. */
  readonly durations: Durations | undefined;
  /** Aborts when the worker stops receiving. */
  readonly receiving: AbortSignal;
}

/** Wraps one worker's subscription to the broker, its `source`. */
export class Intake {
  readonly #services: LineParts;
  readonly #setup: IntakeSetup;
  readonly #source: Subscription;
  readonly #isFair: boolean;
  readonly #demand: Demand;
  readonly #feeder: Feeder;
  readonly #held: HeldBuffer;
  readonly #mover: Mover;
  readonly #probe: BacklogProbe;
  readonly #closed: AbortController = new AbortController();
  #pendingReceives = 0;
  /**
   * The part of the feeder's `releasedCount` that is no longer awaited. Each arrival adds one, so
   * that new traffic cannot prolong the wait. A receive that gets nothing for `ARRIVAL_TIMEOUT_MS`
   * adds all that were released before it began, because other workers have taken them.
   */
  #drainedCount = 0;
  /** The prefetch limit that the worker has asked for. */
  #workerPrefetch: number;
  /** The amount by which that limit is raised to allow for buffered messages. */
  #extraPrefetch = 0;
  /** The size of the largest recent body. It decays by 1 % with each smaller message. */
  #peakBodyBytes = 1;
  #isTicking = false;
  #nextProbeAtMs: number;
  #probing: Promise<void> | undefined;
  /** The backlog for a sweep that has yet to start: 0 for none, `Infinity` for an unknown size. */
  #pendingSweepSize = 0;
  #sweeping: Promise<void> | undefined;
  /** Resolved by the next `#advance`. Receives and sweeps wait on it for the buffer to change. */
  #advanceWaiter: PromiseWithResolvers<void> | undefined;

  constructor(services: LineParts, setup: IntakeSetup, source: Subscription, prefetch: number) {
    const { host } = services;
    const { worker, line, receiving } = setup;
    this.#services = services;
    this.#setup = setup;
    this.#source = source;
    this.#workerPrefetch = prefetch;
    this.#isFair = worker.options.flow.byKey?.fair === true;
    const isLineInUse = (): boolean => line.isActive || this.#mover.isMoving;
    const demand = new Demand(host.clock, worker, setup.durations, isLineInUse);
    const feeder = new Feeder(services, { line, demand, worker }, () => this.#releaseIfNeeded());
    const held = new HeldBuffer(source, host.clock, line.rounds);
    this.#demand = demand;
    this.#feeder = feeder;
    this.#held = held;
    this.#mover = new Mover(services, {
      source,
      line,
      held,
      demand,
      receiving,
      mayHold: () => this.#mayHold,
      joined: (messages) => feeder.joined(messages.map(({ key }) => key)),
      moved: () => this.#advance(),
    });
    this.#probe = new BacklogProbe(host, line.queue);
    this.#nextProbeAtMs = host.clock.elapsed() + TICK_MS;
    receiving.addEventListener("abort", () => this.#advance(), { once: true });
  }

  /**
   * False while the worker is stopping, or is isolating a message that is suspected of crashing it.
   * A crash during isolation would count against the buffered messages too.
   */
  get #mayHold(): boolean {
    return !this.#setup.receiving.aborted && !this.#setup.worker.isIsolating();
  }

  /**
   * True while messages of restricted keys go back into the line. The feeder is then told only of
   * messages that the worker takes, and not of all that arrive. It releases a replacement for each,
   * so two workers would otherwise pass restricted messages back and forth without a pause.
   */
  get #restrictsKeys(): boolean {
    return this.#isFair && this.#demand.filtersDeliveries;
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { lines, line, worker } = this.#setup;
    let deliveries: readonly Delivery[] = [];
    this.#demand.onReceiveStart(max);
    try {
      // Other processes may have filled a line that seemed empty. `pollIfDue` polls for that when due.
      const linePoll = lines.pollIfDue(line)?.then(() => this.#releaseIfNeeded());
      this.#releaseIfNeeded();
      deliveries = await (this.#isFair
        ? this.#receiveFairly(max, waitMs)
        : this.#receiveFromBroker(max, waitMs));
      if (deliveries.length > 0 || !worker.options.untilEmpty) {
        return deliveries;
      }
      await linePoll;
      deliveries = await this.#drainLine(max);
      return deliveries;
    } finally {
      if (this.#restrictsKeys) this.#feeder.arrived(deliveries.length);
      this.#demand.onReceiveEnd(max, deliveries.length);
    }
  }

  /**
   * Called when the worker settles messages. Their keys may drop below `perKey`, so release more
   * for a receive that is already waiting.
   */
  onSettle(batch: readonly SettleEntry[]): void {
    if (!this.#isFair) return;
    this.#demand.onSettle(batch);
    if (this.#demand.hasCap && this.#demand.wanted > 0) outsideTrace(() => this.#releaseIfNeeded());
  }

  resize(prefetch: number): void {
    this.#workerPrefetch = prefetch;
    this.#source.resize!(prefetch + this.#extraPrefetch);
  }

  /** Forgets a delivery that the broker has taken back. Returns false if it is not buffered. */
  forgetIfHeld(delivery: Delivery): boolean {
    return this.#held.lost(delivery);
  }

  /**
   * Called when the worker stops, or isolates a message that may have crashed it. Waits for the
   * sweep, and lets the mover store or requeue the buffered messages if it can. It never rejects.
   */
  async flushHeld(): Promise<void> {
    await this.#sweeping;
    this.#advance();
    await this.#mover.idle();
  }

  /**
   * Waits for the moves and releases in progress, until `signal` aborts. Each writes a copy before
   * it removes the original, so interrupting either duplicates messages.
   */
  async close(signal: AbortSignal | undefined): Promise<void> {
    this.#closed.abort();
    if (this.#isTicking || this.#setup.line.totals.hasUnsent || this.#isFair) {
      await raceAbort(this.flushHeld().then(() => this.#feeder.close()), signal, () => {});
    }
    this.#held.close();
  }

  /** Serves a receive from the buffer if it can, and otherwise from the broker. */
  async #receiveFairly(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { clock } = this.#services.host;
    const held = this.#held;
    const demand = this.#demand;
    const deadlineMs = clock.elapsed() + Math.max(waitMs, ARRIVAL_TIMEOUT_MS);
    this.#startPendingSweep();
    for (;;) {
      const taken = held.size > 0 && !this.#setup.receiving.aborted ? this.#takeHeld(max) : [];
      if (taken.length > 0 || this.#setup.receiving.aborted) return taken;
      // Wait for a running sweep, which fills the buffer. If the buffer has only messages of
      // restricted keys, keep receiving until it is full, because other keys could use idle slots.
      const mayReceive = !this.#sweeping && (!demand.filtersDeliveries || !this.#isBufferFull);
      if (mayReceive) break;
      if (clock.elapsed() >= deadlineMs && !this.#setup.worker.options.untilEmpty) return [];
      await this.#nextAdvance();
    }
    const deliveries = await this.#receiveFromBroker(max, waitMs);
    if (!demand.filtersDeliveries || deliveries.length === 0 || !this.#mayHold) return deliveries;
    this.#addToBuffer(deliveries);
    const taken = this.#takeHeld(max);
    this.#advance();
    return taken;
  }

  /**
   * Takes messages out of the buffer for the worker. It skips restricted keys, unless the line
   * cannot take their messages now.
   */
  #takeHeld(max: number): Delivery[] {
    const demand = this.#demand;
    const room = demand.filtersDeliveries && this.#mover.mayMove ? demand.keyRoom() : undefined;
    const taken = this.#held.take(max, room);
    // Count these against their keys now, because a concurrent receive cannot see them in the
    // worker yet.
    for (const { delivery, key } of room ? taken : []) demand.taken.set(delivery, key);
    return taken.map(({ delivery }) => delivery);
  }

  async #receiveFromBroker(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { releasedCount } = this.#feeder;
    this.#pendingReceives++;
    try {
      const deliveries = await this.#source.receive(max, waitMs);
      const isDrained = deliveries.length === 0 && waitMs >= ARRIVAL_TIMEOUT_MS;
      this.#drainedCount = isDrained
        ? releasedCount
        : Math.min(this.#drainedCount + deliveries.length, this.#feeder.releasedCount);
      if (!this.#restrictsKeys) this.#feeder.arrived(deliveries.length);
      if (this.#isFair) {
        this.#mover.requeuedCount = Math.max(0, this.#mover.requeuedCount - deliveries.length);
        for (const { body } of deliveries) {
          this.#peakBodyBytes = Math.max(body.length, this.#peakBodyBytes * 0.99);
        }
      }
      return deliveries;
    } finally {
      this.#pendingReceives--;
    }
  }

  /**
   * Releases and receives the messages that remain in the line. A worker with `untilEmpty` stops at
   * its first empty receive, so a receive must not be empty merely because the broker is.
   */
  async #drainLine(max: number): Promise<readonly Delivery[]> {
    const { line, receiving } = this.#setup;
    for (let attempt = 0; attempt < MAX_DRAIN_RECEIVES && !receiving.aborted; attempt++) {
      await this.#mover.idle();
      await this.#feeder.idle();
      if (line.hasWaiting) this.#feeder.wake();
      this.#releaseIfNeeded();
      await this.#feeder.idle();
      if (line.hasExpiredClaim) await this.#feeder.upkeep.recoverExpired();
      if (!this.#expectsMessages && (!line.hasWaiting || this.#services.calls.isDown)) break;
      const deliveries = await this.#receiveFairly(max, ARRIVAL_TIMEOUT_MS);
      if (deliveries.length > 0) return deliveries;
    }
    return [];
  }

  /**
   * True if messages may be on their way between the line and the worker. `Feeder.ahead` cannot
   * answer that, because it is reset after a slow call although the messages are still on the broker.
   */
  get #expectsMessages(): boolean {
    return this.#feeder.releasedCount > this.#drainedCount || this.#feeder.isReleasing ||
      this.#sweeping !== undefined || this.#held.size > 0;
  }

  get #isBufferFull(): boolean {
    return this.#held.size >= MAX_HELD || this.#held.bytes >= MAX_HELD_BYTES;
  }

  /** Starts the periodic work, and lets the feeder release as many messages as the worker needs. */
  #releaseIfNeeded(): void {
    const { line, receiving } = this.#setup;
    if (!(line.isActive || this.#isFair) || receiving.aborted || this.#closed.signal.aborted) {
      return;
    }
    if (!this.#isTicking) void outsideTrace(() => this.#tickWhileNeeded());
    // During a sweep, a released message would only queue up behind the backlog.
    if (!this.#sweeping) this.#feeder.feed(this.#restrictsKeys ? 0 : this.#held.waiting.length);
  }

  /**
   * Runs the periodic work: always for a fair worker, and for any other while the line may have
   * entries (`isActive`) or changes of its size are not stored yet.
   */
  async #tickWhileNeeded(): Promise<void> {
    const { line, receiving } = this.#setup;
    const { signal, end: detachSignal } = combineSignals([receiving, this.#closed.signal]);
    this.#isTicking = true;
    while (this.#isFair || line.isActive || line.totals.hasUnsent) {
      await sleep(this.#services.host.clock, Math.min(TICK_MS, this.#feeder.patienceMs), signal);
      if (signal.aborted) return detachSignal();
      this.#feeder.upkeep.tick();
      // `demand.taken` tracks messages on their way to the worker. Any that remain now are stale.
      this.#demand.taken.clear();
      // A receive may be a long poll, and other workers may fill the line meanwhile.
      if (this.#isFair && this.#demand.wanted > 0) void this.#setup.lines.pollIfDue(line);
      if (this.#isFair) this.#probeIfDue();
      this.#advance();
    }
    this.#isTicking = false;
    detachSignal();
  }

  /** Starts any move or release that has become possible, and resolves `#nextAdvance`. */
  #advance(): void {
    this.#mover.move();
    this.#setup.worker.setMovesBusyKeys(this.#restrictsKeys && this.#mover.mayMove);
    this.#releaseIfNeeded();
    this.#adjustPrefetch();
    this.#advanceWaiter?.resolve();
    this.#advanceWaiter = undefined;
  }

  #nextAdvance(): Promise<void> {
    this.#advanceWaiter ??= Promise.withResolvers();
    return this.#advanceWaiter.promise;
  }

  /**
   * Raises the prefetch limit while messages are swept or held. They are not acknowledged yet, so a
   * broker such as RabbitMQ would otherwise stop delivering.
   */
  #adjustPrefetch(): void {
    let extraPrefetch = 0;
    if (this.#sweeping) extraPrefetch = MAX_HELD;
    else if (this.#held.size > 0) extraPrefetch = Math.max(this.#extraPrefetch, MAX_BATCH_SIZE);
    if (extraPrefetch === this.#extraPrefetch || this.#source.resize === undefined) return;
    this.#extraPrefetch = extraPrefetch;
    this.resize(this.#workerPrefetch);
  }

  #probeIfDue(): void {
    const nowMs = this.#services.host.clock.elapsed();
    if (this.#probing || this.#sweeping || nowMs < this.#nextProbeAtMs) return;
    this.#pendingSweepSize = 0;
    const isBrokerEmpty = this.#demand.unservedMs >= EMPTY_AFTER_MS && !this.#isPrefetchFull;
    if (isBrokerEmpty) {
      this.#mover.requeuedCount = 0;
      return;
    }
    if (!this.#maySweep) return;
    this.#nextProbeAtMs = nowMs + PROBE_INTERVAL_MS;
    this.#probing = this.#probeNow().then(() => this.#probing = undefined);
  }

  /** True at the prefetch limit, where the broker delivers nothing even if it has a backlog. */
  get #isPrefetchFull(): boolean {
    if (this.#source.resize === undefined) return false;
    const unsettled = [...this.#setup.worker.deliveries()].length + this.#held.size;
    return unsettled >= this.#workerPrefetch + this.#extraPrefetch;
  }

  get #maySweep(): boolean {
    const mover = this.#mover;
    // `requeuedCount` counts messages that the mover has requeued because it could not store them. A
    // sweep would only fetch them again.
    return this.#mayHold && mover.mayMove && mover.requeuedCount === 0 && !this.#isBufferFull;
  }

  /** Checks the broker for a backlog, and starts a sweep if it has one. */
  async #probeNow(): Promise<void> {
    const { line, receiving } = this.#setup;
    const demand = this.#demand;
    const readyCount = await this.#probe.ready(receiving);
    // Workers keep up to `AHEAD_MS` of work ready on the broker on purpose (`pace` is messages per
    // millisecond), so only more than twice that is a backlog. If the broker cannot count, assume a
    // backlog when the worker is saturated.
    const expectedReady = AHEAD_MS * Math.max(demand.pace, line.isActive ? line.totals.pace : 0);
    const hasBacklog = readyCount === undefined
      ? (demand.wasFilled && demand.wanted === 0) || this.#isPrefetchFull
      : readyCount > Math.max(1, 2 * expectedReady);
    if (!hasBacklog) {
      // More is ready than expected, so newly published messages are using some of the workers'
      // capacity. Overstate the feeder's lead, to pause releases for less than a probe interval.
      if (line.isActive && readyCount! > expectedReady) {
        this.#feeder.ahead = Math.ceil(1.5 * demand.ahead);
      }
      return;
    }
    if (!this.#maySweep || !await this.#mover.hasRoom()) return;
    this.#pendingSweepSize = readyCount ?? Infinity;
    this.#startPendingSweep();
  }

  /**
   * Starts the sweep that a probe has asked for. If the transport allows no further concurrent
   * receive, the worker's next receive tries again.
   */
  #startPendingSweep(): void {
    if (
      this.#pendingSweepSize === 0 || this.#pendingReceives >= this.#source.maxConcurrentReceives
    ) {
      return;
    }
    const backlog = this.#pendingSweepSize;
    this.#pendingSweepSize = 0;
    const deadlineMs = this.#services.host.clock.elapsed() + MAX_SWEEP_MS;
    const sweep = (): Promise<unknown> =>
      backlog === Infinity ? this.#sweepBlindly(deadlineMs) : this.#sweep(backlog, deadlineMs);
    // Ignore a failure of the broker here, because the worker's own receive reports it.
    this.#sweeping = Promise.resolve().then(sweep).catch(() => {}).then(() => {
      this.#sweeping = undefined;
      this.#feeder.ahead = 0;
      this.#advance();
    });
    this.#adjustPrefetch();
  }

  /**
   * Sweeps a backlog of unknown size, in batches that double while the broker fills them. It starts
   * small, because a push-based broker keeps sending up to the requested number, and counts a
   * delivery attempt for each message that is then requeued.
   */
  async #sweepBlindly(deadlineMs: number): Promise<void> {
    const { clock } = this.#services.host;
    const lastBatchAtMs = clock.elapsed() + BLIND_SWEEP_MS;
    for (let batchSize = INITIAL_BLIND_BATCH; clock.elapsed() < lastBatchAtMs; batchSize *= 2) {
      if (!await this.#sweep(Math.min(batchSize, MAX_BATCH_SIZE), deadlineMs)) return;
    }
  }

  /** Receives `remaining` messages while the mover stores them. Returns true if all arrived. */
  async #sweep(remaining: number, deadlineMs: number): Promise<boolean> {
    const { clock } = this.#services.host;
    while (remaining > 0 && this.#mayHold && this.#mover.mayMove && clock.elapsed() < deadlineMs) {
      if (this.#isBufferFull) {
        if (!this.#mover.isMoving) break;
        await this.#nextAdvance();
        continue;
      }
      const maxByBytes = Math.ceil(MAX_BATCH_BYTES / this.#peakBodyBytes);
      const startedAtMs = clock.elapsed();
      const count = await this.#receiveIntoBuffer(
        Math.min(remaining, maxByBytes, MAX_BATCH_SIZE, MAX_HELD - this.#held.size),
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
  async #receiveIntoBuffer(max: number): Promise<number> {
    const { maxConcurrentReceives, receiveBatchSize: size = max } = this.#source;
    const calls = Math.min(Math.ceil(max / size), maxConcurrentReceives - this.#pendingReceives);
    const resizeMs = Math.ceil(RESIZE_ROUND_TRIPS * this.#probe.roundTripMs);
    const waitMs = Math.max(EMPTY_AFTER_MS, Math.min(resizeMs, ARRIVAL_TIMEOUT_MS));
    const results = await Promise.allSettled(Array.from({ length: calls }, async (_, i) => {
      const deliveries = await this.#receiveFromBroker(Math.min(size, max - i * size), waitMs);
      this.#addToBuffer(deliveries);
      this.#advance();
      return deliveries.length;
    }));
    return results.reduce(
      (total, result) => total + (result.status === "fulfilled" ? result.value : 0),
      0,
    );
  }

  #addToBuffer(deliveries: readonly Delivery[]): void {
    const sinceMs = this.#services.host.clock.elapsed();
    this.#held.add(deliveries.map((delivery): HeldMessage => {
      const keyResult = this.#setup.worker.keyOf(delivery);
      // `keyOf` returns undefined for a faulty message, and for one that may have crashed a worker.
      const isMovable = keyResult !== undefined && canCopyWithoutLoss(delivery);
      // A message that was just released has waited for its turn already, and goes to the front.
      const isDue = this.#feeder.takeIfJustReleased(delivery.body);
      return {
        delivery,
        key: keyResult?.key,
        hasHadTurn: isDue,
        goesToFront: isDue || this.#feeder.takeIfReturning(keyResult?.key, delivery.body),
        isCapped: this.#demand.hasCap,
        isMovable,
        sinceMs,
        isLost: false,
      };
    }));
  }
}

/**
 * Returns true if a delivery may be moved to the line, which stores a copy of its body, headers and
 * key. The copy would lose what only the broker knows: earlier deliveries, an attempt count outside
 * the body (`floor`, `replaces`, `beside`), or a message type (`route`) other than the body's.
 */
function canCopyWithoutLoss(delivery: Delivery): boolean {
  const { body, route, counting: { floor, replaces, beside } } = delivery;
  if (delivery.redelivered || delivery.crashes !== undefined || delivery.isCopy || floor) {
    return false;
  }
  if (route === undefined && replaces === undefined && !beside) return true;
  const { urn, attempts = 0 } = projectionOf(body) ?? {};
  return (route ?? urn) === urn && (replaces ?? attempts) === attempts && (beside ?? 0) <= attempts;
}
