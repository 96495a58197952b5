/**
 * Recognizes a _short name_: the name of a queue that is on an address with another name, such as
 * `invoices` for `shop.invoices::invoices`. A receiver can use a short name. A sender cannot,
 * because Artemis creates an address of that name without a queue, and then confirms and discards
 * each message, unless a divert on that address forwards it.
 *
 * @module
 */

import type { Management } from "./management.ts";
import { type QueueSettings, queuesWhere } from "./settings.ts";

export interface ShortNameTarget {
  /** The queue's name in the form `address::queue`. */
  readonly fullName: string;
  readonly settings: QueueSettings;
  /** Where the broker's diverts (forwarding rules) send the messages for the short name. */
  readonly divertedTo: readonly string[];
}

/**
 * Returns the queue that `queue` refers to if it is a short name, and otherwise undefined. This
 * costs a query, so call it only after finding no anycast queue on the address of that name.
 */
export async function resolveShortName(
  management: Management,
  queue: string,
): Promise<ShortNameTarget | undefined> {
  if (queue.includes("::")) return undefined;
  const candidates = await queuesWhere(management, queue, "name", queue);
  const settings = candidates.find(({ name, address }) => name === queue && address !== queue);
  if (settings === undefined) return undefined;
  const divertedTo = await readDivertTargets(management, queue);
  return { fullName: `${settings["address"]}::${queue}`, settings, divertedTo };
}

export async function readDivertTargets(
  management: Management,
  address: string,
): Promise<string[]> {
  const action = `read the diverts of '${address}'`;
  const { values: [divertNames] } = await management.queryAll(action, [
    { resource: "broker", attribute: "divertNames" },
  ]);
  if (!Array.isArray(divertNames) || divertNames.length === 0) return [];
  const queries = divertNames.flatMap((name) =>
    ["address", "forwardingAddress"].map((attribute) => ({ resource: `divert.${name}`, attribute }))
  );
  const { values } = await management.queryAll(action, queries);
  // `values` alternates between a divert's source address and its comma-separated targets.
  return divertNames.flatMap((_, index) =>
    values[2 * index] === address ? String(values[2 * index + 1]).trim().split(/\s*,\s*/) : []
  );
}

/** Explains why messages must not be sent to a short name. */
export function shortNameProblem(queue: string, { settings }: ShortNameTarget): string {
  return `messages sent to '${queue}' go to the address of that name and do not reach the ` +
    `queue '${queue}', which belongs to the address '${settings["address"]}'`;
}
