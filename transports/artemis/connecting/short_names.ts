/**
 * Recognizes a _short name_: the name of a queue that is on an address with another name, such as
 * `invoices` for `shop.invoices::invoices`. A receiver can use a short name. A sender cannot,
 * because Artemis creates an address of that name without a queue, and then confirms and discards
 * each message, unless a divert on that address forwards it.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { manage } from "./management.ts";
import { type QueueSettings, queuesWhere } from "./settings.ts";

/** The queue that a short name refers to. */
export interface QueueElsewhere {
  /** `address::queue`. */
  readonly fullName: string;
  readonly settings: QueueSettings;
  /** The addresses to which diverts forward the messages that are sent to the short name. */
  readonly divertedTo: readonly string[];
}

/**
 * Returns the queue of this name if it is on another address. To spare ordinary queues the call,
 * use it only after the address of this name has turned out to have no anycast queue.
 */
export async function findQueueElsewhere(
  connection: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<QueueElsewhere | undefined> {
  if (queue.includes("::")) return undefined;
  const listed = await queuesWhere(connection, clock, queue, "name", queue);
  const settings = listed.find(({ name, address }) => name === queue && address !== queue);
  if (settings === undefined) return undefined;
  const divertedTo = await divertTargetsOf(connection, clock, queue);
  return { fullName: `${settings["address"]}::${queue}`, settings, divertedTo };
}

async function divertTargetsOf(
  connection: BrokerConnection,
  clock: Clock,
  address: string,
): Promise<string[]> {
  const doing = `read the diverts of '${address}'`;
  const { values: [names] } = await manage(connection, clock, doing, [
    { resource: "broker", attribute: "divertNames" },
  ]);
  if (!Array.isArray(names) || names.length === 0) return [];
  const questions = names.flatMap((name) =>
    ["address", "forwardingAddress"].map((attribute) => ({ resource: `divert.${name}`, attribute }))
  );
  const { values } = await manage(connection, clock, doing, questions);
  // One divert can forward to several addresses, separated by commas.
  return names.flatMap((_, at) =>
    values[2 * at] === address ? String(values[2 * at + 1]).trim().split(/\s*,\s*/) : []
  );
}

/** Explains why messages must not be sent to a short name. */
export function shortNameProblem(queue: string, { settings }: QueueElsewhere): string {
  return `the queue '${queue}' is on the address '${settings["address"]}', so Artemis does not ` +
    `give it the messages that are sent to '${queue}'`;
}
