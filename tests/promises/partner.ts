/**
 * The _partner_ is the fake service that a worker's handlers call. The trial's commands make it
 * wait, rate-limit or fail. From message `gateAt` on, calls wait at the _gate_ for the command
 * `go`.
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
/**
 * A call's duration after the gate, if the trial kills workers from outside. It makes calls overlap
 * unless the worker isolates them.
 */
const OVERLAP_MS = 30;
/** With "a blocked event loop", every hundredth message before the gate blocks for this long. */
const EARLY_BLOCK_MS = 1_500;
/** The duration of a CPU-bound handler. 200 in a row take 10 s, which outlasts two short leases. */
const BUSY_MS = 50;
/** A worker stops blocking after this time, in case the test process has died. */
const MAX_BLOCK_MS = 300_000;

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

export class Partner {
  /** Returns the active span's trace id, if tracing is on. */
  spanTraceId: () => string | undefined = () => undefined;
  /** The total nominal duration of CPU-bound handlers so far. A slow machine does not raise it. */
  busyMs: number = 0;
  readonly #plan: WorkerPlan;
  readonly #write: (entry: Entry) => void;
  readonly #gate = Promise.withResolvers<void>();
  #state: Command = "partner works";
  #limitedUntilMs = 0;
  #isKillerFixed = false;
  #isGateOpen = false;

  constructor(plan: WorkerPlan, write: (entry: Entry) => void) {
    this.#plan = plan;
    this.#write = write;
  }

  obey(command: Command): void {
    if (command === "go") {
      this.#isGateOpen = true;
      this.#gate.resolve();
    } else if (command === "the killer is fixed") this.#isKillerFixed = true;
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
    const gatedSerial = serials.find((n) => n >= gateAt);
    const blocks = trial.event === "a blocked event loop" && !this.#isGateOpen;
    if (gatedSerial !== undefined && trial.event === "handlers that compute") {
      write({ is: "atGate", n: gatedSerial });
      block(BUSY_MS);
      this.busyMs += BUSY_MS;
    } else if (gatedSerial !== undefined) {
      write({ is: "atGate", n: gatedSerial });
      if (blocks) this.#blockUntilGo();
      await this.#gate.promise;
      await systemClock.sleep(killsFromOutside(trial) ? OVERLAP_MS : gatedSerial % 7);
    } else if (blocks && serials[0]! % 100 === 0) block(EARLY_BLOCK_MS);
    const refusal = this.#refusal();
    const error = refusal ?? this.#failure(items);
    for (const n of serials) write({ is: refusal ? "turnedAway" : error ? "failed" : "done", n });
    if (error) throw error;
  };

  #blockUntilGo(): void {
    const endMs = Date.now() + MAX_BLOCK_MS;
    while (!existsSync(this.#plan.goFile) && Date.now() < endMs) block(20);
    this.obey("go");
  }

  /** Returns an error that uses no attempt, if the partner is rate-limiting or down. */
  #refusal(): Error | undefined {
    const limitedForMs = this.#limitedUntilMs - Date.now();
    if (limitedForMs > 0) return new RateLimitError(limitedForMs);
    if (this.#state === "partner limits") return new RateLimitError(RETRY_AFTER_MS);
    const isDown = this.#state === "partner fails" && this.#plan.trial.feature !== "the breaker";
    return isDown ? new DependencyError("the partner is down") : undefined;
  }

  /**
   * Returns an error that uses an attempt, if the call should fail. May kill the process instead.
   */
  #failure(items: Parameters<Work>[0]): Error | undefined {
    const { trial: { event, feature }, culprit } = this.#plan;
    if (this.#state === "partner fails") return new Error("the partner is down");
    const culpritData = items.find(({ data }) => data.n === culprit)?.data;
    if (culpritData && event === "a killer" && !this.#isKillerFixed) {
      this.#write({ is: "kills", n: culprit });
      process.kill(process.pid, "SIGKILL");
    }
    // Like a database error, this quotes the rejected row, so that the audit can look for leaks.
    if (culpritData && event === "a broken message") {
      return new Error(`row ${culpritData.n} has '${culpritData.secret}'`);
    }
    const { data: { n }, ctx: { attempt } } = items[0]!;
    const retries = feature === "retries with delays" || feature === COMPANION;
    const failsOnce = retries && n % 10 === 7 && attempt === 1;
    return failsOnce ? new Error(`row ${n} met a lock`) : undefined;
  }
}
