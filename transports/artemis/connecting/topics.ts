/**
 * Protects _topics_ (multicast addresses, where each subscriber has its own queue) from being used
 * as ordinary (anycast) queues.
 *
 * When a link asks for a queue, Artemis adds the anycast routing type to the link's address. From
 * then on, a receiver that names no routing type no longer gets a subscription there. So
 * publishers and subscriptions check `address::queue` here before they attach a link. Publishers
 * also check the plain addresses given to `watch`, and tools check the target of a move.
 *
 * The same checks refuse a short name (see `short_names.ts`) as the target of a tool or of a dead
 * letter.
 *
 * @module
 */

import { asError, type Clock, ConnectionError } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { ARTEMIS_PRODUCT, queryAll } from "./management.ts";
import { findQueueElsewhere, shortNameProblem } from "./short_names.ts";

/** Maximum number of queues that are listed for one address. */
const MAX_QUEUES = 1_000;

/** How long an approved move is not checked again. */
const APPROVAL_TTL_MS = 30_000;

/** A row of the management operation `listQueues`. */
interface ListedQueue {
  readonly name: string;
  readonly routingType: string;
  /** A string or a boolean, depending on the broker's version. */
  readonly temporary?: unknown;
}

/** An existing address. */
interface Address {
  readonly isMulticastOnly: boolean;
  readonly queues: readonly ListedQueue[];
}

/** Checks names before a link uses them. Without the permission `manage`, it refuses nothing. */
export class Topics {
  readonly #connection: BrokerConnection;
  readonly #clock: Clock;
  /** The plain addresses to check. Checking all of them would add a query to ordinary publishes. */
  readonly #watched: Set<string> = new Set();
  /** The latest move that `refusalOfMove` approved. */
  #lastApproved: { readonly move: string; readonly untilMs: number } | undefined;
  /** True once the broker has refused a query. Checks then stop, because it logs each refusal. */
  #isForbidden = false;

  constructor(connection: BrokerConnection, clock: Clock) {
    this.#connection = connection;
    this.#clock = clock;
  }

  /** Adds the address of `queue` to the plain addresses that are checked before a link sends. */
  watch(queue: string): void {
    this.#watched.add(addressOf(queue));
  }

  /** Returns true if `check` must be called before a link is attached to this name. */
  needsCheck(queue: string): boolean {
    const isDoubtful = queue.includes("::") || this.#watched.has(queue);
    return isDoubtful && !this.#isForbidden && this.#connection.product === ARTEMIS_PRODUCT;
  }

  /**
   * Checks that it is safe to attach a link to `queue`.
   *
   * @param action What the caller is trying to do, for error messages.
   * @returns True if `queue` has the form `address::queue` and is known to exist.
   * @throws {ConnectionError} if the link would change a topic, or send to a short name.
   */
  async check(action: string, queue: string): Promise<boolean> {
    // If the query fails (`null`), allow the link. A broker may be too full to accept a query, and
    // a worker must still be able to drain it.
    const address = await this.#readAddress(action, queue).catch(() => null);
    if (address === null) return false;
    if (address?.isMulticastOnly) this.watch(queue);
    const refusal = (address && refusalOf(action, queue, address)) ??
      await this.#refusalOfShortName(action, queue, address).catch(() => undefined);
    if (refusal !== undefined) throw refusal;
    return address !== undefined && hasQueue(address, queue);
  }

