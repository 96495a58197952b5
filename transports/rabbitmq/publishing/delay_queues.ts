/**
 * Chooses, and declares if necessary, the delay queue for one work queue and one delay.
 *
 * A _delay queue_ holds messages until their TTL expires, and then dead-letters them into the _work
 * queue_. A classic queue does that without a confirmation, and loses the message if the work queue
 * is unavailable at that moment. So a quorum queue is preferred. There are three candidate names:
 *
 * - _quorum_, `<queue>.delay.00<ms>`: the default.
 * - _plain_, `<queue>.delay.<ms>`: for a classic queue. Earlier releases use it for every type.
 * - _spare_, `<queue>.delay.0<ms>`: replaces a delay queue that is down or has `x-expires`.
 *
 * An existing delay queue that is not chosen is left to drain.
 *
 * Workers declare delay queues on demand. If a quorum queue is declared while a node hangs, it has
 * no replica on that node until the node restarts. `rabbitmq-queues
 * check_if_node_is_quorum_critical` lists the affected queues. `size()` does not count a due
 * message that is waiting for its work queue to accept it.
 *
 * @module
 */

import { asError, ConnectionError, markRefusal } from "@bq/core/transport";
import { delayArguments, delayQueueOf, quorumDelayQueueOf, spareQueueOf } from "./delays.ts";
import { differingArgument, isMissingQueue, isQueueDown, replyCodeOf } from "../errors.ts";
import { nameProblemOf } from "./names.ts";
import type { ResolvedOptions } from "../options.ts";

/** The broker cannot delay a message, so the worker has to delay it locally. */
export class NoDelayError extends ConnectionError {
  constructor(message: string, options?: ErrorOptions) {
    super(message, options);
    markRefusal(this, "noDelay");
  }
}

/** Access to the broker's queues. `find` and `declare` reject with the broker's error. */
export interface QueueCalls {
  /** Checks that a queue exists. A queue that does not reply in time counts as down. */
  find(queue: string): Promise<void>;
  declare(queue: string, args: Readonly<Record<string, unknown>>): Promise<void>;
  /** Returns true if a publish to the queue has gone unconfirmed for too long. */
  isSilent(queue: string): boolean;
  /** True when the broker is known to have quorum queues turned off. */
  readonly hasNoQuorum: boolean;
}

export interface ChosenDelayQueue {
  readonly name: string;
  /** A warning for the user, set if the queue may lose messages. */
  readonly risk?: string;
}

/** Why a candidate name cannot be used. */
interface Obstacle {
  readonly name: string;
  readonly why: string;
  /** True if the queue exists but is unreachable. */
  readonly isDown: boolean;
  /** The broker's error, if a refused request revealed the obstacle. */
  readonly cause?: unknown;
}

/** `other` means that the queue exists, but its arguments are not ours or cannot be compared. */
type QueueKind = "quorum" | "classic" | "other";

const LOSS_WARNING = "loses messages that become due while the work queue is down or restarting";

/**
 * Chooses one delay queue. `#tryFind` and `#ensure` record an `Obstacle` for an unusable name, and
 * later steps read those, so an instance cannot be reused. It declares a classic queue only if that
 * type is configured or a quorum queue cannot be used, and never sets `x-expires`. Contract: Q5.
 */
export class DelayQueueChoice {
  readonly #broker: QueueCalls;
  readonly #declareMode: ResolvedOptions["declare"];
  readonly #workQueue: string;
  readonly #delayMs: number;
  readonly #plainName: string;
  readonly #spareName: string;
  readonly #quorumName: string;
  readonly #obstacles: Obstacle[] = [];

  constructor(broker: QueueCalls, { declare }: ResolvedOptions, queue: string, delayMs: number) {
    this.#broker = broker;
    this.#declareMode = declare;
    this.#workQueue = queue;
    this.#delayMs = delayMs;
    this.#plainName = delayQueueOf(queue, delayMs);
    this.#spareName = spareQueueOf(queue, delayMs);
    this.#quorumName = quorumDelayQueueOf(queue, delayMs);
  }

