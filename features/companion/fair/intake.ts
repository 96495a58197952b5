/**
 * Stands between a subscription and its worker. Every worker empties the line of its queue through it, and a fair
 * one also sweeps the broker's backlog into the line.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { firstOf, sleep } from "../../../internal/util/time_outs.ts";
import { outsideTrace } from "../../../internal/util/trace_context.ts";
import type { CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import type { Delivery, SettleEntry, Subscription } from "../../../transports/kit/transport.ts";
import { BacklogProbe } from "./backlog_probe.ts";
import { AHEAD_MS, Demand } from "./demand.ts";
import type { Durations } from "./durations.ts";
import { Feeder } from "./feeder.ts";
import { Held, type HeldMessage } from "./held.ts";
import { BATCH, BATCH_BYTES, type Line, type LineParts } from "./line.ts";
import type { Lines } from "./lines.ts";
import { Mover } from "./mover.ts";

/** The interval of the work that only time makes due, in milliseconds. */
const TICK_MS = 100;

/** The least time between two probes for a backlog, in milliseconds. */
const PROBE_MS = 500;

/** A receive that gets nothing for so long shows an empty broker, in milliseconds. */
const EMPTY_MS = 100;

/**
 * Other workers may take most of what a worker has counted, and steady traffic would then keep its sweep going. No
 * release is made meanwhile. So a sweep ends after this time, in milliseconds, and the worker counts again.
 */
const SWEEP_MS = 2_000;

/** Without a count, a sweep begins no new part after this time, in milliseconds. */
const BLIND_SWEEP_MS = 1_000;

/** Such a sweep begins with a receive of this size. */
const FIRST_BLIND_RECEIVE = 8;

/** The round trips after which a broker that pushes has widened its window. */
const WIDENING_TRIPS = 4;

/** A receive that a sweep has made in vain stops the releases, so the next probe waits so many times as long. */
const REST_FACTOR = 4;

/** The time in which a broker delivers what was just released, and the number of such waits of a `consume`. */
const ARRIVAL_MS = 1_000;
const MAX_ARRIVALS = 10;

/** A sweep receives no more while it holds so many messages or bytes. */
const MAX_HELD = 2 * BATCH;
const MAX_HELD_BYTES = 4 * BATCH_BYTES;

/** The worker, and the line of its queue. */
export interface IntakeSetup {
  readonly worker: CompanionWorker;
  readonly lines: Lines;
  readonly line: Line;
  /** Absent without the option `fair`. */
  readonly durations: Durations | undefined;
  readonly receiving: AbortSignal;
}

/** Serves the receives of a worker: from what a sweep holds, and otherwise from the broker. */
export class Intake {
  readonly #parts: LineParts;
  readonly #setup: IntakeSetup;
  readonly #source: Subscription;
  readonly #isFair: boolean;
  readonly #demand: Demand;
  readonly #feeder: Feeder;
  readonly #held: Held;
  readonly #mover: Mover;
  readonly #probe: BacklogProbe;
  readonly #closed: AbortController = new AbortController();
  /** The number of open receives at the source. */
  #receives = 0;
  /** The window that the worker wants, and what is added to it. */
  #window: number;
  #extra = 0;
  /** The size of the largest recent body. */
  #bodyBytes = 1;
  #isTicking = false;
  #probesAtMs: number;
  #probing: Promise<void> | undefined;
  /** The number of messages for a sweep that waits for its first receive. */
  #backlog = 0;
  #sweeping: Promise<void> | undefined;
  #change: PromiseWithResolvers<void> | undefined;

  constructor(parts: LineParts, setup: IntakeSetup, source: Subscription, window: number) {
    const { host } = this.#parts = parts;
    const { worker, line, receiving } = this.#setup = setup;
    this.#source = source;
    this.#window = window;
    this.#isFair = worker.options.flow.byKey?.fair === true;
    const hasBacklog = (): boolean => line.isActive || this.#mover.isMoving;
    const demand = this.#demand = new Demand(host.clock, worker, setup.durations, hasBacklog);
    const feeder = this.#feeder = new Feeder(parts, { line, demand, worker }, () => this.#feed());
    const held = this.#held = new Held(source, host.clock, line.rounds);
    this.#mover = new Mover(parts, {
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
    this.#probesAtMs = host.clock.elapsed() + TICK_MS;
    receiving.addEventListener("abort", () => this.#advance(), { once: true });
  }

  get #mayHold(): boolean {
    return !this.#setup.receiving.aborted && !this.#setup.worker.isIsolating();
  }

