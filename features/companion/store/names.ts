/**
 * Builds the names under which the companion's store keeps a transport's queues and records. The
 * names are stored, so later releases must use the same ones.
 *
 * @module
 */

import type { CompanionSupport } from "../../../transports/kit/companion_support.ts";
import type { Transport } from "../../../transports/kit/transport.ts";

/** Keeps the queues of different brokers and prefixes apart in one store. */
export class Names {
  /**
   * The transport's name and queue prefix, such as `kafka:shop.`. The full names of the transport's
   * own queues start with it.
   */
  readonly scope: string;
  readonly #transportName: string;
  readonly #support: CompanionSupport;

  constructor({ name, forCompanion = {} }: Transport) {
    this.#transportName = name;
    this.#support = forCompanion;
    this.scope = `${name}:${forCompanion.prefix ?? ""}`;
  }

  /** The name under which a pause of all queues is stored. No real queue has this name. */
  get all(): string {
    return `all ${this.scope}`;
  }

  /** A _pseudo-queue_: a name that no worker serves. Its timers hold the records of schedules. */
  get schedules(): string {
    return `schedules ${this.scope}`;
  }

  /** A pseudo-queue for the last run of each schedule that has `overlap: "skip"`. */
  get runs(): string {
    return `runs ${this.scope}`;
  }

  /** A pseudo-queue for the records of jobs. */
  get jobs(): string {
    return `jobs ${this.scope}`;
  }

  /** A pseudo-queue for the records of shared caps. */
  get limits(): string {
    return `limits ${this.scope}`;
  }

  /** Returns a queue's full name, which identifies it in the store. */
  of(queue: string): string {
    const fullName = this.#support.fullNameOf?.(queue);
    return fullName === undefined ? this.scope + queue : `${this.#transportName}:${fullName}`;
  }

  /** Returns the pseudo-queue that holds a fair queue's _line_: its backlog, stored as timers. */
  lineOf(queue: string): string {
    return `line ${this.of(queue)}`;
  }

  /**
   * Returns the queues whose due timers a worker of `queue` sends to the broker: `queue` itself,
   * and the topic or address that feeds it, if that has another name.
   */
  servedBy(queue: string): readonly string[] {
    const source = this.#support.sourceOf?.(queue);
    return source === undefined ? [queue] : [queue, source];
  }

  /** Returns the timer id of a cancelable message. */
  timerOf(messageId: string): string {
    return `${this.scope} ${messageId}`;
  }
}

/** Returns true if the name comes from {@linkcode Names.lineOf}. */
export function isLine(name: string): boolean {
  return name.startsWith("line ");
}
