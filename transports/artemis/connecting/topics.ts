/**
 * Protects _topics_ (multicast addresses, where each subscriber has its own queue) from being used
 * as ordinary (anycast) queues.
 *
 * When a link asks for a queue, Artemis adds the anycast routing type to the link's address. From
 * then on, a receiver that names no routing type no longer gets a subscription there. So publishers
 * and subscriptions check a name of the form `address::queue` here before they attach a link.
 * Publishers also check the _plain_ addresses (without `::`) given to `watch`, and operator tools
 * check the queue to which they move messages.
 *
 * The same checks keep tools and dead letters from sending to a _short name_: the name of a queue
 * that is on an address with another name. Artemis would discard those messages (`plain_names.ts`).
 *
 * @module
 */

import { asError, type Clock, ConnectionError } from "@bq/core/transport";
import { isFull } from "../errors.ts";
import {
  addressOf,
  findNameProblem,
  isAnycast,
  isTemporary,
  isTopic,
  queuesOn,
  topicProblem,
} from "./plain_names.ts";
import { isUnsupported, type Management } from "./management.ts";
import { MAX_QUEUES } from "./settings.ts";

/** How long `checkMove` reuses an approval for the same source and target. */
const APPROVAL_TTL_MS = 30_000;

/** Checks names before a link uses them. Without the permission `manage`, it refuses nothing. */
export class Topics {
  readonly #management: Management;
  readonly #clock: Clock;
  /** The plain addresses to check before every link. For the others, see `first_publishes.ts`. */
  readonly #watchedAddresses: Set<string> = new Set();
  /** The latest approval by `checkMove`. `move` is the source and target, joined by `\n`. */
  #lastApproval: { readonly move: string; readonly untilMs: number } | undefined;
  /** The names whose latest `check` met a full broker. */
  readonly #uncheckedNames: Set<string> = new Set();

  constructor(management: Management, clock: Clock) {
    this.#management = management;
    this.#clock = clock;
  }

  /** Adds the address of `queue` to the plain addresses that are checked before a link sends. */
  watch(queue: string): void {
    this.#watchedAddresses.add(addressOf(queue));
  }

  /** Returns true if `check` must be called before a link is attached to this name. */
  needsCheck(queue: string): boolean {
    const mayBeTopic = queue.includes("::") || this.#watchedAddresses.has(queue);
    return mayBeTopic && !this.#management.isUnavailable;
  }

  /** Returns true if the broker was too full for this name's `check`, which must be repeated. */
  isUnchecked(queue: string): boolean {
    return this.#uncheckedNames.has(queue);
  }

  /**
   * Checks that it is safe to attach a link to `queue`.
   *
   * @param action What the caller is trying to do, for error messages.
   * @returns True if `queue` has the form `address::queue` and is known to exist.
   * @throws {ConnectionError} if the link would change a topic, or send to a short name.
   */
  async check(action: string, queue: string): Promise<boolean> {
    this.#uncheckedNames.delete(queue);
    // On a failure, allow the link: a broker may be too full to accept a query, and workers must
    // still drain it.
    const verdict = await this.#inspect(action, queue).catch((error) => {
      if (isFull(error)) this.#uncheckedNames.add(queue);
      return false;
    });
    if (verdict instanceof Error) throw verdict;
    return verdict;
  }

  /**
   * Returns an error if a tool must not move messages from `source` to `queue`, or if the check
   * itself failed. It never rejects.
   */
  async checkMove(source: string, queue: string): Promise<Error | undefined> {
    if (this.#management.isUnavailable) return undefined;
    const move = `${source}\n${queue}`;
    const nowMs = this.#clock.elapsed();
    if (this.#lastApproval?.move === move && nowMs < this.#lastApproval.untilMs) return undefined;
    const verdict = await this.#inspect(`publish to '${queue}'`, queue, source)
      .catch((error) => isUnsupported(error) ? false : asError(error));
    if (verdict instanceof Error) return verdict;
    this.#lastApproval = { move, untilMs: nowMs + APPROVAL_TTL_MS };
    return undefined;
  }

  /** Returns a refusal, or else whether `queue` has the form `address::queue` and exists. */
  async #inspect(action: string, queue: string, source?: string): Promise<Error | boolean> {
    const refuse = (reason: string): Error => new ConnectionError(`Cannot ${action}: ${reason}`);
    const address = addressOf(queue);
    const queues = await queuesOn(this.#management, queue);
    // Check later links to the topic's plain name too.
    if (isTopic(queues)) this.watch(queue);
    if (queues.some(({ name }) => queue === `${address}::${name}`)) return true;
    const isPlain = queue === address;
    // Someone who merely watches an address must not block the dead letters and moves to its queue.
    const lasting = queues.filter((row) => isAnycast(row) || !isTemporary(row));
    const problem = isPlain && await findNameProblem(this.#management, queue, lasting, source);
    if (problem) return refuse(problem);
    // A full listing may be incomplete, so the queue may still exist.
    if (queues.some(isAnycast) || queues.length >= MAX_QUEUES) return false;
    // Artemis would create the missing queue as anycast, which the address may not have yet.
    if (!await this.#isMulticastOnly(action, address)) return false;
    this.watch(queue);
    return refuse(
      isPlain ? topicProblem(address) : `the multicast address '${address}' has no such queue; ` +
        "check the queue's name, or declare the queue",
    );
  }

  /** Returns false also if the address does not exist. */
  async #isMulticastOnly(action: string, address: string): Promise<boolean> {
    const query = {
      resource: `address.${address}`,
      operation: "getRoutingTypesAsJSON",
      parameters: [],
    };
    const { values: [json], failure } = await this.#management.queryAll(action, [query]);
    return failure === undefined && String(JSON.parse(String(json))) === "MULTICAST";
  }
}
