/**
 * The service that the handlers of a worker call. The ledger's commands make it wait, limit or fail.
 *
 * @module
 */

import { existsSync } from "node:fs";
import process from "node:process";
import { DependencyError, RateLimitError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import type { Work } from "./features.ts";
import { type Command, type Entry, SHORT_LEASE_MS, type WorkerPlan } from "./plan.ts";
import { COMPANION, killsFromOutside } from "./trial.ts";

const RETRY_AFTER_MS = 1_500;
/** After a kill a job takes this long, so that jobs overlap unless the worker keeps them apart, in milliseconds. */
const OVERLAP_MS = 30;
/** Before the gate, every hundredth job blocks the event loop for this time, in milliseconds. */
const COMPUTE_MS = 1_500;
/** A handler that computes takes this long, so that 200 in a row outlast two short leases, in milliseconds. */
const BUSY_MS = 50;
/** A worker that has lost its ledger stops blocking after this time, in milliseconds. */
const MAX_BLOCK_MS = 300_000;

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

export class Partner {
  /** Gives the trace of the active span, where tracing is on. */
  spanTraceId: () => string | undefined = () => undefined;
  /** The time that handlers which compute were meant to take so far. A slow machine does not raise it. */
  busyMs: number = 0;
  readonly #plan: WorkerPlan;
  readonly #write: (entry: Entry) => void;
  readonly #gate = Promise.withResolvers<void>();
  #state: Command = "partner works";
  #limitedUntilMs = 0;
  #isMended = false;
  #isOpen = false;

  constructor(plan: WorkerPlan, write: (entry: Entry) => void) {
    this.#plan = plan;
    this.#write = write;
  }

  obey(command: Command): void {
    if (command === "go") {
      this.#isOpen = true;
      this.#gate.resolve();
    } else if (command === "the killer is mended") this.#isMended = true;
    else if (command === "partner limits for long") {
      this.#limitedUntilMs = Date.now() + 2.25 * SHORT_LEASE_MS;
    } else if (command.startsWith("partner")) this.#state = command;
  }

  readonly work: Work = async (items) => {
    const write = this.#write;
    const { gateAt, trial } = this.#plan;
    const serials = items.map(({ data }) => data.n);
    const spanTraceId = items.length === 1 ? this.spanTraceId() : undefined;
    for (const { data: { n, secret }, ctx: { traceId } } of items) {
      write({ is: "begun", n, secret, traceId, ...(spanTraceId && { spanTraceId }) });
    }
    const late = serials.find((n) => n >= gateAt);
    const blocks = trial.event === "a blocked event loop" && !this.#isOpen;
    if (late !== undefined && trial.event === "handlers that compute") {
      write({ is: "atGate", n: late });
      block(BUSY_MS);
      this.busyMs += BUSY_MS;
    } else if (late !== undefined) {
      write({ is: "atGate", n: late });
      if (blocks) this.#blockUntilGo();
      await this.#gate.promise;
      await systemClock.sleep(killsFromOutside(trial) ? OVERLAP_MS : late % 7);
    } else if (blocks && serials[0]! % 100 === 0) block(COMPUTE_MS);
    const wait = this.#wait();
    const error = wait ?? this.#failure(items);
    for (const n of serials) write({ is: wait ? "turnedAway" : error ? "failed" : "done", n });
    if (error) throw error;
  };

  #blockUntilGo(): void {
    const endMs = Date.now() + MAX_BLOCK_MS;
    while (!existsSync(this.#plan.goFile) && Date.now() < endMs) block(20);
    this.obey("go");
  }

  /** Returns an error that uses no attempt. */
  #wait(): Error | undefined {
    const limitedForMs = this.#limitedUntilMs - Date.now();
    if (limitedForMs > 0) return new RateLimitError(limitedForMs);
    if (this.#state === "partner limits") return new RateLimitError(RETRY_AFTER_MS);
    const isDown = this.#state === "partner fails" && this.#plan.trial.feature !== "the breaker";
    return isDown ? new DependencyError("the partner is down") : undefined;
  }

  #failure(items: Parameters<Work>[0]): Error | undefined {
    const { trial: { event, feature }, culprit } = this.#plan;
    if (this.#state === "partner fails") return new Error("the partner is down");
    const bad = items.find(({ data }) => data.n === culprit)?.data;
    if (bad && event === "a killer" && !this.#isMended) {
      this.#write({ is: "kills", n: culprit });
      process.kill(process.pid, "SIGKILL");
    }
    // A database quotes the row that it refuses.
    if (bad && event === "a broken message") return new Error(`row ${bad.n} has '${bad.secret}'`);
    const { data: { n }, ctx: { attempt } } = items[0]!;
    const retries = feature === "retries with delays" || feature === COMPANION;
    const isUnlucky = retries && n % 10 === 7 && attempt === 1;
    return isUnlucky ? new Error(`row ${n} met a lock`) : undefined;
  }
}