  /**
   * Returns an error if a tool must not move messages from `source` to `queue`, or if the check
   * itself failed. It never rejects.
   */
  async refusalOfMove(source: string, queue: string): Promise<Error | undefined> {
    if (this.#isForbidden) return undefined;
    const move = `${source}\n${queue}`;
    const nowMs = this.#clock.elapsed();
    if (this.#lastApproved?.move === move && nowMs < this.#lastApproved.untilMs) return undefined;
    const action = `publish to '${queue}'`;
    const refusal = await this.#readAddress(action, queue).then((address) =>
      (address && refusalOf(action, queue, address, source)) ??
        this.#refusalOfShortName(action, queue, address)
    ).catch(asError);
    if (refusal === undefined) this.#lastApproved = { move, untilMs: nowMs + APPROVAL_TTL_MS };
    return refusal;
  }

  async #refusalOfShortName(
    action: string,
    queue: string,
    address: Address | undefined,
  ): Promise<Error | undefined> {
    const hasAnycastQueue = address?.queues.some(({ routingType }) => routingType === "ANYCAST");
    if (hasAnycastQueue || this.#isForbidden) return undefined;
    const elsewhere = await findQueueElsewhere(this.#connection, this.#clock, queue).catch(
      (error) => Object(error).code === "unsupported" ? undefined : Promise.reject(error),
    );
    if (elsewhere === undefined || elsewhere.divertedTo.length > 0) return undefined;
    return new ConnectionError(
      `Cannot ${action}: ${shortNameProblem(queue, elsewhere)}; ` +
        `use its full name, '${elsewhere.fullName}'`,
    );
  }

  /** Returns undefined if the address does not exist, or the management API is not available. */
  async #readAddress(action: string, queue: string): Promise<Address | undefined> {
    const name = addressOf(queue);
    const filter = JSON.stringify({ field: "address", operation: "EQUALS", value: name });
    try {
      const { values: [routingTypes, queues], failure } = await queryAll(
        this.#connection,
        this.#clock,
        action,
        [
          { resource: `address.${name}`, operation: "getRoutingTypesAsJSON", parameters: [] },
          { resource: "broker", operation: "listQueues", parameters: [filter, 1, MAX_QUEUES] },
        ],
      );
      if (failure !== undefined) return undefined;
      const { data } = JSON.parse(String(queues)) as { data: ListedQueue[] };
      return {
        isMulticastOnly: String(JSON.parse(String(routingTypes))) === "MULTICAST",
        queues: data,
      };
    } catch (error) {
      if (Object(error).code !== "unsupported") throw error;
      this.#isForbidden = true;
    }
  }
}

function addressOf(queue: string): string {
  return queue.split("::")[0]!;
}

function hasQueue({ queues }: Address, queue: string): boolean {
  return queues.some(({ name }) => queue === `${addressOf(queue)}::${name}`);
}

/**
 * Returns an error if using `queue` would change a topic or bypass its subscribers.
 *
 * @param source The queue from which a tool moves messages to `queue`, if any.
 */
function refusalOf(
  action: string,
  queue: string,
  address: Address,
  source?: string,
): Error | undefined {
  const why = queue.includes("::")
    ? refusalOfQueue(queue, address)
    : refusalOfAddress(queue, address, source);
  return why === undefined ? undefined : new ConnectionError(`Cannot ${action}: ${why}`);
}

/** Refuses a queue that is missing from a topic, because Artemis would create it as anycast. */
function refusalOfQueue(queue: string, address: Address): string | undefined {
  // A listing that has reached `MAX_QUEUES` may be incomplete, so the queue may still exist.
  const mayExist = hasQueue(address, queue) || address.queues.length >= MAX_QUEUES;
  if (mayExist || !address.isMulticastOnly) return undefined;
  const name = addressOf(queue);
  return `the multicast address '${name}' has no such queue; check its name, or declare it`;
}

/** Refuses a topic's own address, whose messages would go to a queue that no subscriber reads. */
function refusalOfAddress(
  name: string,
  { isMulticastOnly, queues }: Address,
  source: string | undefined,
): string | undefined {
  const anycastQueues = queues.filter(({ routingType }) => routingType === "ANYCAST");
  const subscriptions = queues.filter(({ routingType, temporary }) =>
    routingType === "MULTICAST" && String(temporary) !== "true"
  );
  // Dead letters from older releases name only the address, and redriving one may have left an
  // anycast queue there. Such a topic is recognized by `source`: `billing.dlq` belongs to the
  // subscription `billing`.
  const origin = subscriptions.find((queue) => source?.startsWith(`${queue.name}.`));
  const isTopic = isMulticastOnly || origin !== undefined ||
    (subscriptions.length > 0 && anycastQueues.length === 0);
  if (!isTopic) return undefined;
  const example = `'${name}::${origin?.name ?? "<queue>"}'`;
  return `it is a multicast address, and no subscriber would get the message; ` +
    `name one of its queues as the target, as in ${example}`;
}