  /**
   * True when the messages of a full or slow key go back into the line. Only those that the worker takes make room for a
   * release then, or two workers would pass theirs back and forth without a pause.
   */
  get #bounces(): boolean {
    return this.#isFair && this.#demand.refusesKeys;
  }

  /** As {@linkcode Subscription.receive}. */
  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { lines, line, worker } = this.#setup;
    let deliveries: readonly Delivery[] = [];
    this.#demand.asked(max);
    try {
      const look = lines.look(line)?.then(() => this.#feed());
      this.#feed();
      deliveries = await (this.#isFair ? this.#next(max, waitMs) : this.#fromSource(max, waitMs));
      if (deliveries.length > 0 || !worker.options.untilEmpty) return deliveries;
      await look;
      return deliveries = await this.#restOfLine(max);
    } finally {
      if (this.#bounces) this.#feeder.arrived(deliveries.length);
      this.#demand.answered(max, deliveries.length);
    }
  }

  /** Notes that the worker settles messages. A key at its cap has room then, while a receive is open already. */
  settled(batch: readonly SettleEntry[]): void {
    if (!this.#isFair) return;
    this.#demand.settled(batch);
    if (this.#demand.hasCap && this.#demand.wanted > 0) outsideTrace(() => this.#feed());
  }

  /** As {@linkcode Subscription.resize}. */
  resize(window: number): void {
    this.#source.resize!((this.#window = window) + this.#extra);
  }

  /** Returns true for a lost delivery that the worker has never had. */
  lost(delivery: Delivery): boolean {
    return this.#held.lost(delivery);
  }

  /** Gets rid of what is held, if the worker isolates or stops. It never rejects. */
  async empty(): Promise<void> {
    await this.#sweeping;
    this.#advance();
    await this.#mover.idle();
  }

  /** Ends the moves and releases under way, at the latest when `signal` aborts. Each would be repeated otherwise. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    this.#closed.abort();
    if (this.#isTicking || this.#setup.line.totals.hasUnsent || this.#isFair) {
      await firstOf(this.empty().then(() => this.#feeder.close()), signal, () => {});
    }
    this.#held.close();
  }

  async #next(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { clock } = this.#parts.host;
    const [held, demand] = [this.#held, this.#demand];
    const untilMs = clock.elapsed() + Math.max(waitMs, ARRIVAL_MS);
    this.#beginSweep();
    for (;;) {
      const taken = held.size > 0 && !this.#setup.receiving.aborted ? this.#take(max) : [];
      if (taken.length > 0 || this.#setup.receiving.aborted) return taken;
      // With `perKey`, the worker receives for its idle slots while the messages of a full key are moved.
      if (!this.#sweeping && (!demand.refusesKeys || !this.#isCrowded)) break;
      if (clock.elapsed() >= untilMs && !this.#setup.worker.options.untilEmpty) return [];
      await this.#changed();
    }
    const deliveries = await this.#fromSource(max, waitMs);
    if (!demand.refusesKeys || deliveries.length === 0 || !this.#mayHold) return deliveries;
    this.#hold(deliveries);
    const taken = this.#take(max);
    this.#advance();
    return taken;
  }

  #take(max: number): Delivery[] {
    const demand = this.#demand;
    const room = demand.refusesKeys && this.#mover.mayMove ? demand.keyRoom() : undefined;
    const taken = this.#held.take(max, room);
    for (const { delivery, key } of room ? taken : []) demand.taken.set(delivery, key);
    return taken.map(({ delivery }) => delivery);
  }

  async #fromSource(max: number, waitMs: number): Promise<readonly Delivery[]> {
    this.#receives++;
    try {
      const deliveries = await this.#source.receive(max, waitMs);
      if (!this.#bounces) this.#feeder.arrived(deliveries.length);
      if (this.#isFair) {
        this.#mover.returned = Math.max(0, this.#mover.returned - deliveries.length);
        for (const { body } of deliveries) {
          this.#bodyBytes = Math.max(body.length, this.#bodyBytes * 0.99);
        }
      }
      return deliveries;
    } finally {
      this.#receives--;
    }
  }

  /** A `consume` ends at an empty receive, so it first gets what the line has. */
  async #restOfLine(max: number): Promise<readonly Delivery[]> {
    const { line, receiving } = this.#setup;
    for (let turn = 0; turn < MAX_ARRIVALS && !receiving.aborted; turn++) {
      await this.#mover.idle();
      await this.#feeder.idle();
      if (line.hasWaiting) this.#feeder.wake();
      this.#feed();
      await this.#feeder.idle();
      const mayCome = this.#feeder.ahead > 0 || this.#held.waiting.length > 0;
      if (!mayCome && (!line.hasWaiting || this.#parts.calls.isDown)) break;
      const deliveries = await this.#next(max, ARRIVAL_MS);
      if (deliveries.length > 0) return deliveries;
    }
    return [];
  }

  get #isCrowded(): boolean {
    return this.#held.size >= MAX_HELD || this.#held.bytes >= MAX_HELD_BYTES;
  }

  /** A release in a sweep would only land behind the backlog. */
  #feed(): void {
    const { line, receiving } = this.#setup;
    if (!(line.isActive || this.#isFair) || receiving.aborted || this.#closed.signal.aborted) {
      return;
    }
    if (!this.#isTicking) void outsideTrace(() => this.#tickWhileNeeded());
    if (!this.#sweeping) this.#feeder.feed(this.#bounces ? 0 : this.#held.waiting.length);
  }

  async #tickWhileNeeded(): Promise<void> {
    const { line, receiving } = this.#setup;
    const { signal, end } = firstOf([receiving, this.#closed.signal]);
    this.#isTicking = true;
    while (this.#isFair || line.isActive || line.totals.hasUnsent) {
      await sleep(this.#parts.host.clock, TICK_MS, signal);
      if (signal.aborted) return end();
      this.#feeder.tick();
      // What has not reached the worker by now was lost on the way.
      this.#demand.taken.clear();
      // A receive may be a long poll, and other workers may fill the line meanwhile.
      if (this.#isFair && this.#demand.wanted > 0) void this.#setup.lines.look(line);
      if (this.#isFair) this.#probeIfDue();
      this.#advance();
    }
    this.#isTicking = false;
    end();
  }

  /** Moves, releases and serves what has become possible. */
  #advance(): void {
    this.#mover.move();
    this.#feed();
    this.#fitWindow();
    this.#change?.resolve();
    this.#change = undefined;
  }

  #changed(): Promise<void> {
    return (this.#change ??= Promise.withResolvers()).promise;
  }

  /** A broker that pushes counts what is held. */
  #fitWindow(): void {
    const extra = this.#sweeping
      ? MAX_HELD
      : this.#held.size > 0
      ? Math.max(this.#extra, BATCH)
      : 0;
    if (extra === this.#extra || this.#source.resize === undefined) return;
    this.#extra = extra;
    this.resize(this.#window);
  }

  #probeIfDue(): void {
    const nowMs = this.#parts.host.clock.elapsed();
    if (this.#probing || this.#sweeping || nowMs < this.#probesAtMs) return;
    this.#backlog = 0;
    const isEmpty = this.#demand.unservedMs >= EMPTY_MS && !this.#isWindowFull;
    if (isEmpty) return void (this.#mover.returned = 0);
    if (!this.#maySweep) return;
    this.#probesAtMs = nowMs + PROBE_MS;
    this.#probing = this.#probeNow().then(() => this.#probing = undefined);
  }

  /** With the option `prefetch`, a broker that pushes may leave a receive open although it has a backlog. */
  get #isWindowFull(): boolean {
    if (this.#source.resize === undefined) return false;
    const unsettled = [...this.#setup.worker.deliveries()].length + this.#held.size;
    return unsettled >= this.#window + this.#extra;
  }

  get #maySweep(): boolean {
    const mover = this.#mover;
    return this.#mayHold && mover.mayMove && mover.returned === 0 && !this.#isCrowded;
  }

  /** What the workers release ahead is no backlog, and neither is as much again. */
  async #probeNow(): Promise<void> {
    const { line, receiving } = this.#setup;
    const demand = this.#demand;
    const ready = await this.#probe.ready(receiving);
    const released = AHEAD_MS * Math.max(demand.pace, line.isActive ? line.totals.pace : 0);
    const hasBacklog = ready === undefined
      ? (demand.wasFilled && demand.wanted === 0) || this.#isWindowFull
      : ready > Math.max(1, 2 * released);
    if (!hasBacklog) {
      // Other messages take their share of the workers. This pauses the releases for less than a probe's interval.
      if (line.isActive && ready! > released) this.#feeder.ahead = Math.ceil(1.5 * demand.ahead);
      return;
    }
    if (!this.#maySweep || !await this.#mover.hasRoom()) return;
    this.#backlog = ready ?? Infinity;
    this.#beginSweep();
  }

  #beginSweep(): void {
    if (this.#backlog === 0 || this.#receives >= this.#source.maxConcurrentReceives) return;
    const backlog = this.#backlog;
    this.#backlog = 0;
    const untilMs = this.#parts.host.clock.elapsed() + SWEEP_MS;
    const sweep = (): Promise<unknown> =>
      backlog === Infinity ? this.#sweepBlindly(untilMs) : this.#sweep(backlog, untilMs);
    // The worker's own receive reports a failure of the broker.
    this.#sweeping = Promise.resolve().then(sweep).catch(() => {}).then(() => {
      this.#sweeping = undefined;
      this.#feeder.ahead = 0;
      this.#advance();
    });
    this.#fitWindow();
  }

  /**
   * Sweeps a backlog of unknown size, in parts that grow while the broker fills them. A broker that pushes goes on
   * sending what was asked for, and counts it when it comes back.
   */
  async #sweepBlindly(untilMs: number): Promise<void> {
    const { clock } = this.#parts.host;
    const lastPartAtMs = clock.elapsed() + BLIND_SWEEP_MS;
    for (let part = FIRST_BLIND_RECEIVE; clock.elapsed() < lastPartAtMs; part *= 2) {
      if (!await this.#sweep(Math.min(part, BATCH), untilMs)) return;
    }
  }

  /** Receives a backlog of `left` messages, while the mover stores the earlier ones. Returns true if it has got all. */
  async #sweep(left: number, untilMs: number): Promise<boolean> {
    const { clock } = this.#parts.host;
    while (left > 0 && this.#mayHold && this.#mover.mayMove && clock.elapsed() < untilMs) {
      if (this.#isCrowded) {
        if (!this.#mover.isMoving) break;
        await this.#changed();
        continue;
      }
      const fitting = Math.ceil(BATCH_BYTES / this.#bodyBytes);
      const sinceMs = clock.elapsed();
      const count = await this.#gather(Math.min(left, fitting, BATCH, MAX_HELD - this.#held.size));
      if (count === 0) {
        const restMs = REST_FACTOR * Math.min(clock.elapsed() - sinceMs, ARRIVAL_MS);
        this.#probesAtMs = Math.max(this.#probesAtMs, clock.elapsed() + restMs);
        break;
      }
      left -= count;
    }
    return left <= 0;
  }

  /** Receives up to `max` messages, in as many receives as the broker needs and allows. Returns their number. */
  async #gather(max: number): Promise<number> {
    const { maxConcurrentReceives, receiveBatchSize: size = max } = this.#source;
    const length = Math.min(Math.ceil(max / size), maxConcurrentReceives - this.#receives);
    const wideningMs = Math.ceil(WIDENING_TRIPS * this.#probe.roundTripMs);
    const waitMs = Math.max(EMPTY_MS, Math.min(wideningMs, ARRIVAL_MS));
    const counts = await Promise.allSettled(Array.from({ length }, async (_, at) => {
      const deliveries = await this.#fromSource(Math.min(size, max - at * size), waitMs);
      this.#hold(deliveries);
      this.#advance();
      return deliveries.length;
    }));
    return counts.reduce((sum, one) => sum + (one.status === "fulfilled" ? one.value : 0), 0);
  }

  #hold(deliveries: readonly Delivery[]): void {
    const sinceMs = this.#parts.host.clock.elapsed();
    this.#held.add(deliveries.map((delivery): HeldMessage => {
      const keyed = this.#setup.worker.keyOf(delivery);
      const isMovable = keyed !== undefined && losesNothingAsCopy(delivery);
      const isDue = this.#feeder.hasReleased(delivery.body);
      return { delivery, key: keyed?.key, isDue, isMovable, sinceMs, isLost: false };
    }));
  }
}

/** A copy has only the body, the headers and the key. It would hide what the broker has counted, and a native route. */
function losesNothingAsCopy(delivery: Delivery): boolean {
  const { body, route, counting: { floor, replaces, beside } } = delivery;
  if (delivery.redelivered || delivery.crashes || delivery.isCopy || floor) return false;
  if (route === undefined && replaces === undefined && !beside) return true;
  const { urn, attempts = 0 } = projectionOf(body) ?? {};
  return (route ?? urn) === urn && (replaces ?? attempts) === attempts && (beside ?? 0) <= attempts;
}
