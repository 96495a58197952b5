/**
 * Inspects a queue without removing a message: peeks, reads its counts, and lists the queues.
 *
 * @module
 */

import {
  BabelQueueError,
  type Clock,
  type ConnectionError,
  type Peeked,
  type QueueSize,
  sleep,
  withOriginal,
} from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { connectionError } from "../errors.ts";
import { ask, manage, unsupported } from "../connecting/management.ts";
import { toDelivery } from "../message.ts";
import { originalOf } from "../receiving/original.ts";
import { accepted, type Arrival, Receiver } from "../receiving/receiver.ts";

/** Longest wait for an answer, in milliseconds. */
const ANSWER_TIMEOUT_MS = 10_000;
/** Most messages that a peek keeps in memory. */
const MAX_PAGE = 1_000;
/** The code of the answer about an address or a queue that does not exist. */
const NO_RESOURCE = "AMQ229067";
/** The counts that are read; the first one includes delayed and delivered messages. */
const COUNTS = ["messageCount", "scheduledCount", "deliveringCount"] as const;

/**
 * Reads the ready messages page by page. A browsing link gets copies, so the queue does not change.
 *
 * @throws {ConnectionError} when the link is lost meanwhile.
 * @throws {BabelQueueError} `unsupported` when the broker does not browse.
 */
export async function* browse(
  connection: BrokerConnection,
  clock: Clock,
  queue: string,
  max: number,
): AsyncGenerator<Peeked, void> {
  const arrivals: Arrival[] = [];
  let lost: ConnectionError | undefined;
  const listener = {
    arrived: (arrival: Arrival): void => void arrivals.push(arrival),
    gone: (_: Receiver, error: ConnectionError): void => {
      lost = error;
    },
  };
  const mode = { distribution_mode: "copy" } as const;
  const receiver = await Receiver.open(queue, connection, listener, mode);
  try {
    if (!receiver.getsCopies) {
      const why =
        "the broker does not confirm that it sends copies, so browsing would remove messages";
      throw new BabelQueueError("unsupported", `Cannot peek at '${queue}': ${why}`);
    }
    for (let left = max; left > 0;) {
      receiver.addCredit(Math.min(left, MAX_PAGE, receiver.freeCapacity));
      const answered = await sleep(clock, ANSWER_TIMEOUT_MS, receiver.drain());
      if (lost !== undefined) throw connectionError(`peek at '${queue}'`, lost);
      const page = arrivals.splice(0, left);
      if (page.length === 0 && !answered) {
        throw connectionError(`peek at '${queue}'`, new Error("no answer came in time"));
      }
      // A broker that reads from its disk may send less than it has, so only an empty page is the end.
      if (page.length === 0) return;
      left -= page.length;
      // A session has room for a limited number of unsettled deliveries, so each page is settled.
      // It is accepted, because ActiveMQ Classic would send a released copy again.
      for (const arrival of page) receiver.settle(arrival, accepted);
      // rhea frees the places of settled messages at the end of the tick.
      await clock.sleep(0);
      for (const { received } of page) {
        const { body, headers, schemaVersion } = toDelivery(queue, received);
        const peeked: Peeked = { body, headers, schemaVersion, state: "ready" };
        yield withOriginal(peeked, originalOf(received));
      }
    }
  } finally {
    await receiver.close(AbortSignal.abort());
  }
}

/**
 * Asks the management of Artemis for the counts of a queue; they are taken one after the other.
 *
 * @throws {BabelQueueError} `unsupported` when the broker has no such management, or refuses it.
 */
export async function sizeOf(
  connection: BrokerConnection,
  clock: Clock,
  queue: string,
  gaps: boolean = false,
): Promise<QueueSize> {
  const doing = `count '${queue}'`;
  // The management knows `address::queue` by the name of the queue, which is unique in a broker.
  const [address, name = address] = queue.split("::");
  const resource = `queue.${name}`;
  // Only the failure of an operation says that the queue does not exist; that of an attribute gives no cause.
  const questions = [
    { resource, operation: "getAddress", parameters: [] },
    ...COUNTS.map((attribute) => ({ resource, attribute })),
  ];
  const { values: [itsAddress, ...counts], failure } = await manage(
    connection,
    clock,
    doing,
    questions,
  );
  // A queue that does not exist is empty; the first publish creates it.
  const isElsewhere = queue.includes("::") && itsAddress !== undefined && itsAddress !== address;
  if (isElsewhere || failure?.includes(NO_RESOURCE)) {
    return { ready: 0, delayed: 0, inFlight: 0, ...(gaps && { missing: true }) };
  }
  if (failure !== undefined || !counts.every((count) => typeof count === "number")) {
    throw unsupported(doing, new Error(failure ?? "its counts are not numbers"));
  }
  const [all, delayed, inFlight] = counts as [number, number, number];
  return { ready: Math.max(0, all - delayed - inFlight), delayed, inFlight };
}

/** Returns true when the management says that there is no such address, or no such `address::queue`. A link to it could create it. */
export async function isMissing(
  connection: BrokerConnection,
  clock: Clock,
  doing: string,
  queue: string,
): Promise<boolean> {
  const [address, name] = queue.split("::");
  const question = {
    resource: name === undefined ? `address.${address}` : `queue.${name}`,
    operation: "getAddress",
    parameters: [],
  };
  const { failure = "" } = await manage(connection, clock, doing, [question]);
  return failure.includes(NO_RESOURCE);
}

/** A queue as the management lists it. Its switches are texts or booleans, by the version. */
interface Listed {
  readonly name: string;
  readonly address: string;
  readonly routingType: string;
  readonly temporary?: unknown;
  readonly internalQueue?: unknown;
}

/** Lists the anycast queues, without temporary ones and those of the broker. */
export async function* listQueues(
  connection: BrokerConnection,
  clock: Clock,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  const filter = JSON.stringify({
    field: "temporary",
    operation: "EQUALS",
    value: "false",
    sortColumn: "name",
    sortField: "name",
    sortOrder: "asc",
  });
  for (let page = 1;; page++) {
    signal?.throwIfAborted();
    const question = {
      resource: "broker",
      operation: "listQueues",
      parameters: [filter, page, MAX_PAGE],
    };
    const { data } = JSON.parse(
      String(await ask(connection, clock, "list the queues", question)),
    ) as { data: Listed[] };
    for (const { name, address, routingType, temporary, internalQueue } of data) {
      const hidden = [temporary, internalQueue].map(String).includes("true") ||
        name.startsWith("$");
      if (routingType === "ANYCAST" && !hidden) {
        yield name === address ? name : `${address}::${name}`;
      }
    }
    if (data.length < MAX_PAGE) return;
  }
}
