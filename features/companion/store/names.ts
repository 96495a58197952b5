/**
 * The names under which a store keeps the queues of one transport. They are part of the stored form.
 *
 * @module
 */

import type { CompanionSupport } from "../../../transports/kit/companion_support.ts";
import type { Transport } from "../../../transports/kit/transport.ts";

/** Keeps the queues of different brokers and prefixes apart in one store. */
export class Names {
  /** The start of every name of this transport's own queues: `kafka:shop.`. */
  readonly scope: string;
  readonly #broker: string;
  readonly #support: CompanionSupport;

  constructor({ name, forCompanion = {} }: Transport) {
    this.#broker = name;
    this.#support = forCompanion;
    this.scope = `${name}:${forCompanion.prefix ?? ""}`;
  }

  /** The name under which a pause of all queues stands. No queue of a broker has it. */
  get all(): string {
    return `all ${this.scope}`;
  }

  /** The name under which the records of schedules are stored as timers. No worker serves it. */
  get schedules(): string {
    return `schedules ${this.scope}`;
  }

  /** The same for the last run of each schedule whose ticks do not overlap. */
  get runs(): string {
    return `runs ${this.scope}`;
  }

  /** The same for the records of jobs. */
  get jobs(): string {
    return `jobs ${this.scope}`;
  }

  /** Returns the full name of a queue. */
  of(queue: string): string {
    const own = this.#support.fullNameOf?.(queue);
    return own === undefined ? this.scope + queue : `${this.#broker}:${own}`;
  }

  /** Returns the name under which the line of a fair queue is stored as timers. */
  lineOf(queue: string): string {
    return `line ${this.of(queue)}`;
  }

  /** Returns the queues whose timers the worker of a queue releases: its own, and its topic or address. */
  servedBy(queue: string): readonly string[] {
    const source = this.#support.sourceOf?.(queue);
    return source === undefined ? [queue] : [queue, source];
  }

  /** Returns the id of the timer of a message that can be cancelled. */
  timerOf(messageId: string): string {
    return `${this.scope} ${messageId}`;
  }
}

/** Returns true for a name of {@linkcode Names.lineOf}. */
export function isLine(name: string): boolean {
  return name.startsWith("line ");
}
