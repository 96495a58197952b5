/**
 * Keeps links from changing a multicast address. Artemis adds the routing type anycast to the address of a link that
 * asks for a queue, and from then on gives no subscription to a receiver that names no routing type.
 *
 * The same checks refuse a short name (see `short_names.ts`) as the target of a tool or of a dead letter.
 *
 * @module
 */

import { asError, type Clock, ConnectionError } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { ARTEMIS_PRODUCT, manage } from "./management.ts";
import { findQueueElsewhere, shortNameProblem } from "./short_names.ts";

/** Most queues of one address that are read. */
const MAX_QUEUES = 1_000;

/** Time for which an accepted target of a tool is not checked again, in milliseconds. */
const ACCEPTED_MS = 30_000;

/** A queue as the management lists it. */
interface Listed {
  readonly name: string;
  readonly routingType: string;
  /** A text or a boolean, by the version. */
  readonly temporary?: unknown;
}

/** An existing address. */
interface Address {
  readonly isMulticastOnly: boolean;
  readonly queues: readonly Listed[];
}

/** Checks names before a link uses them. Without the permission `manage`, it refuses nothing. */
export class Topics {
  readonly #connection: BrokerConnection;
  readonly #clock: Clock;
  /** The plain names that are checked. A check of each would cost every ordinary publish a call. */
  readonly #watched: Set<string> = new Set();
  #accepted: { readonly move: string; readonly untilMs: number } | undefined;
  /** True once the management has refused this user. */
  #isForbidden = false;

  constructor(connection: BrokerConnection, clock: Clock) {
    this.#connection = connection;
    this.#clock = clock;
  }

  /** Has each later link that sends to the address of `queue` checked. */
  watch(queue: string): void {
    this.#watched.add(addressOf(queue));
  }

  /** Returns true when a link to this name needs `check` first. */
  needsCheck(queue: string): boolean {
    const isSuspect = queue.includes("::") || this.#watched.has(queue);
    return isSuspect && !this.#isForbidden && this.#connection.product === ARTEMIS_PRODUCT;
  }

  /**
   * Checks a name for a link.
   *
   * @param doing The purpose, for messages.
   * @returns True when the queue is known to exist.
   * @throws {ConnectionError} when the link would change a topic, or send to a short name.
   */
  async check(doing: string, queue: string): Promise<boolean> {
    // A worker must be able to drain a broker that is too full to take a question.
    const address = await this.#read(doing, queue).catch(() => null);
    if (address === null) return false;
    if (address?.isMulticastOnly) this.watch(queue);
    const refusal = (address && refusalOf(doing, queue, address)) ??
      await this.#refusalOfShortName(doing, queue, address).catch(() => undefined);
    if (refusal !== undefined) throw refusal;
    return address !== undefined && hasQueue(address, queue);
  }

  /** Returns why a tool must not move messages from `source` to `queue`. It never rejects. */
  async refusalOfMove(source: string, queue: string): Promise<Error | undefined> {
    // The broker logs each refusal.
    if (this.#isForbidden) return undefined;
    const move = `${source}\n${queue}`;
    const nowMs = this.#clock.elapsed();
    if (this.#accepted?.move === move && nowMs < this.#accepted.untilMs) return undefined;
    const doing = `publish to '${queue}'`;
    const refusal = await this.#read(doing, queue).then((address) =>
      (address && refusalOf(doing, queue, address, source)) ??
        this.#refusalOfShortName(doing, queue, address)
    ).catch(asError);
    if (refusal === undefined) this.#accepted = { move, untilMs: nowMs + ACCEPTED_MS };
    return refusal;
  }

  async #refusalOfShortName(
    doing: string,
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
      `Cannot ${doing}: ${shortNameProblem(queue, elsewhere)}; ` +
        `use its full name, '${elsewhere.fullName}'`,
    );
  }

  /** Returns undefined when the address does not exist, or the broker does not tell. */
  async #read(doing: string, queue: string): Promise<Address | undefined> {
    const name = addressOf(queue);
    const filter = JSON.stringify({ field: "address", operation: "EQUALS", value: name });
    try {
      const { values: [types, queues], failure } = await manage(
        this.#connection,
        this.#clock,
        doing,
        [
          { resource: `address.${name}`, operation: "getRoutingTypesAsJSON", parameters: [] },
          { resource: "broker", operation: "listQueues", parameters: [filter, 1, MAX_QUEUES] },
        ],
      );
      if (failure !== undefined) return undefined;
      const { data } = JSON.parse(String(queues)) as { data: Listed[] };
      return { isMulticastOnly: String(JSON.parse(String(types))) === "MULTICAST", queues: data };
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

/** @param source The queue from which a tool moves messages to `queue`. */
function refusalOf(
  doing: string,
  queue: string,
  address: Address,
  source?: string,
): Error | undefined {
  const why = queue.includes("::")
    ? refusalOfQueue(queue, address)
    : refusalOfAddress(queue, address, source);
  return why === undefined ? undefined : new ConnectionError(`Cannot ${doing}: ${why}`);
}

function refusalOfQueue(queue: string, address: Address): string | undefined {
  const mayExist = hasQueue(address, queue) || address.queues.length >= MAX_QUEUES;
  if (mayExist || !address.isMulticastOnly) return undefined;
  const name = addressOf(queue);
  return `the multicast address '${name}' has no such queue; check its name, or declare it`;
}

/** A message for the address itself goes to an anycast queue, which none of the subscribers reads. */
function refusalOfAddress(
  name: string,
  { isMulticastOnly, queues }: Address,
  source: string | undefined,
): string | undefined {
  const anycast = queues.filter(({ routingType }) => routingType === "ANYCAST");
  const subscriptions = queues.filter(({ routingType, temporary }) =>
    routingType === "MULTICAST" && String(temporary) !== "true"
  );
  // A dead letter of an earlier release names only the address, and may have left an anycast queue there.
  const home = subscriptions.find((one) => source?.startsWith(`${one.name}.`));
  const isTopic = isMulticastOnly || home !== undefined ||
    (subscriptions.length > 0 && anycast.length === 0);
  if (!isTopic) return undefined;
  const example = `'${name}::${home?.name ?? "<queue>"}'`;
  return `it is a multicast address, and no subscriber would get the message; ` +
    `name one of its queues as the target, as in ${example}`;
}
