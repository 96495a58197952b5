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
 * that is on an address with another name. Artemis would discard those messages (`short_names.ts`).
 *
 * @module
 */

import { asError, type Clock, ConnectionError } from "@bq/core/transport";
import { isFull } from "../errors.ts";
import { isUnsupported, type Management } from "./management.ts";
import { resolveShortName, shortNameProblem } from "./short_names.ts";

/** Only one page of this many queues is read for an address. */
const MAX_QUEUES = 1_000;

/** How long `checkMove` reuses an approval for the same source and target. */
const APPROVAL_TTL_MS = 30_000;

/** A row of the management operation `listQueues`. */
interface ListedQueue {
  readonly name: string;
  readonly routingType: string;
  /** A string or a boolean, depending on the broker's version. */
  readonly temporary?: unknown;
}

interface AddressInfo {
  readonly isMulticastOnly: boolean;
  readonly queues: readonly ListedQueue[];
}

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
    // `null` means that the query failed, and `undefined` that no address was found. On a failure,
    // allow the link: a broker may be too full to accept a query, and workers must still drain it.
    const onFailure = (error: unknown): null => {
      if (isFull(error)) this.#uncheckedNames.add(queue);
      return null;
    };
    const address = await this.#readAddress(action, queue).catch(onFailure);
    if (address === null) return false;
    // The address is now known to be a topic, so check later links to its plain name too.
    if (address?.isMulticastOnly) this.watch(queue);
    const refusal = (address && checkTopicUse(action, queue, address)) ??
      await this.#checkShortName(action, queue, address).catch(onFailure);
    if (refusal) throw refusal;
    return address !== undefined && hasQueue(address, queue);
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
    const action = `publish to '${queue}'`;
    const refusal = await this.#readAddress(action, queue).then((address) =>
      (address && checkTopicUse(action, queue, address, source)) ??
        this.#checkShortName(action, queue, address)
    ).catch(asError);
    if (refusal === undefined) this.#lastApproval = { move, untilMs: nowMs + APPROVAL_TTL_MS };
    return refusal;
  }

  /** Returns an error if `queue` is a short name that has no divert (forwarding rule). */
  async #checkShortName(
    action: string,
    queue: string,
    address: AddressInfo | undefined,
  ): Promise<Error | undefined> {
    const hasAnycastQueue = address?.queues.some(({ routingType }) => routingType === "ANYCAST");
    if (hasAnycastQueue || this.#management.isUnavailable) return undefined;
    const shortNameTarget = await resolveShortName(this.#management, queue).catch(
      (error) => isUnsupported(error) ? undefined : Promise.reject(error),
    );
    if (shortNameTarget === undefined || shortNameTarget.divertedTo.length > 0) return undefined;
    return new ConnectionError(
      `Cannot ${action}: ${shortNameProblem(queue, shortNameTarget)}; use the queue's full name, ` +
        `'${shortNameTarget.fullName}'`,
    );
  }

  /** Returns undefined if the address does not exist, or the management API is not available. */
  async #readAddress(action: string, queue: string): Promise<AddressInfo | undefined> {
    const name = addressOf(queue);
    const filter = JSON.stringify({ field: "address", operation: "EQUALS", value: name });
    try {
      const { values: [routingTypesJson, queuesJson], failure } = await this.#management.queryAll(
        action,
        [
          { resource: `address.${name}`, operation: "getRoutingTypesAsJSON", parameters: [] },
          { resource: "broker", operation: "listQueues", parameters: [filter, 1, MAX_QUEUES] },
        ],
      );
      if (failure !== undefined) return undefined;
      const { data } = JSON.parse(String(queuesJson)) as { data: ListedQueue[] };
      return {
        isMulticastOnly: String(JSON.parse(String(routingTypesJson))) === "MULTICAST",
        queues: data,
      };
    } catch (error) {
      if (!isUnsupported(error)) throw error;
    }
  }
}

function addressOf(queue: string): string {
  return queue.split("::")[0]!;
}

function hasQueue({ queues }: AddressInfo, queue: string): boolean {
  return queues.some(({ name }) => queue === `${addressOf(queue)}::${name}`);
}

/**
 * Returns an error if using `queue` would change a topic or bypass its subscribers.
 *
 * @param source The queue from which a tool moves messages to `queue`, if any.
 */
function checkTopicUse(
  action: string,
  queue: string,
  address: AddressInfo,
  source?: string,
): Error | undefined {
  const reason = queue.includes("::")
    ? reasonToRefuseQueue(queue, address)
    : reasonToRefuseAddress(queue, address, source);
  return reason === undefined ? undefined : new ConnectionError(`Cannot ${action}: ${reason}`);
}

/** Refuses a queue that is missing from a topic, because Artemis would create it as anycast. */
function reasonToRefuseQueue(queue: string, address: AddressInfo): string | undefined {
  // A full listing may be incomplete, so the queue may still exist.
  const mayExist = hasQueue(address, queue) || address.queues.length >= MAX_QUEUES;
  if (mayExist || !address.isMulticastOnly) return undefined;
  const name = addressOf(queue);
  return `the multicast address '${name}' has no such queue; check the queue's name, ` +
    "or declare the queue";
}

/** Refuses a topic's own address, whose messages would go to a queue that no subscriber reads. */
function reasonToRefuseAddress(
  name: string,
  { isMulticastOnly, queues }: AddressInfo,
  source: string | undefined,
): string | undefined {
  const anycastQueues = queues.filter(({ routingType }) => routingType === "ANYCAST");
  const subscriptions = queues.filter(({ routingType, temporary }) =>
    routingType === "MULTICAST" && String(temporary) !== "true"
  );
  // Dead letters from older releases name only the address, so redriving one may have added an
  // anycast queue to a topic. Such a topic is still recognized if `source` is named after one of
  // its subscriptions, as `billing.dlq` is after `billing`.
  const sourceSubscription = subscriptions.find((queue) => source?.startsWith(`${queue.name}.`));
  const isTopic = isMulticastOnly || sourceSubscription !== undefined ||
    (subscriptions.length > 0 && anycastQueues.length === 0);
  if (!isTopic) return undefined;
  const example = `'${name}::${sourceSubscription?.name ?? "<queue>"}'`;
  return "the target is a multicast address, but this client sends to it as anycast, so no " +
    `subscriber would receive the message; send to one of its queues instead, as in ${example}`;
}
