/**
 * Reads the settings of an address and of a queue from the broker's management.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { ask } from "./management.ts";

/** The settings of an address. The broker leaves out those that nothing sets. */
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

/** A queue as the management lists it. Its values are texts, or not, by the version. */
export type QueueSettings = Readonly<Record<string, unknown>>;

/** The limit of Artemis when no address setting names one. */
export const DEFAULT_DELIVERIES = 10;
/** The most queues of one address that are read. */
const MAX_QUEUES = 1_000;

/** Returns the `max-delivery-attempts` of a queue; infinite when it has none. */
export async function deliveryLimitOf(
  broker: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<number> {
  const { maxDeliveryAttempts: limit = DEFAULT_DELIVERIES } = await settingsOf(
    broker,
    clock,
    queue,
  );
  return limit > 0 ? limit : Infinity;
}

export async function settingsOf(
  broker: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<AddressSettings> {
  const parameters = [queue.split("::")[0]];
  const question = { resource: "broker", operation: "getAddressSettingsAsJSON", parameters };
  return JSON.parse(String(await ask(broker, clock, `read the settings of '${queue}'`, question)));
}

/** Returns the settings of the queue that a name stands for; undefined when it does not exist. */
export async function queueSettingsOf(
  broker: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<QueueSettings | undefined> {
  const [address = queue, name] = queue.split("::");
  const data = await queuesWhere(broker, clock, queue, "address", address);
  const named = data.find((one) => one["name"] === (name ?? address));
  // A link to an address takes an anycast queue of any name.
  return named ?? data.find((one) => name === undefined && one["routingType"] === "ANYCAST");
}

/**
 * Lists the queues whose `field` has this value.
 *
 * @param queue The name that error messages mention.
 */
export async function queuesWhere(
  broker: BrokerConnection,
  clock: Clock,
  queue: string,
  field: "address" | "name",
  value: string,
): Promise<QueueSettings[]> {
  const filter = JSON.stringify({ field, operation: "EQUALS", value });
  const question = {
    resource: "broker",
    operation: "listQueues",
    parameters: [filter, 1, MAX_QUEUES],
  };
  const answer = await ask(broker, clock, `read the settings of '${queue}'`, question);
  return (JSON.parse(String(answer)) as { data: QueueSettings[] }).data;
}
