/**
 * Serves a worker's receives so that keys, such as tenants, take turns.
 *
 * A broker delivers in order, so one key's backlog delays all others. A worker with the option
 * `fair` therefore moves the backlog into the queue's _line_: a list in a shared database, ordered
 * round-robin by key. Messages go through a cycle:
 *
 * 1. In a periodic _probe_, the `Sweeper` asks the broker whether it has a backlog.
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
import { Demand } from "./demand.ts";
import type { Durations } from "./durations.ts";
import { Feeder } from "./feeder.ts";
import { HeldBuffer, type HeldMessage } from "./held.ts";
import type { Line, LineParts } from "./line.ts";
import type { Lines } from "./lines.ts";
import { Mover } from "./mover.ts";
import { PrefetchLimit } from "./prefetch_limit.ts";
import { ARRIVAL_TIMEOUT_MS, Sweeper } from "./sweeper.ts";

/** The longest interval of the periodic work in `#tickWhileNeeded`. */
const TICK_MS = 100;

/** The number of empty receives after which `#drainLine` gives up. */
const MAX_DRAIN_RECEIVES = 10;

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
  readonly #prefetch: PrefetchLimit;
  readonly #sweeper: Sweeper;
  readonly #closed: AbortController = new AbortController();
  #pendingReceives = 0;
  /**
   * The part of the feeder's `releasedCount` that is no longer awaited. Each arrival adds one, so
   * that new traffic cannot prolong the wait. A receive that gets nothing for `ARRIVAL_TIMEOUT_MS`
   * adds all that were released before it began, because other workers have taken them.
   */
  #drainedCount = 0;
  #isTicking = false;
  /** Resolved by the next `#advance`. Receives and sweeps wait on it for the buffer to change. */
  #advanceWaiter: PromiseWithResolvers<void> | undefined;

  constructor(services: LineParts, setup: IntakeSetup, source: Subscription, prefetch: number) {
    const { host } = services;
    const { worker, line, receiving } = setup;
    this.#services = services;
    this.#setup = setup;
    this.#source = source;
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
    this.#prefetch = new PrefetchLimit(source, worker, held, prefetch);
    const parts = { host, source, line, held, demand, feeder, receiving };
    this.#sweeper = new Sweeper({ ...parts, mover: this.#mover, prefetch: this.#prefetch }, {
      mayHold: () => this.#mayHold,
      freeReceives: () => source.maxConcurrentReceives - this.#pendingReceives,
      receiveIntoBuffer: (max, waitMs) => this.#receiveIntoBuffer(max, waitMs),
      advance: () => this.#advance(),
      nextAdvance: () => this.#nextAdvance(),
    }, host.clock.elapsed() + TICK_MS);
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
    this.#prefetch.resize(prefetch);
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
    await this.#sweeper.running;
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
    this.#sweeper.startIfPending();
    for (;;) {
      const taken = held.size > 0 && !this.#setup.receiving.aborted ? this.#takeHeld(max) : [];
      if (taken.length > 0 || this.#setup.receiving.aborted) return taken;
      // Wait for a running sweep, which fills the buffer. If the buffer has only messages of
      // restricted keys, keep receiving until it is full, because other keys could use idle slots.
      const mayReceive = !this.#sweeper.isSweeping &&
        (!demand.filtersDeliveries || !this.#held.isFull);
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
    for (const { delivery, key } of room ? taken : []) demand.recordTaken(delivery, key);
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
        this.#mover.recordArrivals(deliveries.length);
        this.#sweeper.recordSizes(deliveries);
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
      this.#sweeper.isSweeping || this.#held.size > 0;
  }

  /** Starts the periodic work, and lets the feeder release as many messages as the worker needs. */
  #releaseIfNeeded(): void {
    const { line, receiving } = this.#setup;
    if (!(line.isActive || this.#isFair) || receiving.aborted || this.#closed.signal.aborted) {
      return;
    }
    if (!this.#isTicking) void outsideTrace(() => this.#tickWhileNeeded());
    // During a sweep, a released message would only queue up behind the backlog.
    if (!this.#sweeper.isSweeping) {
      this.#feeder.feed(this.#restrictsKeys ? 0 : this.#held.waiting.length);
    }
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
      // Any message that still counts as on its way to the worker is stale by now.
      this.#demand.forgetTaken();
      // A receive may be a long poll, and other workers may fill the line meanwhile.
      if (this.#isFair && this.#demand.wanted > 0) void this.#setup.lines.pollIfDue(line);
      if (this.#isFair) this.#sweeper.probeIfDue();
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
    this.#prefetch.adjust(this.#sweeper.isSweeping);
    this.#advanceWaiter?.resolve();
    this.#advanceWaiter = undefined;
  }

  #nextAdvance(): Promise<void> {
    this.#advanceWaiter ??= Promise.withResolvers();
    return this.#advanceWaiter.promise;
  }

  /** Makes one receive of a sweep. Returns how many messages arrived. */
  async #receiveIntoBuffer(max: number, waitMs: number): Promise<number> {
    const deliveries = await this.#receiveFromBroker(max, waitMs);
    this.#addToBuffer(deliveries);
    this.#advance();
    return deliveries.length;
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