  /**
   * Finds or declares the delay queue.
   *
   * @throws {NoDelayError} if no name can be used. Any other error comes from the connection.
   */
  async make(): Promise<ChosenDelayQueue> {
    let chosen: ChosenDelayQueue | undefined;
    if (this.#declareMode === "passive") chosen = await this.#findExisting();
    else if (this.#configuredType === "classic") chosen = await this.#preferClassic();
    else chosen = await this.#preferQuorum();
    if (chosen !== undefined) return chosen;
    const { name, why, cause } = this.#obstacles[0]!;
    throw new NoDelayError(`Cannot use delay queue '${name}': ${why}`, { cause });
  }

  get #configuredType(): unknown {
    return typeof this.#declareMode === "object"
      ? this.#declareMode.arguments["x-queue-type"]
      : undefined;
  }

  async #findExisting(): Promise<ChosenDelayQueue | undefined> {
    const hasQuorumQueue = await this.#tryFind(this.#quorumName);
    if (hasQuorumQueue) return { name: this.#quorumName };
    if (this.#obstacles.length === 0) {
      this.#ruleOut(
        this.#quorumName,
        "it does not exist, and is not declared automatically because 'queues' is 'passive'",
      );
    }
    const hasPlainQueue = await this.#tryFind(this.#plainName);
    return hasPlainQueue ? this.#classicFallback(this.#plainName) : undefined;
  }

