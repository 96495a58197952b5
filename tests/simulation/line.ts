/**
 * The simulated network connection (_line_) between a process and the broker. It gives each call a
 * random latency, and applies the fault that the caller has chosen.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import type { Host } from "./simulated_broker.ts";
import type { Entry } from "./time.ts";

/** How one call to the broker goes wrong. An empty object injects no fault. */
export interface CallFault {
  /** The call fails with this error, and has no effect at the broker. */
  readonly before?: Error;
  /** The call takes effect at the broker, but then fails with this error. */
  readonly after?: Error;
  /** The call hangs without a reply, either before or after it takes effect. */
  readonly hangs?: "before" | "after";
  /** An extra delay for the reply. */
  readonly lateMs?: number;
  /** True if the call is not rejected when the connection breaks or closes. */
  readonly deaf?: boolean;
}

interface PendingCall {
  readonly deaf: boolean;
  /** The timer for the arrival of the request, and later of the reply. */
  next: Entry | null;
  reject(error: Error): void;
}

/** The possible delays of a late reply. Each is below the worker's timeouts, or far above them. */
export const LATE_MS: readonly number[] = [100, 2_000, 12_000, 45_000];

/** The connection of one process to the broker. */
export class Line {
  readonly #host: Host;
  readonly #pendingCalls: Set<PendingCall> = new Set();
  /** True while connected. The transport sets it. */
  up = false;

  constructor(host: Host) {
    this.#host = host;
  }

  /** A random one-way latency, drawn on each read. At most 1 ms once the faults are off. */
  get randomLatencyMs(): number {
    const { chance, plan, faults } = this.#host.simulated;
    return chance.between(
      0,
      faults.healed ? Math.min(1, plan.broker.latencyMs) : plan.broker.latencyMs,
    );
  }

  /** Simulates a round trip: sends a request, runs `effect` at the broker, and sends the reply. */
  roundTrip<T>(effect: () => T, fault: CallFault = {}): Promise<T> {
    const { time } = this.#host.simulated;
    return new Promise((resolve, reject) => {
      const finish = (settlePromise: () => void): void => {
        if (!this.#pendingCalls.delete(call)) return;
        if (this.#host.alive) settlePromise();
      };
      const call: PendingCall = {
        deaf: fault.deaf ?? false,
        next: null,
        reject: (error) => finish(() => reject(error)),
      };
      this.#pendingCalls.add(call);
      const wasConnected = this.up;
      const sendReply = (settlePromise: () => void): void => {
        call.next = time.schedule(
          this.randomLatencyMs + (fault.lateMs ?? 0),
          () => finish(settlePromise),
        );
      };
      call.next = time.schedule(this.randomLatencyMs, () => {
        if (fault.hangs === "before") return;
        const error = wasConnected ? fault.before : new ConnectionError("the connection is down");
        if (error) return sendReply(() => reject(error));
        let result: T;
        try {
          result = effect();
        } catch (error) {
          return sendReply(() => reject(error));
        }
        if (fault.hangs === "after") return;
        const { after: errorAfterEffect } = fault;
        sendReply(() => errorAfterEffect ? reject(errorAfterEffect) : resolve(result));
      });
    });
  }

  /** Rejects all pending calls that are not `deaf`. A request in transit may still take effect. */
  cut(error: Error): void {
    const { chance, time } = this.#host.simulated;
    for (const call of [...this.#pendingCalls]) {
      if (call.deaf) continue;
      if (call.next && chance.hits(0.5)) time.cancel(call.next);
      call.reject(error);
    }
  }
}
