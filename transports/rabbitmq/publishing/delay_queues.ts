/**
 * Chooses the RabbitMQ delay queue of a queue and a delay. A classic queue hands a message over without a
 * confirmation, and loses it when the work queue is not there at that moment. So a quorum queue is preferred.
 *
 * @module
 */

import { asError, ConnectionError } from "@bq/core/transport";
import { delayArguments, delayQueueOf, quorumDelayQueueOf, spareQueueOf } from "./delays.ts";
import { codeOf, differingArgument, isMissingQueue, isQueueDown } from "../errors.ts";
import { nameTrouble } from "./names.ts";
import type { ResolvedOptions } from "../options.ts";

/** The broker cannot delay a message, so the worker has to delay it locally. */
export class NoDelayError extends ConnectionError {}

/** The questions to the broker. Each rejects with the broker's error. */
export interface QueueCalls {
  /** Checks that a queue exists. One that does not answer in time counts as down. */
  find(queue: string): Promise<void>;
  /** Declares a queue. */
  declare(queue: string, args: Readonly<Record<string, unknown>>): Promise<void>;
  /** Returns true for a queue that leaves messages without a confirmation. */
  isSilent(queue: string): boolean;
  /** True when the broker is known to have quorum queues turned off. */
  readonly hasNoQuorum: boolean;
}

/** The delay queue that is used. */
export interface Chosen {
  readonly name: string;
  /** Why it may lose messages, and the cure. */
  readonly risk?: string;
}

/** Why one name cannot be used. */
interface Obstacle {
  readonly name: string;
  readonly why: string;
  /** True when the queue exists and is out of reach. */
  readonly isDown: boolean;
  readonly cause?: unknown;
}

/** `quorum` and `classic` have our arguments; `other` is an operator's, or cannot be compared. */
type Kind = "quorum" | "classic" | "other";

const LOSES = "loses a message that falls due while its work queue is down or restarting";

/** One choice. Contract: Q5. */
export class DelayQueueChoice {
  readonly #calls: QueueCalls;
  readonly #declare: ResolvedOptions["declare"];
  readonly #queue: string;
  readonly #delayMs: number;
  /** The name that earlier releases use, and that a classic queue has. */
  readonly #plain: string;
  readonly #spare: string;
  readonly #quorum: string;
  readonly #obstacles: Obstacle[] = [];

  constructor(calls: QueueCalls, { declare }: ResolvedOptions, queue: string, delayMs: number) {
    this.#calls = calls;
    this.#declare = declare;
    this.#queue = queue;
    this.#delayMs = delayMs;
    this.#plain = delayQueueOf(queue, delayMs);
    this.#spare = spareQueueOf(queue, delayMs);
    this.#quorum = quorumDelayQueueOf(queue, delayMs);
  }

  /**
   * Finds or declares the delay queue.
   *
   * @throws {NoDelayError} when no name can be used. Any other error is the connection's.
   */
  async make(): Promise<Chosen> {
    const chosen = this.#declare === "passive"
      ? await this.#existing()
      : this.#configuredType === "classic"
      ? await this.#classic()
      : await this.#replicated();
    if (chosen !== undefined) return chosen;
    const { name, why, cause } = this.#obstacles[0]!;
    throw new NoDelayError(`Cannot delay by queue '${name}': ${why}`, { cause });
  }

