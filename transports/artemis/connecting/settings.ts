/**
 * Reads address and queue settings through the Artemis management API. In Artemis, messages are
 * sent to an _address_, which routes them to its queues. `address::queue` names one such queue.
 *
 * @module
 */

import type { Management } from "./management.ts";

/** An address's `address-settings`, as in `broker.xml`. The broker omits any that are not set. */
export interface AddressSettings {
  readonly maxDeliveryAttempts?: number;
  readonly deadLetterAddress?: string;
  readonly addressFullMessagePolicy?: string;
  readonly pageFullMessagePolicy?: string;
  readonly diskFullMessagePolicy?: string;
  readonly autoCreateQueues?: boolean;
  readonly autoCreateAddresses?: boolean;
  readonly autoDeleteQueues?: boolean;
  readonly autoDeleteQueuesMessageCount?: number;
  readonly configDeleteQueues?: string;
  readonly configDeleteAddresses?: string;
  readonly expiryAddress?: string;
  readonly expiryDelay?: number;
  readonly minExpiryDelay?: number;
  readonly maxExpiryDelay?: number;
  readonly noExpiry?: boolean;
  readonly defaultPurgeOnNoConsumers?: boolean;
  readonly defaultRingSize?: number;
  readonly defaultLastValueQueue?: boolean;
  readonly defaultLastValueKey?: string;
}

/** A row of the `listQueues` operation. Depending on the version, its values may all be strings. */
export type QueueSettings = Readonly<Record<string, unknown>>;

/** Artemis' default for `max-delivery-attempts`. */
export const DEFAULT_DELIVERY_LIMIT = 10;
/** Maximum number of queues that one listing returns. Only the first page is read. */
export const MAX_QUEUES = 1_000;

/** Returns a queue's `max-delivery-attempts`, or `Infinity` if deliveries are unlimited. */
export async function readDeliveryLimit(
  management: Management,
  queue: string,
): Promise<number> {
  const { maxDeliveryAttempts: limit = DEFAULT_DELIVERY_LIMIT } = await readAddressSettings(
    management,
    queue,
  );
  return limit > 0 ? limit : Infinity;
}

/** Returns the settings of an address. Given `address::queue`, it ignores the queue part. */
export async function readAddressSettings(
  management: Management,
  queue: string,
): Promise<AddressSettings> {
  const parameters = [queue.split("::")[0]];
  const query = { resource: "broker", operation: "getAddressSettingsAsJSON", parameters };
  return JSON.parse(
    String(await management.queryOne(`read the settings of '${queue}'`, query)),
  );
}

/** Returns the settings of the queue that a name refers to, or undefined if it does not exist. */
export async function readQueueSettings(
  management: Management,
  queue: string,
): Promise<QueueSettings | undefined> {
  const [address = queue, queueName] = queue.split("::");
  const queues = await queuesWhere(management, queue, "address", address);
  const exactMatch = queues.find((row) => row["name"] === (queueName ?? address));
  // A link to an address without `::` uses an anycast (point-to-point) queue on it, of any name.
  return exactMatch ??
    queues.find((row) => queueName === undefined && row["routingType"] === "ANYCAST");
}

/** Lists the queues whose `field` matches `value`. `queue` is used only in error messages. */
export async function queuesWhere(
  management: Management,
  queue: string,
  field: "address" | "name",
  value: string,
  operation: "EQUALS" | "CONTAINS" = "EQUALS",
): Promise<QueueSettings[]> {
  const filter = JSON.stringify({ field, operation, value });
  const query = {
    resource: "broker",
    operation: "listQueues",
    parameters: [filter, 1, MAX_QUEUES],
  };
  const reply = await management.queryOne(`read the settings of '${queue}'`, query);
  return (JSON.parse(String(reply)) as { data: QueueSettings[] }).data;
}
