/**
 * Implements `peek`, `size` and `queues` for Artemis, none of which removes a message. A peek uses
 * a browsing AMQP link, and the other two query the management API (`management.ts`). A name of the
 * form `address::queue` selects one of the queues to which an Artemis address routes its messages.
 *
 * Without the permission `manage`, or on another AMQP broker, peeking at a missing queue can create
 * it.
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
import { type Management, unsupportedError } from "../connecting/management.ts";
import { toDelivery } from "../message.ts";
import { originalOf } from "../receiving/original.ts";
import { accepted, type Arrival, Receiver } from "../receiving/receiver.ts";

const PEEK_PAGE_TIMEOUT_MS = 10_000;
/** Maximum number of messages, or of listed queues, that are held in memory at a time. */
const MAX_PAGE_SIZE = 1_000;
/** The Artemis error code for an address or a queue that does not exist. */
const NOT_FOUND_CODE = "AMQ229067";
/** The queue attributes that `countMessages` reads. `messageCount` includes the other two. */
const COUNT_ATTRIBUTES = ["messageCount", "scheduledCount", "deliveringCount"] as const;

/**
 * Reads up to `max` ready messages, page by page. The link asks for copies, so the queue does not
 * change.
 *
 * @throws {ConnectionError} if the link is lost, or the broker does not respond in time.
 * @throws {BabelQueueError} `unsupported` if the broker cannot browse.
 */
export async function* browse(
  connection: BrokerConnection,
  clock: Clock,
  queue: string,
  max: number,
): AsyncGenerator<Peeked, void> {
  const arrivals: Arrival[] = [];
  let linkError: ConnectionError | undefined;
  const listener = {
    onArrival: (arrival: Arrival): void => void arrivals.push(arrival),
    onLost: (_: Receiver, error: ConnectionError): void => {
      linkError = error;
    },
  };
  const sourceOptions = { distribution_mode: "copy" } as const;
  const receiver = await Receiver.open(queue, connection, listener, sourceOptions);
  try {
    if (!receiver.isBrowsing) {
      const reason =
        "the broker did not confirm that it supports browsing, so peeking would remove messages";
      throw new BabelQueueError("unsupported", `Cannot peek at '${queue}': ${reason}`);
    }
    for (let remaining = max; remaining > 0;) {
      receiver.addCredit(Math.min(remaining, MAX_PAGE_SIZE, receiver.freeCapacity));
      // A drain makes the broker send what it has available. `sleep` returns false on a timeout.
      const isDrained = await sleep(clock, PEEK_PAGE_TIMEOUT_MS, receiver.drain());
      if (linkError !== undefined) throw connectionError(`peek at '${queue}'`, linkError);
      const page = arrivals.splice(0, remaining);
      if (page.length === 0 && !isDrained) {
        throw connectionError(`peek at '${queue}'`, new Error("timed out waiting for the broker"));
      }
      // A broker that reads from disk may send a short page, so only an empty page marks the end.
      if (page.length === 0) return;
      remaining -= page.length;
      // A session can hold only a limited number of unsettled deliveries, so settle each page.
      // Accept the copies, because ActiveMQ Classic would send a released copy again.
      for (const arrival of page) receiver.settle(arrival, accepted);
      // rhea, the AMQP client, frees the buffer slots of settled messages at the end of the tick.
      await clock.sleep(0);
      for (const { received } of page) {
        const { body, headers, schemaVersion } = toDelivery(queue, received);
        const peeked: Peeked = { body, headers, schemaVersion, state: "ready" };
        yield withOriginal(peeked, originalOf(received));
      }
    }
  } finally {
    // With an aborted signal, `close` does not wait for the broker's confirmation.
    await receiver.close(AbortSignal.abort());
  }
}

/**
 * Counts a queue's messages. The counts are read one by one, so they are not an atomic snapshot.
 *
 * @param reportsMissing Whether to set `missing` in the result if the queue does not exist.
 * @throws {BabelQueueError} `unsupported` if the management API is absent or refuses the query.
 */
export async function countMessages(
  management: Management,
  queue: string,
  reportsMissing: boolean = false,
): Promise<QueueSize> {
  const action = `count '${queue}'`;
  // Queue names are unique in a broker, so the API identifies `address::queue` by the queue alone.
  const [address, queueName = address] = queue.split("::");
  const resource = `queue.${queueName}`;
  // Call `getAddress` first, because a failed operation reports whether the queue is missing,
  // whereas a failed attribute read gives no cause.
  const queries = [
    { resource, operation: "getAddress", parameters: [] },
    ...COUNT_ATTRIBUTES.map((attribute) => ({ resource, attribute })),
  ];
  const { values: [actualAddress, ...counts], failure } = await management.queryAll(
    action,
    queries,
  );
  // A queue that does not exist counts as empty, because the first publish creates it.
  const isOnOtherAddress = queue.includes("::") && actualAddress !== undefined &&
    actualAddress !== address;
  if (isOnOtherAddress || failure?.includes(NOT_FOUND_CODE)) {
    return { ready: 0, delayed: 0, inFlight: 0, ...(reportsMissing && { missing: true }) };
  }
  if (failure !== undefined || !counts.every((count) => typeof count === "number")) {
    throw unsupportedError(action, new Error(failure ?? "the message counts are not numbers"));
  }
  const [total, delayed, inFlight] = counts as [number, number, number];
  return { ready: Math.max(0, total - delayed - inFlight), delayed, inFlight };
}

/**
 * Returns true if the broker reports that an address, or the queue of `address::queue`, does not
 * exist. Attaching a link is no way to find out, because that could create the queue.
 */
export async function isMissing(
  management: Management,
  action: string,
  queue: string,
): Promise<boolean> {
  const [address, queueName] = queue.split("::");
  const query = {
    resource: queueName === undefined ? `address.${address}` : `queue.${queueName}`,
    operation: "getAddress",
    parameters: [],
  };
  const { failure = "" } = await management.queryAll(action, [query]);
  return failure.includes(NOT_FOUND_CODE);
}

/** A row of the `listQueues` operation. Its flags are strings or booleans, depending on version. */
interface ListedQueue {
  readonly name: string;
  readonly address: string;
  readonly routingType: string;
  readonly temporary?: unknown;
  readonly internalQueue?: unknown;
}

/** Lists the anycast (point-to-point) queues, except temporary, internal and `$`-prefixed ones. */
export async function* listQueues(
  management: Management,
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
  for (let pageNumber = 1;; pageNumber++) {
    signal?.throwIfAborted();
    const query = {
      resource: "broker",
      operation: "listQueues",
      parameters: [filter, pageNumber, MAX_PAGE_SIZE],
    };
    const { data } = JSON.parse(
      String(await management.queryOne("list the queues", query)),
    ) as { data: ListedQueue[] };
    for (const { name, address, routingType, temporary, internalQueue } of data) {
      const isHidden = [temporary, internalQueue].map(String).includes("true") ||
        name.startsWith("$");
      if (routingType === "ANYCAST" && !isHidden) {
        yield name === address ? name : `${address}::${name}`;
      }
    }
    if (data.length < MAX_PAGE_SIZE) return;
  }
}
