/**
 * The simulated network between a process and the broker.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import type { Host } from "./simulated_broker.ts";
import type { Entry } from "./time.ts";

/** The fault of one call to the broker. */
export interface Fault {
  /** The broker never sees it. */
  readonly before?: Error;
  /** It has its effect, and the answer is an error. */
  readonly after?: Error;
  /** There is no answer, with or without the effect. */
  readonly hangs?: "before" | "after";
  /** The extra delay of the answer. */
  readonly lateMs?: number;
  /** Not even the end of the connection gives an answer. */
  readonly deaf?: boolean;
}

interface Call {
  readonly deaf: boolean;
  next: Entry | null;
  reject(error: Error): void;
}

/** The delays of a late answer, in milliseconds: below every timeout of the worker, or far above. */
export const LATE_MS: readonly number[] = [100, 2_000, 12_000, 45_000];

/** The connection of one process to the broker. */
export class Line {
  readonly #host: Host;
  readonly #calls: Set<Call> = new Set();
  up = false;

  constructor(host: Host) {
    this.#host = host;
  }

  /** The time that one way takes now. */
  get wayMs(): number {
    const { chance, plan, faults } = this.#host.simulated;
    return chance.between(
      0,
      faults.healed ? Math.min(1, plan.broker.latencyMs) : plan.broker.latencyMs,
    );
  }

  /** A call: the way to the broker, its effect, and the way back. */
  ask<T>(effect: () => T, fault: Fault = {}): Promise<T> {
    const { time } = this.#host.simulated;
    return new Promise((resolve, reject) => {
      const end = (answer: () => void): void => {
        if (!this.#calls.delete(call)) return;
        if (this.#host.alive) answer();
      };
      const call: Call = {
        deaf: fault.deaf ?? false,
        next: null,
        reject: (error) => end(() => reject(error)),
      };
      this.#calls.add(call);
      const sent = this.up;
      const back = (answer: () => void): void => {
        call.next = time.at(this.wayMs + (fault.lateMs ?? 0), () => end(answer));
      };
      call.next = time.at(this.wayMs, () => {
        if (fault.hangs === "before") return;
        const error = sent ? fault.before : new ConnectionError("the connection is down");
        if (error) return back(() => reject(error));
        let result: T;
        try {
          result = effect();
        } catch (error) {
          return back(() => reject(error));
        }
        if (fault.hangs === "after") return;
        const { after } = fault;
        back(() => after ? reject(after) : resolve(result));
      });
    });
  }

  /** Ends every call that is under way; what was sent may have its effect all the same. */
  cut(error: Error): void {
    const { chance, time } = this.#host.simulated;
    for (const call of [...this.#calls]) {
      if (call.deaf) continue;
      if (call.next && chance.hits(0.5)) time.cancel(call.next);
      call.reject(error);
    }
  }
}