  /** A classic queue lives on one node. While that is down, a spare is declared on another. */
  async #preferClassic(): Promise<ChosenDelayQueue | undefined> {
    for (const name of [this.#plainName, this.#spareName]) {
      const isDown = await this.#probeForOutage(name);
      if (isDown) continue;
      const kind = await this.#ensure(name, "classic");
      if (kind !== undefined) {
        const risk =
          "the 'arguments' option sets 'x-queue-type' to classic, which also applies to the " +
          `delay queue '${name}'. A classic delay queue ${LOSS_WARNING}. To avoid this, omit ` +
          "'x-queue-type', or set it to quorum";
        return { name, risk };
      }
      // If the broker refused this declaration, it would refuse the other names too.
      const wasRefused = this.#obstacles.at(-1)?.cause !== undefined;
      if (wasRefused) return undefined;
    }
    const quorumNameKind = await this.#ensure(this.#quorumName, "quorum");
    return quorumNameKind === undefined ? undefined : { name: this.#quorumName };
  }

  /** Tries five fallback steps in order. Returns undefined if no name can be used. */
  async #preferQuorum(): Promise<ChosenDelayQueue | undefined> {
    // 1. Use the quorum queue if it exists.
    const hasQuorumQueue = await this.#tryFind(this.#quorumName);
    if (hasQuorumQueue) return { name: this.#quorumName };

    // 2. If it is down, use a quorum queue with the spare name, or give up. A temporary outage does
    //    not justify the risk of a classic queue.
    if (this.#isKnownDown(this.#quorumName)) {
      const isSpareDown = await this.#probeForOutage(this.#spareName);
      if (isSpareDown) return undefined;
      const spareKind = await this.#ensure(this.#spareName, "quorum");
      return spareKind === "quorum" ? { name: this.#spareName } : undefined;
    }

    // 3. Reuse the delay queue of an earlier release.
    const legacy = await this.#findLegacy();
    if (legacy !== undefined) return legacy;

    // 4. Declare the quorum queue. If that shows it to be down, give up.
    const quorumNameKind = await this.#ensure(this.#quorumName, "quorum");
    if (quorumNameKind !== undefined) return { name: this.#quorumName };
    if (this.#isKnownDown(this.#quorumName)) return undefined;

    // 5. The quorum name is unusable, so try the other names, and accept a classic queue.
    for (const name of [this.#plainName, this.#spareName]) {
      const isDown = await this.#probeForOutage(name);
      if (isDown) continue;
      let kind = await this.#ensure(name, "quorum");
      if (kind === undefined) kind = await this.#ensure(name, "classic");
      if (kind === "quorum") return { name };
      if (kind !== undefined) return this.#classicFallback(name);
    }
    return undefined;
  }

  /** Reuses an earlier release's delay queue if its type is quorum or the work queue is classic. */
  async #findLegacy(): Promise<ChosenDelayQueue | undefined> {
    const name = this.#plainName;
    const exists = await this.#tryFind(name);
    if (!exists) return undefined;
    const kind = await this.#ensure(name, "quorum");
    if (kind === undefined) return undefined;
    if (kind === "quorum") return { name };
    const isWorkQueueClassic = await this.#probeForClassicWorkQueue();
    if (!isWorkQueueClassic) return undefined;
    const risk =
      `reusing the existing delay queue '${name}', which may be a classic queue. A classic ` +
      `delay queue ${LOSS_WARNING}. To switch to the quorum queue '${this.#quorumName}', ` +
      `wait until '${name}' is empty and then delete it`;
    return { name, risk };
  }

  /** AMQP cannot read a queue's type, but a declaration succeeds only if it matches the queue. */
  async #probeForClassicWorkQueue(): Promise<boolean> {
    if (this.#configuredType !== undefined) return false;
    try {
      await this.#broker.find(this.#workQueue);
      await this.#broker.declare(this.#workQueue, { "x-queue-type": "classic" });
      return true;
    } catch (error) {
      if (isQueueError(error)) return false;
      throw error;
    }
  }

  #classicFallback(name: string): ChosenDelayQueue {
    const { why } = this.#obstacles.findLast((obstacle) => obstacle.name === this.#quorumName)!;
    const risk = `the quorum queue '${this.#quorumName}' cannot be used: ${why}. Delayed ` +
      `messages wait in '${name}' instead. As a classic queue, '${name}' ` +
      LOSS_WARNING;
    return { name, risk };
  }

  /** Returns true if the queue exists and is usable. Records problems other than its absence. */
  async #tryFind(name: string): Promise<boolean> {
    const obstacle = this.#localObstacleOf(name);
    if (obstacle !== undefined) {
      this.#obstacles.push(obstacle);
      return false;
    }
    try {
      await this.#broker.find(name);
      return true;
    } catch (error) {
      if (!isMissingQueue(error)) this.#recordRefusal(name, error);
      return false;
    }
  }

  /** Checks with a timeout whether a queue is down. It precedes `#ensure`, which has no timeout. */
  async #probeForOutage(name: string): Promise<boolean> {
    const isFound = await this.#tryFind(name);
    return !isFound && this.#isKnownDown(name);
  }

  /**
   * Declares a queue unless it exists. Returns its kind, which may differ from `type`, or undefined
   * if the name cannot be used.
   */
  async #ensure(name: string, type: "quorum" | "classic"): Promise<QueueKind | undefined> {
    const obstacle = this.#localObstacleOf(name);
    if (obstacle !== undefined) {
      this.#obstacles.push(obstacle);
      return undefined;
    }
    if (type === "quorum" && this.#broker.hasNoQuorum) {
      if (name === this.#quorumName) {
        return this.#ruleOut(name, "quorum queues are disabled on the broker");
      }
      return await this.#ensure(name, "classic");
    }
    try {
      const args = delayArguments(this.#workQueue, this.#delayMs, type === "quorum");
      await this.#broker.declare(name, args);
      return type;
    } catch (error) {
      const mismatch = differingArgument(error);
      // The broker deletes an expired queue with its messages, so leave this queue to the release
      // that declared it.
      if (mismatch === "x-expires") return this.#ruleOut(name, "it has the argument 'x-expires'");
      // The broker reports only one mismatch, which may hide an `x-expires`. So try again with the
      // arguments of a classic queue, for which `x-expires` would be the first mismatch.
      if (mismatch !== undefined && type === "quorum") return await this.#ensure(name, "classic");
      if (!isQueueError(error) || isQueueDown(error)) return this.#recordRefusal(name, error);
      // A queue with other arguments, such as one that an operator declared, is usable, because its
      // name states the same delay.
      const exists = await this.#tryFind(name);
      return exists ? "other" : this.#recordRefusal(name, error);
    }
  }

  /** Returns the obstacle, if any, that is known without asking the broker. */
  #localObstacleOf(name: string): Obstacle | undefined {
    if (this.#broker.isSilent(name)) {
      return { name, why: "it is not confirming publishes", isDown: true };
    }
    const why = nameProblemOf(name);
    return why === undefined ? undefined : { name, why, isDown: false };
  }

  #isKnownDown(name: string): boolean {
    return this.#obstacles.some((obstacle) => obstacle.name === name && obstacle.isDown);
  }

  #ruleOut(name: string, why: string): undefined {
    this.#obstacles.push({ name, why, isDown: false });
  }

  /** Records the broker's refusal as an obstacle, and rethrows any other error. */
  #recordRefusal(name: string, cause: unknown): undefined {
    if (!isQueueError(cause)) throw cause;
    // For refusals other than 403, the broker's text gives the reason, such as its limit on queues.
    const why = replyCodeOf(cause) === 403
      ? "it does not exist or cannot be checked, and this user is not allowed to declare it"
      : asError(cause).message;
    this.#obstacles.push({ name, why, isDown: isQueueDown(cause), cause });
  }
}

/** Returns true for the channel errors ACCESS_REFUSED, NOT_FOUND and PRECONDITION_FAILED. */
function isQueueError(error: unknown): boolean {
  return [403, 404, 406].includes(replyCodeOf(error) ?? 0);
}