  get #configuredType(): unknown {
    return typeof this.#declare === "object" ? this.#declare.arguments["x-queue-type"] : undefined;
  }

  async #existing(): Promise<Chosen | undefined> {
    if (await this.#exists(this.#quorum)) return { name: this.#quorum };
    if (this.#obstacles.length === 0) {
      this.#note(this.#quorum, "it does not exist, and 'queues' is 'passive'");
    }
    return await this.#exists(this.#plain) ? this.#fallBack(this.#plain) : undefined;
  }

  /** A classic queue lives on one node. While that is down, the next name gets a queue on a living one. */
  async #classic(): Promise<Chosen | undefined> {
    for (const name of [this.#plain, this.#spare]) {
      if (await this.#isOutOfReach(name)) continue;
      if (await this.#ensure(name, "classic")) {
        const risk = `'arguments' set the type classic, so the delay queue '${name}' ${LOSES}; ` +
          "leave the type out, or set it to quorum";
        return { name, risk };
      }
      // A broker that refuses one name refuses the others too.
      if (this.#obstacles.at(-1)?.cause !== undefined) return undefined;
    }
    return await this.#ensure(this.#quorum, "quorum") ? { name: this.#quorum } : undefined;
  }

  async #replicated(): Promise<Chosen | undefined> {
    if (await this.#exists(this.#quorum)) return { name: this.#quorum };
    if (this.#isDown(this.#quorum)) {
      if (await this.#isOutOfReach(this.#spare)) return undefined;
      // A passing outage is no reason to risk messages in a classic queue.
      const kind = await this.#ensure(this.#spare, "quorum");
      return kind === "quorum" ? { name: this.#spare } : undefined;
    }
    const earlier = await this.#earlier();
    if (earlier !== undefined) return earlier;
    if (await this.#ensure(this.#quorum, "quorum")) return { name: this.#quorum };
    if (this.#isDown(this.#quorum)) return undefined;
    for (const name of [this.#plain, this.#spare]) {
      if (await this.#isOutOfReach(name)) continue;
      const kind = await this.#ensure(name, "quorum") ?? await this.#ensure(name, "classic");
      if (kind !== undefined) return kind === "quorum" ? { name } : this.#fallBack(name);
    }
    return undefined;
  }

  /** The delay queue of an earlier release stays in use when it is a quorum queue, or its work queue is none. */
  async #earlier(): Promise<Chosen | undefined> {
    const name = this.#plain;
    const kind = await this.#exists(name) ? await this.#ensure(name, "quorum") : undefined;
    if (kind === "quorum") return { name };
    if (kind === undefined || !await this.#isWorkQueueClassic()) return undefined;
    const risk = `the existing delay queue '${name}' is used; a classic one ${LOSES}; ` +
      `delete it when it is empty, and the quorum queue '${this.#quorum}' takes its place`;
    return { name, risk };
  }

  /** AMQP cannot read a type, but the broker accepts a declaration only when the queue equals it. */
  async #isWorkQueueClassic(): Promise<boolean> {
    if (this.#configuredType !== undefined) return false;
    try {
      await this.#calls.find(this.#queue);
      await this.#calls.declare(this.#queue, { "x-queue-type": "classic" });
      return true;
    } catch (error) {
      if (isAboutQueue(error)) return false;
      throw error;
    }
  }

  #fallBack(name: string): Chosen {
    const { why } = this.#obstacles.findLast((obstacle) => obstacle.name === this.#quorum)!;
    const risk = `the quorum queue '${this.#quorum}' cannot be used: ${why}; ` +
      `'${name}' delays instead, and as a classic queue it ${LOSES}`;
    return { name, risk };
  }

  async #exists(name: string): Promise<boolean> {
    if (!this.#isCandidate(name)) return false;
    try {
      await this.#calls.find(name);
      return true;
    } catch (error) {
      if (!isMissingQueue(error)) this.#refused(name, error);
      return false;
    }
  }

  /** A declaration has no time limit, so this question comes before it. */
  async #isOutOfReach(name: string): Promise<boolean> {
    return !await this.#exists(name) && this.#isDown(name);
  }

  /** Declares a queue unless it exists. It returns undefined when the name cannot be used. */
  async #ensure(name: string, type: "quorum" | "classic"): Promise<Kind | undefined> {
    if (!this.#isCandidate(name)) return undefined;
    if (type === "quorum" && this.#calls.hasNoQuorum) {
      if (name === this.#quorum) return this.#note(name, "the broker has quorum queues turned off");
      return await this.#ensure(name, "classic");
    }
    try {
      const args = delayArguments(this.#queue, this.#delayMs, type === "quorum");
      await this.#calls.declare(name, args);
      return type;
    } catch (error) {
      const differs = differingArgument(error);
      // The broker deletes an expired queue with its messages, so it is left to the release that declared it.
      if (differs === "x-expires") return this.#note(name, "it has the argument 'x-expires'");
      // The broker names one difference. With the arguments of a classic queue, the expiry is the first.
      if (differs !== undefined && type === "quorum") return await this.#ensure(name, "classic");
      if (!isAboutQueue(error) || isQueueDown(error)) return this.#refused(name, error);
      // A delay queue with other arguments, or of an operator, has the same delay: its name says so.
      return await this.#exists(name) ? "other" : this.#refused(name, error);
    }
  }

  #isCandidate(name: string): boolean {
    const isSilent = this.#calls.isSilent(name);
    const why = isSilent ? "it confirms no message" : nameTrouble(name);
    if (why !== undefined) this.#obstacles.push({ name, why, isDown: isSilent });
    return why === undefined;
  }

  #isDown(name: string): boolean {
    return this.#obstacles.some((obstacle) => obstacle.name === name && obstacle.isDown);
  }

  #note(name: string, why: string): undefined {
    this.#obstacles.push({ name, why, isDown: false });
  }

  /** Notes the broker's answer about a queue, and throws every other error. */
  #refused(name: string, cause: unknown): undefined {
    if (!isAboutQueue(cause)) throw cause;
    // The broker's own text says why it refuses a declaration, for instance its limit of queues.
    const why = codeOf(cause) === 403
      ? "it does not exist or cannot be checked, and this user may not declare it"
      : asError(cause).message;
    this.#obstacles.push({ name, why, isDown: isQueueDown(cause), cause });
  }
}

/** Returns true when the broker has ended the channel with an answer about the queue. */
function isAboutQueue(error: unknown): boolean {
  return [403, 404, 406].includes(codeOf(error) ?? 0);
}
